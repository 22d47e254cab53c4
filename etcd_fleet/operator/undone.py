"""Warns of undone or failed values that are still in the store, when an action sends them out again.

The warnings are advice: without the permission or an answer there are none, and nothing is raised.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING

from etcd_client.admin.permissions import Span
from etcd_client.admin.users import Users
from etcd_client.client import Client
from etcd_client.errors import EtcdError, FailedPrecondition, NotFound
from etcd_client.ops import prefix_of
from etcd_fleet.operator.groups import groups_in
from etcd_fleet.protocol.paths import Paths

if TYPE_CHECKING:
    from etcd_fleet.protocol.progress import Progress


def resume_warnings(client: Client, paths: Paths) -> Iterator[str]:
    """Yield a line for each undone rollout that resuming the group begins again."""
    with suppress(EtcdError):
        for rollout in _stopped_rollouts(client, paths, 0):
            if rollout.is_undo_in_force:
                yield _warning(paths, rollout, rollout.keys)


def write_warnings(
    client: Client, prefix: str, user: str | None, keys: Collection[str], revision: int = 0
) -> Iterator[str]:
    """Yield a line for each stopped rollout that this write begins again. ``revision``: the one before it."""
    with suppress(EtcdError):
        for paths in groups_in(client, prefix, _permitted(client, user, Span(*prefix_of(f"{prefix}/")))):
            for rollout in _stopped_rollouts(client, paths, revision):
                remaining = [key for key in rollout.keys if key not in keys]
                if (remaining or not rollout.has_all_keys) and rollout.is_touched_by(keys):
                    yield _warning(paths, rollout, remaining)


def _permitted(client: Client, user: str | None, wanted: Span) -> list[Span]:
    """Return the readable parts of a span by the user's roles: a refused read would be in the audit log."""
    if user:
        with suppress(FailedPrecondition, NotFound):  # The name of a certificate, in a store without users.
            return Users(client)._granted(user, wanted)
    return [wanted]


def _stopped_rollouts(client: Client, paths: Paths, revision: int) -> list[Progress]:
    """Read the rollouts of a group whose undo is in force, or whose change a host has rolled back."""
    folders = (paths.folder("undo"), paths.folder("failed"))
    if not any(client.get_prefix(folder, count_only=True, revision=revision).count for folder in folders):
        return []
    from etcd_fleet.state.group import Group  # Slow to import, and seldom needed.

    group = Group(paths, client.get_prefix(paths.folder("state"), revision=revision).kvs)
    rollouts = (state.progress for state in group.resources.values())
    return [each for each in rollouts if each.is_undo_in_force or (each.is_open_or_completed and each.failed)]


def _warning(paths: Paths, rollout: Progress, keys: Collection[str]) -> str:
    """Return the line about one undone or failed rollout."""
    fate = "was undone" if rollout.is_undo_in_force else "has failed"
    names = list(keys)
    if not rollout.has_all_keys:
        names.append("perhaps further keys")
    if rollout.templates:
        names.append("the templates")
    return (
        f"Warning: rollout {rollout.resource} #{rollout.number} {fate}, and this sends its values out "
        f"again: {', '.join(names)}. "
        f"`rollout undo {quote(paths.group)} --resource {quote(rollout.resource)} --keys` "
        "restores the old ones"
    )
