"""Every unary call of etcd's API by its name, with the whole response: `call(client, "MemberAdd", {...})`.

`Client` and `Users` have typed calls for what programs need. This module is for tools that show responses as
they are. The two tables below are etcd's rpc.proto, kv.proto and auth.proto: the methods with their paths in
the JSON gateway, and the fields of the messages in the order of their declaration.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Any, NamedTuple, TypeAlias

from etcd_client.client import Client
from etcd_client.types import Json

Message: TypeAlias = dict[str, Any]
"""A response by the names of its fields, each of them present: int, bool, bytes, str, the name of an enum's
value, a list, or a message; a message that the server left out is None."""

# method, path below /v3/, response; "read" if it may be sent twice, "stream" if the response is one.
# RangeStream needs gRPC; its response here is the sum of its parts.
_METHODS = """
Range               kv/range                        RangeResponse               read
RangeStream         kv/rangestream                  RangeResponse               read
Put                 kv/put                          PutResponse
DeleteRange         kv/deleterange                  DeleteRangeResponse
Txn                 kv/txn                          TxnResponse
Compact             kv/compaction                   HeaderResponse
Watch               watch                           WatchResponse               stream
LeaseGrant          lease/grant                     LeaseGrantResponse
LeaseRevoke         lease/revoke                    HeaderResponse
LeaseTimeToLive     lease/timetolive                LeaseTimeToLiveResponse     read
LeaseLeases         lease/leases                    LeaseLeasesResponse         read
LeaseKeepAlive      lease/keepalive                 LeaseKeepAliveResponse      read stream
MemberAdd           cluster/member/add              MemberAddResponse
MemberRemove        cluster/member/remove           MemberListResponse
MemberUpdate        cluster/member/update           MemberListResponse
MemberPromote       cluster/member/promote          MemberListResponse
MemberList          cluster/member/list             MemberListResponse          read
Status              maintenance/status              StatusResponse              read
Alarm               maintenance/alarm               AlarmResponse               read
HashKV              maintenance/hashkv              HashKVResponse              read
Defragment          maintenance/defragment          HeaderResponse
Snapshot            maintenance/snapshot            SnapshotResponse            stream
MoveLeader          maintenance/transfer-leadership HeaderResponse
Downgrade           maintenance/downgrade           DowngradeResponse
AuthEnable          auth/enable                     HeaderResponse
AuthDisable         auth/disable                    HeaderResponse
AuthStatus          auth/status                     AuthStatusResponse          read
Authenticate        auth/authenticate               AuthenticateResponse        read
UserAdd             auth/user/add                   HeaderResponse
UserGet             auth/user/get                   AuthUserGetResponse         read
UserList            auth/user/list                  AuthUserListResponse        read
UserDelete          auth/user/delete                HeaderResponse
UserChangePassword  auth/user/changepw              HeaderResponse
UserGrantRole       auth/user/grant                 HeaderResponse
UserRevokeRole      auth/user/revoke                HeaderResponse
RoleAdd             auth/role/add                   HeaderResponse
RoleGet             auth/role/get                   AuthRoleGetResponse         read
RoleList            auth/role/list                  AuthRoleListResponse        read
RoleDelete          auth/role/delete                HeaderResponse
RoleGrantPermission auth/role/grant                 HeaderResponse
RoleRevokePermission auth/role/revoke                HeaderResponse
"""

# message: its fields with number and type. "*" is a list, "A|B" an enum from 0 on.
# A request has the name of its method; one that is not listed has no field.
_MESSAGES = """
ResponseHeader: cluster_id 1 uint, member_id 2 uint, revision 3 int, raft_term 4 uint
HeaderResponse: header 1 ResponseHeader
KeyValue: key 1 bytes, create_revision 2 int, mod_revision 3 int, version 4 int, value 5 bytes, lease 6 int
Event: type 1 PUT|DELETE, kv 2 KeyValue, prev_kv 3 KeyValue
RangeResponse: header 1 ResponseHeader, kvs 2 KeyValue*, more 3 bool, count 4 int
PutResponse: header 1 ResponseHeader, prev_kv 2 KeyValue
DeleteRangeResponse: header 1 ResponseHeader, deleted 2 int, prev_kvs 3 KeyValue*
TxnResponse: header 1 ResponseHeader, succeeded 2 bool, responses 3 ResponseOp*
ResponseOp: response_range 1 RangeResponse, response_put 2 PutResponse, \
response_delete_range 3 DeleteRangeResponse, response_txn 4 TxnResponse
WatchResponse: header 1 ResponseHeader, watch_id 2 int, created 3 bool, canceled 4 bool, \
compact_revision 5 int, cancel_reason 6 str, fragment 7 bool, events 11 Event*
LeaseGrantResponse: header 1 ResponseHeader, ID 2 int, TTL 3 int, error 4 str
LeaseKeepAliveResponse: header 1 ResponseHeader, ID 2 int, TTL 3 int
LeaseTimeToLiveResponse: header 1 ResponseHeader, ID 2 int, TTL 3 int, grantedTTL 4 int, keys 5 bytes*
LeaseStatus: ID 1 int
LeaseLeasesResponse: header 1 ResponseHeader, leases 2 LeaseStatus*
Member: ID 1 uint, name 2 str, peerURLs 3 str*, clientURLs 4 str*, isLearner 5 bool
MemberAddResponse: header 1 ResponseHeader, member 2 Member, members 3 Member*
MemberListResponse: header 1 ResponseHeader, members 2 Member*
AlarmMember: memberID 1 uint, alarm 2 NONE|NOSPACE|CORRUPT
AlarmResponse: header 1 ResponseHeader, alarms 2 AlarmMember*
DowngradeResponse: header 1 ResponseHeader, version 2 str
DowngradeInfo: enabled 1 bool, targetVersion 2 str
StatusResponse: header 1 ResponseHeader, version 2 str, dbSize 3 int, leader 4 uint, raftIndex 5 uint, \
raftTerm 6 uint, raftAppliedIndex 7 uint, errors 8 str*, dbSizeInUse 9 int, isLearner 10 bool, \
storageVersion 11 str, dbSizeQuota 12 int, downgradeInfo 13 DowngradeInfo
HashKVResponse: header 1 ResponseHeader, hash 2 uint, compact_revision 3 int, hash_revision 4 int
AuthStatusResponse: header 1 ResponseHeader, enabled 2 bool, authRevision 3 uint
Permission: permType 1 READ|WRITE|READWRITE, key 2 bytes, range_end 3 bytes
AuthUserGetResponse: header 1 ResponseHeader, roles 2 str*
AuthUserListResponse: header 1 ResponseHeader, users 2 str*
AuthRoleGetResponse: header 1 ResponseHeader, perm 2 Permission*
AuthRoleListResponse: header 1 ResponseHeader, roles 2 str*
AuthenticateResponse: header 1 ResponseHeader, token 2 str
SnapshotResponse: header 1 ResponseHeader, remaining_bytes 2 uint, blob 3 bytes, version 4 str
RangeRequest: key 1 bytes, range_end 2 bytes, limit 3 int, revision 4 int, sort_order 5 NONE|ASCEND|DESCEND, \
sort_target 6 KEY|VERSION|CREATE|MOD|VALUE, serializable 7 bool, keys_only 8 bool, count_only 9 bool, \
min_mod_revision 10 int, max_mod_revision 11 int, min_create_revision 12 int, max_create_revision 13 int
PutRequest: key 1 bytes, value 2 bytes, lease 3 int, prev_kv 4 bool, ignore_value 5 bool, ignore_lease 6 bool
DeleteRangeRequest: key 1 bytes, range_end 2 bytes, prev_kv 3 bool
TxnRequest: compare 1 Compare*, success 2 RequestOp*, failure 3 RequestOp*
Compare: result 1 EQUAL|GREATER|LESS|NOT_EQUAL, target 2 VERSION|CREATE|MOD|VALUE|LEASE, key 3 bytes, \
version 4 int, create_revision 5 int, mod_revision 6 int, value 7 bytes, lease 8 int, range_end 64 bytes
RequestOp: request_range 1 RangeRequest, request_put 2 PutRequest, \
request_delete_range 3 DeleteRangeRequest, request_txn 4 TxnRequest
CompactRequest: revision 1 int, physical 2 bool
WatchRequest: create_request 1 WatchCreateRequest, progress_request 3 Empty
WatchCreateRequest: key 1 bytes, range_end 2 bytes, start_revision 3 int, progress_notify 4 bool, \
filters 5 NOPUT|NODELETE*, prev_kv 6 bool, watch_id 7 int, fragment 8 bool
LeaseGrantRequest: TTL 1 int, ID 2 int
LeaseRevokeRequest: ID 1 int
LeaseTimeToLiveRequest: ID 1 int, keys 2 bool
LeaseKeepAliveRequest: ID 1 int
MemberAddRequest: peerURLs 1 str*, isLearner 2 bool
MemberRemoveRequest: ID 1 uint
MemberUpdateRequest: ID 1 uint, peerURLs 2 str*
MemberPromoteRequest: ID 1 uint
MemberListRequest: linearizable 1 bool
AlarmRequest: action 1 GET|ACTIVATE|DEACTIVATE, memberID 2 uint, alarm 3 NONE|NOSPACE|CORRUPT
HashKVRequest: revision 1 int
MoveLeaderRequest: targetID 1 uint
DowngradeRequest: action 1 VALIDATE|ENABLE|CANCEL, version 2 str
AuthenticateRequest: name 1 str, password 2 str
UserAddRequest: name 1 str, password 2 str, options 3 UserAddOptions, hashedPassword 4 str
UserAddOptions: no_password 1 bool
UserGetRequest: name 1 str
UserDeleteRequest: name 1 str
UserChangePasswordRequest: name 1 str, password 2 str, hashedPassword 3 str
UserGrantRoleRequest: user 1 str, role 2 str
UserRevokeRoleRequest: name 1 str, role 2 str
RoleAddRequest: name 1 str
RoleGetRequest: role 1 str
RoleDeleteRequest: role 1 str
RoleGrantPermissionRequest: name 1 str, perm 2 Permission
RoleRevokePermissionRequest: role 1 str, key 2 bytes, range_end 3 bytes
"""


class Method(NamedTuple):
    path: str
    request: str
    response: str
    repeatable: bool
    stream: bool


class Field(NamedTuple):
    """`kind`: "int", "bool", "bytes", "str", "enum", or the name of a message."""

    name: str
    number: int
    kind: str
    repeated: bool
    names: tuple[str, ...]
    unsigned: bool


def call(
    client: Client,
    method: str,
    body: Mapping[str, Any] | None = None,
    *,
    endpoint: str | None = None,
    timeout_s: float | None = None,
) -> Message:
    """One call; `body` is the request as the JSON gateway takes it. Raises the errors of the library.

    endpoint: the member that must answer it. timeout_s: instead of the client's own.
    """
    path, _, response, repeatable, stream = methods()[method]
    return client._call(
        path, dict(body or {}), partial(decode, response), repeatable=repeatable, endpoint=endpoint,
        stream=stream, timeout_s=timeout_s,
    )  # fmt: skip


@cache
def methods() -> dict[str, Method]:
    found = {}
    for line in _METHODS.strip().splitlines():
        name, path, response, *kind = line.split()
        request = name.removesuffix("Stream") + "Request"
        request = request if request in _declarations() else "Empty"
        found[name] = Method(f"/v3/{path}", request, response, "read" in kind, "stream" in kind)
    return found


@cache
def _declarations() -> dict[str, str]:
    return dict(line.split(": ", 1) for line in _MESSAGES.strip().splitlines())


@cache
def fields(message: str) -> tuple[Field, ...]:
    """The fields of a message in the order of their declaration."""
    found = []
    for declaration in () if message == "Empty" else _declarations()[message].split(", "):
        name, number, written = declaration.split()
        kind = written.rstrip("*")
        names = tuple(kind.split("|")) if "|" in kind else ()
        general = "enum" if names else "int" if kind == "uint" else kind
        found.append(Field(name, int(number), general, written != kind, names, kind == "uint"))
    return tuple(found)


def decode(message: str, document: Json) -> Message:
    """A message from the gateway's JSON: int64 as text, bytes in base64, zero values left out.

    Raises KeyError, TypeError or ValueError if a field has another shape.
    """
    found: Message = {}
    for name, convert, zero in _decoders(message):
        value = document.get(name)
        found[name] = (list(zero) if isinstance(zero, tuple) else zero) if value is None else convert(value)
    return found


@cache
def _decoders(message: str) -> tuple[tuple[str, Callable[[Any], Any], Any], ...]:
    """For each field: name, conversion, and the value if it is left out."""
    return tuple((field.name, *_decoder(field)) for field in fields(message))


def _decoder(field: Field) -> tuple[Callable[[Any], Any], Any]:
    convert: Callable[[Any], Any]
    zero: Any
    match field.kind:
        case "int":
            convert, zero = int, 0
        case "bool":
            convert, zero = bool, False
        case "str":
            convert, zero = str, ""
        case "bytes":
            convert, zero = b64decode, b""
        case "enum":
            names = field.names
            convert, zero = (lambda value: names[value] if isinstance(value, int) else str(value)), names[0]
        case _:
            convert, zero = partial(decode, field.kind), None
    if field.repeated:
        return lambda values: [convert(value) for value in values], ()
    return convert, zero
