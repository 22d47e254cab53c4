"""The operator's side of an undo: choosing the rollouts, and asking the coordinator to take them back.

That moves only the hosts; ``restore_keys.py`` puts the keys back. Functions with a client raise EtcdError.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from etcd_client import Client, ops
from etcd_fleet.operator.errors import NotApplicable, needing
from etcd_fleet.operator.queries import await_group
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.codes import RolloutResult
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.state.batches import batches
from etcd_fleet.state.group import Group
from etcd_fleet.state.undo_scope import (
    UndoTargets,
    can_return_to,
    is_undoable,
    undo_request,
    undo_targets,
)

_FIRST_HOST_S = 20.0
"""So long the keys of an undo wait for the evidence that the old values still work."""


def plan_undo(group: Group, to: int | None = None, resource: str | None = None) -> UndoTargets:
    """Work out how far each resource goes back. Raises NotApplicable if there is nothing to undo.

    It begins with the open rollouts, or else the latest completed one, or those after ``to``; of ``resource``
    if that is given. ``undo_targets`` adds what goes with them.
    """
    resources = [name for name, state in group.resources.items() if state.log.stable]
    history = [
        rollout
        for name in resources
        if resource in (None, name)
        for rollout in group.resources[name].rollouts()
    ]
    if to is None:
        targets = undo_targets(group, _choose_latest(group, history))
    elif resource is None and len(resources) > 1:
        raise NotApplicable(
            f"--to needs --resource, because each counts its own rollouts: {', '.join(resources)}"
        )
    else:
        targets = undo_targets(group, _choose_after(group, history, to))
    if not targets:
        name = group.paths.group
        raise NotApplicable(
            f"group {name} has no rollout with a last good state before it, so there is nothing to undo; "
            f"see `rollout history {name}`"
        )
    return targets


def _undoable(group: Group, history: Sequence[Progress]) -> list[Progress]:
    """Return the rollouts that can still be taken back."""
    return [rollout for rollout in history if is_undoable(group, rollout)]


def _choose_latest(group: Group, history: Sequence[Progress]) -> list[Progress]:
    """Return the open rollouts, or else the latest completed one.

    Raises NotApplicable if an undo came after that one: a repeated command must not go further back.
    """
    if open_rollouts := [rollout for rollout in history if rollout.is_open]:
        return open_rollouts
    completed = sorted(_undoable(group, history), key=lambda rollout: rollout.revision)
    if not completed:
        return []
    latest = completed[-1]
    if any(
        rollout.result == RolloutResult.UNDONE
        and rollout.undo_revision > (latest.ended_revision or latest.revision)
        for rollout in history
    ):
        raise NotApplicable(
            f"the latest rollout of group {group.paths.group} is undone already; "
            "undo --to N goes further back"
        )
    return [latest]


def _choose_after(group: Group, history: Sequence[Progress], to: int) -> list[Progress]:
    """Return the rollouts after number ``to``. Raises NotApplicable if hosts cannot return to that one."""
    numbers = [rollout.number for rollout in history if can_return_to(group, rollout)]
    if to not in numbers:
        possible = ", ".join(map(str, numbers)) or "(none)"
        raise NotApplicable(f"--to {to}: expected one of the completed rollouts {possible}")
    return [rollout for rollout in _undoable(group, history) if rollout.number > to]


def request_undo(
    client: Client,
    group: Group,
    targets: UndoTargets,
    *,
    by: str,
    is_whole: bool = True,
    is_forced: bool = False,
) -> int:
    """Write the requests for an undo, and return their first revision.

    ``is_whole``: it extends to rollouts that begin with its changes later. Each resource gets a request,
    so that all go back at once.
    """
    requests = {name: undo_request(group, name, to, by=by, is_whole=is_whole) for name, to in targets.items()}
    puts = [
        ops.put(group.paths.undo(name), dump(replace(each, is_forced=is_forced)))
        for name, each in requests.items()
    ]
    with needing(f"write {group.paths.folder('undo')}", "--group", group.paths.group):
        return min(client.txn(success=batch).revision for batch in batches(puts))


def await_first_host(
    client: Client, paths: Paths, resources: Collection[str], requested: int
) -> list[Progress]:
    """Wait a while until a host has gone back in each resource. Returns the refused undos."""

    def is_over(group: Group) -> bool:
        states = (group.resources[resource] for resource in resources)
        return not any(
            each.progress.may_be_cancelled or (each.undo and each.progress.undo_revision < requested)
            for each in states
        )

    group = await_group(client, paths, is_over, _FIRST_HOST_S)
    latest = (group.resources[resource].progress for resource in resources)
    return [each for each in latest if each.is_undo_refused and each.undo_revision >= requested]
