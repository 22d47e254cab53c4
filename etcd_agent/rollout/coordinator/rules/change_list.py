"""Lists the writes that a rollout carries, with their authors: for people, and for the scope of an undo."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.entries import in_subtree
from etcd_fleet.protocol.records import Change, HostStatus
from etcd_fleet.protocol.subtrees import root_of


def list_changes(decision: Decision, asking: Sequence[str]) -> None:
    """Add the writes that the asking members report to the rollout. The store is asked only for new ones."""
    puts: set[Change] = set()
    undated: dict[str, int] = {}
    for member in asking:
        status = decision.observed.statuses[member]
        # Later writes have changed no file.
        last_write = max((version.since for version in status.subtrees.values()), default=0)
        puts.update(change for change in status.changes if change.keys and change.revision <= last_write)
        for key in _keys_without_revision(status):
            undated[key] = max(last_write, undated.get(key, 0))

    known = {change.revision for change in decision.progress.changes}
    decision.progress = decision.progress.with_changes(puts)
    found = _date_keys(decision, undated) + _withdrawals(decision)
    for change in decision.progress.changes:
        if change.revision not in known:
            write = decision.context.find_write(change.keys[0], change.revision)
            if write is not None and write.revision == change.revision:
                found.append(write)
    decision.progress = decision.progress.with_changes(found)


def _keys_without_revision(status: HostStatus) -> set[str]:
    """Return the changed keys that are in no put: deleted ones, and all of an agent before 0.4.0."""
    return set(status.keys).difference(*(change.keys for change in status.changes))


def _date_keys(decision: Decision, undated: dict[str, int]) -> list[Change]:
    """Return the writes of the keys that are new in the rollout. ``undated`` has an upper bound for each."""
    seen = () if decision.has_begun_rollout else decision.stored.progress.keys
    listed = {key for change in decision.progress.changes for key in change.keys}
    writes = []
    for key in decision.progress.keys:
        if not undated.get(key) or key in seen:
            continue
        if write := decision.context.find_write(key, undated[key]):
            writes.append(write)
        elif key not in listed:  # Without a log, the bound is the nearest revision.
            writes.append(Change(undated[key], (key,)))
    # For a deletion after the bound, the search finds an old write, which an undo must not take back.
    return [write for write in writes if not _is_in_last_good(decision, write)]


def _withdrawals(decision: Decision) -> list[Change]:
    """Return the writes that have given keys of the replaced rollout their last good values again."""
    replaced, progress = decision.stored.progress, decision.progress
    if not (decision.has_begun_rollout and replaced.is_open):
        return []
    keys = [key for key in replaced.keys if key not in progress.keys]
    writes = (decision.context.find_write(key, progress.revision) for key in keys)
    return [write for write in writes if write and write.revision > replaced.revision]


def _is_in_last_good(decision: Decision, write: Change) -> bool:
    """Whether the last good version of the write's key was read after the write."""
    return any(
        in_subtree(write.keys[0], root) and write.revision <= decision.stored.good_version(root).revision
        for root in map(root_of, decision.observed.latest)
    )
