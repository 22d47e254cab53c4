"""What groups, agents, programs and operators may do, with the default prefixes of agent.toml. Pure.

What is granted beside a prefix must end with that prefix: see `etcd_common/implied_permissions.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from etcd_client.admin.permissions import Permission, Span
from etcd_client.internal_keys import AGENTS, LAST_GOOD, PROPOSALS, SCHEMAS, STATEMENTS
from etcd_client.ops import prefix_of
from etcd_common.invited import GROUP_ROLE_PREFIX
from etcd_fleet.operator.roles import to_follow
from etcd_fleet.protocol.logins import LOGINS
from etcd_fleet.protocol.paths import Paths, host_key, key_part, plan_requests
from etcd_fleet.setup import SetupError
from etcd_fleet.setup.profiles import checked_name

REPORTS = f"{AGENTS}/status"
_ROLLOUTS = f"{AGENTS}/rollout"
_PLANS = f"{AGENTS}/plan"


def group_role(group: str) -> str:
    return GROUP_ROLE_PREFIX + checked_name(group)


def paths_of(group: str) -> Paths:
    """Return the keys of a group."""
    return Paths(_ROLLOUTS, checked_name(group))


def of_group(group: str, read: Sequence[str], write: Iterable[str]) -> list[Permission]:
    """Return the permissions that all agents of a group share. Any of them may coordinate its rollouts."""
    return [
        _below("readwrite", paths_of(group).top),
        Permission("read", Span(paths_of(group).policy.encode())),
        _below("readwrite", f"{LAST_GOOD}/{key_part(group)}/"),
        _below("read", f"{REPORTS}/"),
        _below("readwrite", LOGINS),
        *(_below("read", top) for top in STATEMENTS),
        Permission("read", Span(SCHEMAS.encode(), f"{SCHEMAS}0".encode())),  # One range needs only one watch.
        _below("read", plan_requests(_PLANS, group)),
        *(permission for prefix in read for permission in _read_subtree(prefix)),
        *(
            _below("read", PROPOSALS + prefix) for prefix in read if not prefix.startswith("/_")
        ),  # For --check.
        *_named("readwrite", write),
    ]


def of_agent(name: str, *, is_shared: bool) -> list[Permission]:
    """Return the permissions for a host's reports and plans. Those of a shared invitation have any names."""
    if is_shared:
        return [_below("readwrite", f"{REPORTS}/"), _below("write", f"{_PLANS}/answer/")]
    key = host_key(REPORTS, name)
    return [
        Permission("readwrite", Span(key.encode())),
        _below("readwrite", f"{key}/"),
        _below("write", host_key(f"{_PLANS}/answer", name)),
    ]


def of_program(read: Iterable[str], write: Iterable[str]) -> list[Permission]:
    """Return the permissions of a program, which has nothing but these keys."""
    return [*_named("read", read), *_named("readwrite", write)]


def of_operator(
    read: Iterable[str], write: Sequence[str], groups: Iterable[str], *, plans: bool
) -> list[Permission]:
    """Return the permissions of a person, who sees the fleet, and controls the rollouts of `groups`."""
    return [
        *(_below("read", prefix) for prefix in (f"{REPORTS}/", f"{_ROLLOUTS}/", f"{SCHEMAS}/")),
        *of_program(read, write),
        *to_tell_hosts(write),
        *(permission for group in groups for permission in _control(paths_of(group))),
        *(to_follow(AGENTS) if plans else ()),
    ]


def to_tell_hosts(write: Iterable[str]) -> list[Permission]:
    """Return the permissions to write deletion permits and retry requests for the keys below these prefixes.

    By those keys, a writer tells the hosts that a large deletion or a retry is intended.
    """
    own = [prefix for prefix in write if not prefix.startswith("/_")]
    return [_below("readwrite", top + prefix) for top in STATEMENTS for prefix in own]


def _control(paths: Paths) -> list[Permission]:
    """Return the permissions to steer a group's rollouts, and to set its policy."""
    return [_below("readwrite", paths.top), Permission("readwrite", Span(paths.policy.encode()))]


def _read_subtree(prefix: str) -> Iterable[Permission]:
    """Yield the permissions for a key and all below it, which is what a resource reads."""
    yield _below("read", prefix)
    if top := prefix.rstrip("/"):
        yield Permission("read", Span(top.encode()))


def _named(kind: str, prefixes: Iterable[str]) -> Iterable[Permission]:
    """Yield the permissions for all keys below each prefix. One without a final slash is a key itself."""
    for prefix in prefixes:
        yield _below(kind, prefix)
        if not prefix.endswith("/"):
            yield Permission(kind, Span(prefix.encode()))


def _below(kind: str, prefix: str) -> Permission:
    return Permission(kind, Span(*prefix_of(_checked(prefix).rstrip("/") + "/")))


def _checked(prefix: str) -> str:
    if not prefix.startswith("/") or not prefix.isprintable():
        raise SetupError(f"prefix {prefix!r}: expected one that begins with a slash, such as /nginx/")
    return prefix
