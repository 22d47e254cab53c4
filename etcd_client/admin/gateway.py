"""Every unary call of etcd's API by its name, with the whole response: `call(client, "MemberAdd", {...})`.

`Client` and `Users` have typed calls for what programs need. This module is for tools that show responses as
they are. The two tables below are etcd's rpc.proto, kv.proto and auth.proto: the methods with their paths in
the JSON gateway, and the fields of the responses in the order of their declaration.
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

# method, path below /v3/, response; "read" if it may be sent twice, "stream" if the response is one
_METHODS = """
Range               kv/range                        RangeResponse               read
Put                 kv/put                          PutResponse
DeleteRange         kv/deleterange                  DeleteRangeResponse
Txn                 kv/txn                          TxnResponse
Compact             kv/compaction                   HeaderResponse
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
MoveLeader          maintenance/transfer-leadership HeaderResponse
Downgrade           maintenance/downgrade           DowngradeResponse
AuthEnable          auth/enable                     HeaderResponse
AuthDisable         auth/disable                    HeaderResponse
AuthStatus          auth/status                     AuthStatusResponse          read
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
RoleRevokePermission auth/role/revoke               HeaderResponse
"""

# message: its fields with number and type. "*" is a list, "A|B" an enum from 0 on.
_MESSAGES = """
ResponseHeader: cluster_id 1 int, member_id 2 int, revision 3 int, raft_term 4 int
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
Member: ID 1 int, name 2 str, peerURLs 3 str*, clientURLs 4 str*, isLearner 5 bool
MemberAddResponse: header 1 ResponseHeader, member 2 Member, members 3 Member*
MemberListResponse: header 1 ResponseHeader, members 2 Member*
AlarmMember: memberID 1 int, alarm 2 NONE|NOSPACE|CORRUPT
AlarmResponse: header 1 ResponseHeader, alarms 2 AlarmMember*
DowngradeResponse: header 1 ResponseHeader, version 2 str
DowngradeInfo: enabled 1 bool, targetVersion 2 str
StatusResponse: header 1 ResponseHeader, version 2 str, dbSize 3 int, leader 4 int, raftIndex 5 int, \
raftTerm 6 int, raftAppliedIndex 7 int, errors 8 str*, dbSizeInUse 9 int, isLearner 10 bool, \
storageVersion 11 str, dbSizeQuota 12 int, downgradeInfo 13 DowngradeInfo
HashKVResponse: header 1 ResponseHeader, hash 2 int, compact_revision 3 int, hash_revision 4 int
AuthStatusResponse: header 1 ResponseHeader, enabled 2 bool, authRevision 3 int
Permission: permType 1 READ|WRITE|READWRITE, key 2 bytes, range_end 3 bytes
AuthUserGetResponse: header 1 ResponseHeader, roles 2 str*
AuthUserListResponse: header 1 ResponseHeader, users 2 str*
AuthRoleGetResponse: header 1 ResponseHeader, perm 2 Permission*
AuthRoleListResponse: header 1 ResponseHeader, roles 2 str*
"""


class Method(NamedTuple):
    path: str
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
    path, response, repeatable, stream = methods()[method]
    return client._call(
        path, dict(body or {}), partial(decode, response), repeatable=repeatable, endpoint=endpoint,
        stream=stream, timeout_s=timeout_s,
    )  # fmt: skip


@cache
def methods() -> dict[str, Method]:
    found = {}
    for line in _METHODS.strip().splitlines():
        name, path, response, *kind = line.split()
        found[name] = Method(f"/v3/{path}", response, "read" in kind, "stream" in kind)
    return found


@cache
def _declarations() -> dict[str, str]:
    return dict(line.split(": ", 1) for line in _MESSAGES.strip().splitlines())


@cache
def fields(message: str) -> tuple[Field, ...]:
    """The fields of a message in the order of their declaration."""
    found = []
    for declaration in _declarations()[message].split(", "):
        name, number, kind = declaration.split()
        names = tuple(kind.split("|")) if "|" in kind else ()
        found.append(
            Field(name, int(number), "enum" if names else kind.rstrip("*"), kind.endswith("*"), names)
        )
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
