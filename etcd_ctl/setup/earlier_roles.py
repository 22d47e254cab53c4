"""Compares a role of an earlier release with a role from the same commands today. Pure.

A role's permissions show the options with which it was made. It gets none of the administrator's keys.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_client.admin.permissions import Permission, Span, grants
from etcd_client.internal_keys import AGENTS, PROPOSALS, STATEMENTS
from etcd_client.ops import prefix_of
from etcd_common.implied_permissions import orphaned
from etcd_common.invited import GROUP_ROLE_PREFIX, HOST_PREFIX, own_role
from etcd_ctl.setup import permissions
from etcd_fleet.protocol.logins import LOGINS
from etcd_fleet.protocol.paths import Paths

_ROLLOUTS = f"{AGENTS}/rollout"
_PLANS = f"{AGENTS}/plan"


def group_of(role: str, held: Sequence[Permission]) -> str | None:
    """Return the group whose invited agents have this role; None for any other role."""
    group = role.removeprefix(GROUP_ROLE_PREFIX)
    return group if group != role and group in _steered_groups(held) else None


def lacking(role: str, held: Sequence[Permission]) -> list[Permission]:
    """Return the permissions to add to a role."""
    spans = {each.span for each in held}  # a grant for the same keys would replace what someone has chosen
    wanted = (each for each in _wanted(role, held) if each.span not in spans)
    return sorted({each for each in wanted if not _is_covered(each, held)})


def left_over(role: str, held: Sequence[Permission]) -> list[Permission]:
    """Return a group's permissions for the proposals of prefixes that were taken from the group."""
    by_range = {(each.span.key, each.span.range_end): each for each in held}
    return [by_range[span] for span in orphaned(role, {span: each.kind for span, each in by_range.items()})]


def _wanted(role: str, held: Sequence[Permission]) -> Iterator[Permission]:
    if group := group_of(role, held):
        read = _folders([each for each in held if each.kind == "read"], "read")
        today = permissions.of_group(group, [folder for folder in read if not folder.startswith("/_")], ())
        newer = tuple(top.encode() for top in (_PLANS, _ROLLOUTS, PROPOSALS, LOGINS, *STATEMENTS))
        yield from (each for each in today if each.span.key.startswith(newer))
    elif role.startswith(own_role(HOST_PREFIX)):
        for is_shared in (False, True):
            today = permissions.of_agent(role.removeprefix(own_role(HOST_PREFIX)), is_shared=is_shared)
            if today[0] in held:
                yield from today
    else:
        if role.startswith(own_role("")):
            for steered in _steered_groups(held):
                yield Permission("readwrite", Span(Paths(_ROLLOUTS, steered).policy.encode()))
            if f"{permissions.REPORTS}/" in _folders(held, "read"):  # A person has that, and no program.
                yield from permissions.to_tell_hosts(_folders(held, "write"))
        if f"{_PLANS}/request/" in _folders(held, "write"):  # who may ask all hosts may ask a group
            yield Permission("write", Span(*prefix_of(f"{_PLANS}/group/")))


def _steered_groups(held: Sequence[Permission]) -> list[str]:
    """Return the groups all of whose records the role may write."""
    parts = (folder.removesuffix("/").rpartition("/") for folder in _folders(held, "write"))
    return [group for above, _, group in parts if above == _ROLLOUTS]


def _folders(held: Sequence[Permission], verb: str) -> list[str]:
    """Return the prefixes with a final slash on which the role may do ``verb``."""
    prefixes = (
        (each.span.prefix or b"").decode(errors="surrogateescape") for each in held if each.permits(verb)
    )
    return [prefix for prefix in prefixes if prefix[:1] == prefix[-1:] == "/" and prefix.isprintable()]


def _is_covered(wanted: Permission, held: Sequence[Permission]) -> bool:
    verbs = filter(wanted.permits, ("read", "write"))
    return all(grants({"": held}, verb, wanted.span).gap is None for verb in verbs)
