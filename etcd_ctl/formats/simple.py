"""`-w simple`: etcdctl's text. A table from the method to a function that returns the lines."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeAlias

from etcd_client.admin.gateway import Message
from etcd_client.types import prefix_range_end
from etcd_common.display.streams import text_of
from etcd_ctl.formats import Response, Unsupported, as_text

Lines: TypeAlias = Iterable[str]
_OPEN_END = b"\0"


def text(response: Response, hexadecimal: bool) -> str:
    """The lines of a response. `hexadecimal`: keys and values as \\xNN."""
    found = _LINES.get(response.method)
    if found is None:
        raise Unsupported
    if response.method in _WITH_KEYS:
        lines: Lines = _WITH_KEYS[response.method](response.message, hexadecimal, response.given)
    else:
        lines = found(response.message, response.given)
    return text_of(lines)


def key_value(kv: Message, hexadecimal: bool, given: dict[str, Any]) -> Lines:
    """The lines of one key."""
    parts = [kv["value"]] if given.get("value_only") else [kv["key"], kv["value"]]
    return ["".join(f"\\x{byte:02x}" for byte in part) if hexadecimal else as_text(part) for part in parts]


def _get(message: Message, hexadecimal: bool, given: dict[str, Any]) -> Iterator[str]:
    if given.get("count_only"):
        yield str(message["count"])
    for kv in message["kvs"]:
        if given.get("keys_only"):
            yield next(iter(key_value(kv, hexadecimal, {})))
            # etcdctl prints the empty value, and scripts expect its line.
            yield ""
        else:
            yield from key_value(kv, hexadecimal, given)


def _put(message: Message, hexadecimal: bool, given: dict[str, Any]) -> Iterator[str]:
    yield "OK"
    if message["prev_kv"] is not None:
        yield from key_value(message["prev_kv"], hexadecimal, given)


def _delete(message: Message, hexadecimal: bool, given: dict[str, Any]) -> Iterator[str]:
    yield str(message["deleted"])
    for kv in message["prev_kvs"]:
        yield from key_value(kv, hexadecimal, given)


def _txn(message: Message, hexadecimal: bool, given: dict[str, Any]) -> Iterator[str]:
    yield "SUCCESS" if message["succeeded"] else "FAILURE"
    forms = {"response_range": _get, "response_put": _put, "response_delete_range": _delete}
    for response in message["responses"]:
        yield ""
        for name, part in response.items():
            if part is not None:
                yield from forms.get(name, _txn)(part, hexadecimal, given)


def _watch(message: Message, hexadecimal: bool, given: dict[str, Any]) -> Iterator[str]:
    for event in message["events"]:
        yield event["type"]
        if event["prev_kv"] is not None:
            yield from key_value(event["prev_kv"], hexadecimal, given)
        yield from key_value(event["kv"], hexadecimal, given)


def _time_to_live(message: Message, given: dict[str, Any]) -> Lines:
    lease, granted, remaining = f"lease {message['ID']:016x}", message["grantedTTL"], message["TTL"]
    if granted == 0 and remaining == -1:
        return [f"{lease} already expired"]
    keys = f", attached keys([{' '.join(map(as_text, message['keys']))}])" if given.get("keys") else ""
    return [f"{lease} granted with TTL({granted}s), remaining({remaining}s){keys}"]


def _leases(message: Message, given: dict[str, Any]) -> Lines:
    leases = message["leases"]
    return [f"found {len(leases)} leases", *(f"{each['ID']:016x}" for each in leases)]


def _member(words: str) -> Callable[[Message, dict[str, Any]], Lines]:
    return lambda message, given: [
        f"Member {given['member_id']:16x} {words} cluster {message['header']['cluster_id']:16x}"
    ]


def _member_add(message: Message, given: dict[str, Any]) -> Iterator[str]:
    member = message["member"]
    learner = " as learner" if member["isLearner"] else ""
    yield f"Member {member['ID']:16x} added{learner} to cluster {message['header']['cluster_id']:16x}"
    yield ""
    yield from start_variables(message["members"], member["ID"], given["name"], given["peer_urls"])


def start_variables(members: list[Message], member_id: int, name: str, urls: str = "") -> Iterator[str]:
    """The settings with which a new member joins. urls: its own, as the user has written them."""
    pairs = [(each["ID"] == member_id, each["name"], url) for each in members for url in each["peerURLs"]]
    names = ",".join(f"{name if is_new else other}={url}" for is_new, other, url in pairs)
    urls = urls or ",".join(url for is_new, _, url in pairs if is_new)
    yield f'ETCD_NAME="{name}"'
    yield f'ETCD_INITIAL_CLUSTER="{names}"'
    yield f'ETCD_INITIAL_ADVERTISE_PEER_URLS="{urls}"'
    yield 'ETCD_INITIAL_CLUSTER_STATE="existing"'


def _rows(method: str) -> Callable[[Message, dict[str, Any]], Lines]:
    """The rows of the table, separated by commas."""

    def lines(message: Message, given: dict[str, Any]) -> Lines:
        from etcd_ctl.formats.table import rows_of

        return [", ".join(row) for row in rows_of(method, message)]

    return lines


def _health(message: Message, given: dict[str, Any]) -> Lines:
    """The healthy endpoints; the command writes the others to standard error, as etcdctl does."""
    words = "is healthy: successfully committed proposal: took ="
    return [f"{each['endpoint']} {words} {each['took']}" for each in message["rows"] if not each["error"]]


def _role(message: Message, given: dict[str, Any]) -> Iterator[str]:
    yield f"Role {given['role']}"
    permissions = message["perm"]
    if given["role"] == "root" and not permissions:
        permissions = [{"permType": "READWRITE", "key": b"", "range_end": _OPEN_END}]
    for title, verb in (("KV Read:", "READ"), ("KV Write:", "WRITE")):
        yield title
        yield from (f"\t{_span(each)}" for each in permissions if verb in each["permType"])


def _span(permission: Message) -> str:
    key, end = permission["key"], permission["range_end"]
    if not end:
        return as_text(key)
    span = f"[{as_text(key)}, {'<open ended>' if end == _OPEN_END else as_text(end) + ')'}"
    return f"{span} (prefix {as_text(key)})" if key and prefix_range_end(key) == end else span


def _revoked(message: Message, given: dict[str, Any]) -> Lines:
    key, end, role = as_text(given["key"]), given["range_end"], given["role"]
    span = f"key {key}"
    if end:
        span = f"range [{key}, {'<open ended>' if end == _OPEN_END else as_text(end) + ')'}"
    return [f"Permission of {span} is revoked from role {role}"]


def _said(template: str) -> Callable[[Message, dict[str, Any]], Lines]:
    """One line, with the given and the fields of the response in its places."""
    return lambda message, given: [template.format(**{**message, **given})]


_WITH_KEYS = {"Range": _get, "Put": _put, "DeleteRange": _delete, "Txn": _txn, "Watch": _watch}
_LINES: dict[str, Callable[..., Lines]] = {
    **_WITH_KEYS,
    "LeaseGrant": _said("lease {ID:016x} granted with TTL({TTL}s)"),
    "LeaseRevoke": _said("lease {lease:016x} revoked"),
    "LeaseKeepAlive": _said("lease {ID:016x} keepalived with TTL({TTL})"),
    "LeaseTimeToLive": _time_to_live,
    "LeaseLeases": _leases,
    "Alarm": lambda message, given: [
        f"memberID:{each['memberID']} alarm:{each['alarm']}" for each in message["alarms"]
    ],
    "MemberAdd": _member_add,
    "MemberRemove": _member("removed from"),
    "MemberUpdate": _member("updated in"),
    "MemberPromote": _member("promoted in"),
    "MemberList": _rows("MemberList"),
    "Health": _health,
    "Statuses": _rows("Statuses"),
    "Hashes": _rows("Hashes"),
    "MoveLeader": _said("Leadership transferred from {leader:x} to {target:x}"),
    "Downgrade": _said("Downgrade {action} success, cluster version {version}"),
    "AuthEnable": _said("Authentication Enabled"),
    "AuthDisable": _said("Authentication Disabled"),
    "AuthStatus": lambda message, given: [
        f"Authentication Status: {str(message['enabled']).lower()}",
        f"AuthRevision: {message['authRevision']}",
    ],
    "UserAdd": _said("User {user} created"),
    "UserGet": lambda message, given: [
        " ".join(("User:", given["user"])),
        " ".join(("Roles:", *message["roles"])),
    ],
    "UserList": lambda message, given: message["users"],
    "UserDelete": _said("User {user} deleted"),
    "UserChangePassword": _said("Password updated"),
    "UserGrantRole": _said("Role {role} is granted to user {user}"),
    "UserRevokeRole": _said("Role {role} is revoked from user {user}"),
    "RoleAdd": _said("Role {role} created"),
    "RoleGet": _role,
    "RoleList": lambda message, given: message["roles"],
    "RoleDelete": _said("Role {role} deleted"),
    "RoleGrantPermission": _said("Role {role} updated"),
    "RoleRevokePermission": _revoked,
}
