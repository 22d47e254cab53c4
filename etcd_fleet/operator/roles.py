"""The permissions that people and pipelines need for the fleet. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_client.admin.permissions import Permission, Span
from etcd_client.ops import prefix_of
from etcd_fleet.protocol.paths import Paths


def to_follow(agents_prefix: str) -> list[Permission]:
    """Return the permissions to see hosts and rollouts, and to ask for plans."""
    return _permissions(_following(agents_prefix))


def to_steer(agents_prefix: str, groups: Sequence[str]) -> list[Permission]:
    """Return those, and the permissions to promote, undo, halt and resume these groups, or all groups."""
    kinds, rollouts = _following(agents_prefix), f"{agents_prefix}/rollout"
    if not groups:
        kinds[f"{rollouts}/"] = "readwrite"
    for group in groups:
        paths = Paths(rollouts, group)
        kinds |= dict.fromkeys(
            (paths.halt, paths.retry, paths.failures, paths.folder("promote"), paths.folder("undo")), "write"
        )
    return _permissions(kinds)


def _following(top: str) -> dict[str, str]:
    """Return the kind of access for each prefix of ``to_follow``."""
    return {
        f"{top}/status/": "read",
        f"{top}/rollout/": "read",
        f"{top}/plan/answer/": "read",
        f"{top}/plan/request/": "write",
        f"{top}/plan/group/": "write",
    }


def _permissions(kinds: dict[str, str]) -> list[Permission]:
    """Return a permission for each prefix."""
    return [Permission(kind, Span(*prefix_of(prefix))) for prefix, kind in kinds.items()]
