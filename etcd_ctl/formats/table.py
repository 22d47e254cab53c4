"""`-w table`: columns. etcdctl has them for members and endpoints; keys, users and roles have them, too."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from etcd_client.admin.gateway import Message
from etcd_common.display import printable
from etcd_common.display.sizes import size
from etcd_common.display.tables import drawn
from etcd_ctl.formats import OWN_VERSION, Response, Unsupported


class Columns(NamedTuple):
    titles: str
    rows: Callable[[Message], Iterable[Sequence[str]]]


def text(response: Response, hexadecimal: bool) -> str:
    """The table. Raises Unsupported for a response without one."""
    columns = _TABLES.get(response.method)
    if columns is None:
        raise Unsupported
    titles = columns.titles.split(", ")
    if response.method == "Statuses" and any(OWN_VERSION in status for _, status in response.message["rows"]):
        titles.append("etcd-py version")
    return drawn(titles, [*columns.rows(response.message)])


def rows_of(method: str, message: Message) -> Iterable[Sequence[str]]:
    """The rows, which are also etcdctl's simple output for members and endpoints."""
    return _TABLES[method].rows(message)


def _bool(value: bool) -> str:
    return "true" if value else "false"


def _members(message: Message) -> Iterable[Sequence[str]]:
    for each in message["members"]:
        yield (
            f"{each['ID']:x}",
            "started" if each["name"] else "unstarted",
            each["name"],
            ",".join(each["peerURLs"]),
            ",".join(each["clientURLs"]),
            _bool(each["isLearner"]),
        )


def _statuses(message: Message) -> Iterable[Sequence[str]]:
    for endpoint, status in message["rows"]:
        member = status["header"]["member_id"]
        downgrade = status["downgradeInfo"] or {"targetVersion": "", "enabled": False}
        yield (
            endpoint,
            f"{member:x}",
            status["version"],
            status["storageVersion"],
            size(status["dbSize"]),
            size(status["dbSizeInUse"]),
            f"{100 - status['dbSizeInUse'] * 100 // (status['dbSize'] or 1)}%",
            size(status["dbSizeQuota"]),
            _bool(status["leader"] == member),
            _bool(status["isLearner"]),
            str(status["raftTerm"]),
            str(status["raftIndex"]),
            str(status["raftAppliedIndex"]),
            ", ".join(status["errors"]),
            downgrade["targetVersion"],
            _bool(downgrade["enabled"]),
            *([status[OWN_VERSION]] if OWN_VERSION in status else []),
        )


def _hashes(message: Message) -> Iterable[Sequence[str]]:
    return [
        (endpoint, str(found["hash"]), str(found["hash_revision"])) for endpoint, found in message["rows"]
    ]


def _health(message: Message) -> Iterable[Sequence[str]]:
    return [
        (each["endpoint"], _bool(each["health"]), each["took"], each["error"]) for each in message["rows"]
    ]


def _keys(message: Message) -> Iterable[Sequence[str]]:
    for kv in message["kvs"]:
        numbers = (str(kv[name]) for name in ("create_revision", "mod_revision", "version"))
        lease = f"{kv['lease']:x}" if kv["lease"] else ""
        yield (printable(kv["key"]), printable(kv["value"]), *numbers, lease)


def _permissions(message: Message) -> Iterable[Sequence[str]]:
    from etcd_client.admin.permissions import Span

    return [(each["permType"].lower(), str(Span(each["key"], each["range_end"]))) for each in message["perm"]]


def _names(field: str) -> Callable[[Message], Iterable[Sequence[str]]]:
    return lambda message: [(name,) for name in message[field]]


_STATUS = (
    "endpoint, ID, version, storage version, db size, in use, percentage not in use, quota, is leader, "
    "is learner, raft term, raft index, raft applied index, errors, downgrade target version, "
    "downgrade enabled"
)
_TABLES = {
    "MemberList": Columns("ID, Status, Name, Peer Addrs, Client Addrs, Is Learner", _members),
    "Statuses": Columns(_STATUS, _statuses),
    "Hashes": Columns("endpoint, hash, hash revision", _hashes),
    "Health": Columns("endpoint, health, took, error", _health),
    "Range": Columns("key, value, create revision, mod revision, version, lease", _keys),
    "RoleGet": Columns("permission, keys", _permissions),
    "RoleList": Columns("roles", _names("roles")),
    "UserList": Columns("users", _names("users")),
    "UserGet": Columns("roles", _names("roles")),
}
