"""Lists the writes that a rollout carries, with their authors: for people, and for the scope of an undo."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.entries import in_subtree
from etcd_fleet.protocol.records import Change, HostStatus
from etcd_fleet.protocol.subtrees import root_of


def list_changes(decision: Decision, asking: Sequence[HostStatus]) -> None:
    """Add the writes that the asking members report to the rollout. The store is asked only for new ones."""
    puts: set[Change] = set()
    undated: dict[str, int] = {}
    for status in asking:
        last_write = status.last_effective_write
        puts.update(change for change in status.changes if change.keys and change.revision <= last_write)
        for key in keys_without_revision(status):
            undated[key] = max(last_write, undated.get(key, 0))

    known = {change.revision for change in decision.progress.changes}
    decision.progress = decision.progress.with_changes(puts)
    found = _date_keys(decision, undated) + _withdrawals(decision)
    new = [
        (change.keys[0], change.revision)
        for change in decision.progress.changes
        if change.revision not in known
    ]
    for (_, revision), write in decision.context.find_writes(new).items():
        if write.revision == revision:
            found.append(write)
    put = {key for change in puts for key in change.keys}.difference(undated)
    decision.progress = decision.progress.with_changes(found).with_deletions(undated, put=put)


def keys_without_revision(status: HostStatus) -> set[str]:
    """Return the changed keys that are in no put: the deleted ones."""
    return set(status.keys).difference(*(change.keys for change in status.changes))


def _date_keys(decision: Decision, undated: dict[str, int]) -> list[Change]:
    """Return the writes of the keys that are new in the rollout. ``undated`` has an upper bound for each."""
    seen = set(() if decision.has_begun_rollout else decision.stored.progress.keys)
    progress, latest = decision.progress, decision.observed.latest.values()
    listed = {key for change in progress.changes for key in change.keys if progress.may_delete(key)}
    # The read that begins a rollout can have a deletion after its last put.
    read_at = max((version.revision for version in latest), default=0) if decision.has_begun_rollout else 0
    wanted = [
        (key, max(undated[key], read_at)) for key in progress.keys if undated.get(key) and key not in seen
    ]
    found = decision.context.find_writes(wanted)
    writes = []
    for key, bound in wanted:
        if write := found.get((key, bound)):
            writes.append(write)
        elif key not in listed:  # Without a history, the last write that changed a file is the nearest.
            writes.append(Change(undated[key], (key,)))
    # For a deletion after the bound, the search finds an old write, which an undo must not take back.
    return [write for write in writes if not _is_in_last_good(decision, write)]


def _withdrawals(decision: Decision) -> list[Change]:
    """Return the writes that have given keys of the replaced rollout their last good values again."""
    replaced, progress = decision.stored.progress, decision.progress
    if not (decision.has_begun_rollout and replaced.is_open):
        return []
    wanted = [(key, progress.revision) for key in set(replaced.keys) - {*progress.keys, *replaced.overtaken}]
    return [
        write for write in decision.context.find_writes(wanted).values() if write.revision > replaced.revision
    ]


def _is_in_last_good(decision: Decision, write: Change) -> bool:
    """Whether the last good version of the write's key was read after the write."""
    return any(
        in_subtree(write.keys[0], root) and write.revision <= decision.stored.good_version(root).revision
        for root in map(root_of, decision.observed.latest)
    )
