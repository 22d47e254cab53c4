"""`-w fields`: etcdctl's lines `"Name" : value`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import TypeAlias

from etcd_client.admin.gateway import Message, decode
from etcd_common.display.streams import text_of
from etcd_ctl.formats import OWN_VERSION, Response, Unsupported
from etcd_ctl.formats.go import quoted

Number: TypeAlias = Callable[[int], str]
"""How an ID is written: in decimal, or in hexadecimal with `--hex`."""


def text(response: Response, hexadecimal: bool) -> str:
    """The lines of a response. `hexadecimal`: IDs of members and leases, too."""
    if response.method not in _LINES and "header" not in response.message:
        raise Unsupported
    member: Number = (lambda number: f"{number:x}") if hexadecimal else str
    lease: Number = (lambda number: f"{number:016x}") if hexadecimal else str
    found = _LINES.get(response.method, _nothing)(response.message, member, lease)
    if "header" in response.message:
        found = [*_header(response.message, member), *found]
    return text_of(found)


def _header(message: Message, member: Number) -> Iterator[str]:
    header = message["header"] or decode("ResponseHeader", {})
    yield f'"ClusterID" : {member(header["cluster_id"])}'
    yield f'"MemberID" : {member(header["member_id"])}'
    if header["revision"] > 0:
        yield f'"Revision" : {header["revision"]}'
    yield f'"RaftTerm" : {header["raft_term"]}'


def _kv(prefix: str, kv: Message, lease: Number) -> Iterator[str]:
    yield f'"{prefix}Key" : {quoted(kv["key"])}'
    yield f'"{prefix}CreateRevision" : {kv["create_revision"]}'
    yield f'"{prefix}ModRevision" : {kv["mod_revision"]}'
    yield f'"{prefix}Version" : {kv["version"]}'
    yield f'"{prefix}Value" : {quoted(kv["value"])}'
    yield f'"{prefix}Lease" : {lease(kv["lease"])}'


def _nothing(message: Message, member: Number, lease: Number) -> Iterable[str]:
    return ()


def _range(message: Message, member: Number, lease: Number) -> Iterator[str]:
    for kv in message["kvs"]:
        yield from _kv("", kv, lease)
    yield f'"More" : {_bool(message["more"])}'
    yield f'"Count" : {message["count"]}'


def _put(message: Message, member: Number, lease: Number) -> Iterator[str]:
    if message["prev_kv"] is not None:
        yield from _kv("Prev", message["prev_kv"], lease)


def _delete(message: Message, member: Number, lease: Number) -> Iterator[str]:
    yield f'"Deleted" : {message["deleted"]}'
    for kv in message["prev_kvs"]:
        yield from _kv("Prev", kv, lease)


def _txn(message: Message, member: Number, lease: Number) -> Iterator[str]:
    yield f'"Succeeded" : {_bool(message["succeeded"])}'
    forms = {"response_range": _range, "response_put": _put, "response_delete_range": _delete}
    for response in message["responses"]:
        for name, part in response.items():
            if part is not None:
                # etcdctl prints the header of each response, where only the revision is set.
                yield from _header(part | {"header": part["header"] or _NO_HEADER}, member)
                yield from forms.get(name, _txn)(part, member, lease)


_NO_HEADER = {"cluster_id": 0, "member_id": 0, "revision": 0, "raft_term": 0}


def _watch(message: Message, member: Number, lease: Number) -> Iterator[str]:
    for event in message["events"]:
        yield f'"Type" : {event["type"]}'
        if event["prev_kv"] is not None:
            yield from _kv("Prev", event["prev_kv"], lease)
        yield from _kv("", event["kv"], lease)


def _lease(message: Message, member: Number, lease: Number) -> Iterator[str]:
    yield f'"ID" : {lease(message["ID"])}'
    yield f'"TTL" : {message["TTL"]}'
    if "grantedTTL" in message:
        yield f'"GrantedTTL" : {message["grantedTTL"]}'
        yield from (f'"Key" : {quoted(key)}' for key in message["keys"])


def _members(message: Message, member: Number, lease: Number) -> Iterator[str]:
    for each in message["members"]:
        yield f'"ID" : {member(each["ID"])}'
        yield f'"Name" : {quoted(each["name"])}'
        yield from (f'"PeerURL" : {quoted(url)}' for url in each["peerURLs"])
        yield from (f'"ClientURL" : {quoted(url)}' for url in each["clientURLs"])
        yield f'"IsLearner" : {_bool(each["isLearner"])}'
        yield ""


def _health(message: Message, member: Number, lease: Number) -> Iterator[str]:
    for each in message["rows"]:
        yield f'"Endpoint" : {quoted(each["endpoint"])}'
        yield f'"Health" : {_bool(each["health"])}'
        yield f'"Took" : {each["took"]}'
        yield f'"Error" : {each["error"]}'
        yield ""


def _statuses(message: Message, member: Number, lease: Number) -> Iterator[str]:
    for endpoint, status in message["rows"]:
        downgrade = status["downgradeInfo"] or {"targetVersion": "", "enabled": False}
        yield from _header(status, member)
        yield f'"Version" : {quoted(status["version"])}'
        yield f'"StorageVersion" : {quoted(status["storageVersion"])}'
        yield f'"DBSize" : {status["dbSize"]}'
        yield f'"DBSizeInUse" : {status["dbSizeInUse"]}'
        yield f'"DBSizeQuota" : {status["dbSizeQuota"]}'
        yield f'"Leader" : {status["leader"]}'
        yield f'"IsLearner" : {_bool(status["isLearner"])}'
        yield f'"RaftIndex" : {status["raftIndex"]}'
        yield f'"RaftTerm" : {status["raftTerm"]}'
        yield f'"RaftAppliedIndex" : {status["raftAppliedIndex"]}'
        yield f'"Errors" : [{" ".join(status["errors"])}]'
        yield f'"Endpoint" : {quoted(endpoint)}'
        yield f'"DowngradeTargetVersion" : {quoted(downgrade["targetVersion"])}'
        yield f'"DowngradeEnabled" : {_bool(downgrade["enabled"])}'
        if OWN_VERSION in status:
            yield f'"EtcdPyVersion" : {quoted(status[OWN_VERSION])}'
        yield ""


def _hashes(message: Message, member: Number, lease: Number) -> Iterator[str]:
    for endpoint, found in message["rows"]:
        yield from _header(found, member)
        yield f'"Endpoint" : {quoted(endpoint)}'
        yield f'"Hash" : {found["hash"]}'
        yield f'"HashRevision" : {found["hash_revision"]}'
        yield ""


def _alarms(message: Message, member: Number, lease: Number) -> Iterator[str]:
    for each in message["alarms"]:
        yield f'"MemberID" : {member(each["memberID"])}'
        yield f'"AlarmType" : {each["alarm"]}'
        yield ""


def _role(message: Message, member: Number, lease: Number) -> Iterator[str]:
    for each in message["perm"]:
        yield f'"PermType" :  {each["permType"]}'
        yield f'"Key" : {quoted(each["key"])}'
        yield f'"RangeEnd" : {quoted(each["range_end"])}'


def _names(message: Message, member: Number, lease: Number) -> Iterator[str]:
    title = "roles" if "roles" in message else "users"
    yield " ".join((f'"{title.capitalize()}" :', *map(quoted, message[title])))


def _auth_status(message: Message, member: Number, lease: Number) -> Iterator[str]:
    yield f'"Enabled" : {_bool(message["enabled"])}'
    yield f'"AuthRevision" : {message["authRevision"]}'


def _bool(value: bool) -> str:
    return "true" if value else "false"


_LINES: dict[str, Callable[[Message, Number, Number], Iterable[str]]] = {
    "Range": _range,
    "Put": _put,
    "DeleteRange": _delete,
    "Txn": _txn,
    "Watch": _watch,
    "LeaseGrant": _lease,
    "LeaseKeepAlive": _lease,
    "LeaseTimeToLive": _lease,
    "LeaseLeases": lambda message, member, lease: [
        f'"ID" : {lease(each["ID"])}' for each in message["leases"]
    ],
    "MemberAdd": _members,
    "MemberRemove": _members,
    "MemberUpdate": _members,
    "MemberPromote": _members,
    "MemberList": _members,
    "Health": _health,
    "Statuses": _statuses,
    "Hashes": _hashes,
    "Alarm": _alarms,
    "RoleGet": _role,
    "RoleList": _names,
    "UserGet": _names,
    "UserList": _names,
    "AuthStatus": _auth_status,
}
