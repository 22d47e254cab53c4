"""Replaces the advice to put keys back, if a compaction has taken their old values from the user."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_client import Client, OutOfRange, PermissionDenied
from etcd_fleet.operator.errors import KeysNotRestored
from etcd_fleet.operator.held import advice_about
from etcd_fleet.operator.restore_keys import logged, way_back
from etcd_fleet.protocol.advice import is_revert, takes_keys_back, write_anew
from etcd_fleet.protocol.changes import Change
from etcd_fleet.state.group import Group


def substitutes(client: Client, group: Group) -> dict[str, str]:
    """Return what to advise in place of each command that would fail. Raises EtcdError."""
    found = {}
    for resource in group.resources:
        for advice, changes in _advice_with_writes(group, resource):
            if not takes_keys_back(advice) or not _is_compacted(client, group, changes):
                continue
            keys = sorted({key for change in changes for key in change.keys})
            if is_revert(advice):
                found[advice] = write_anew(keys, "the history is compacted")
            elif not _has_copy(client, group, resource, changes):
                reason = "the history is compacted, and only an administrator may read the old value"
                found[advice] = write_anew(keys, reason)
    return found


def _advice_with_writes(group: Group, resource: str) -> Iterator[tuple[str, tuple[Change, ...]]]:
    """Yield the advice about each held part and about a stopped rollout, with the writes at fault."""
    state = group.resources[resource]
    yield from ((advice_about(group, resource, part), part.changes) for part in state.held.parts)
    if (rollout := state.progress).is_open and rollout.cause:
        at_fault = tuple(each for each in rollout.changes if each.revision in rollout.suspects)
        yield rollout.next, at_fault or rollout.changes


def _is_compacted(client: Client, group: Group, changes: Sequence[Change]) -> bool:
    """Whether the store lacks the revision before the first of the changes."""
    first = min((change.revision for change in changes if change.revision), default=1)
    try:
        client.range(group.paths.halt, revision=first - 1)
    except OutOfRange:
        return True
    return False


def _has_copy(client: Client, group: Group, resource: str, changes: Sequence[Change]) -> bool:
    """Whether the user can read the values that these writes have replaced."""
    try:
        way_back(client, group, resource, logged(group.resources[resource], changes))
    except (KeysNotRestored, PermissionDenied):
        return False
    return True
