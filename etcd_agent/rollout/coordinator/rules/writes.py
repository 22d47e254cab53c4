"""Adds writes to a resource's log, and moves the old ones into its base. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from itertools import chain

from etcd_fleet.protocol.bundles import holds_after
from etcd_fleet.protocol.entries import Revisions
from etcd_fleet.protocol.group_log import Base, GroupLog, Write
from etcd_fleet.protocol.holds import without_keys
from etcd_fleet.protocol.records import UNDO_DEPTH
from etcd_fleet.protocol.subtrees import by_root, within

_MOST_WRITES = 40
"""A longer log loses what no undo needs: overwritten values, and stable writes that have changed no file."""


def with_write(log: GroupLog, write: Write) -> GroupLog:
    """Add a pending write. It ends the stop of each value that it replaces, and the wait of its parts."""
    # When the lease of a stopped write ends, nobody has asked to delete the setting before it.
    leased = {key for each in log.pending for key in each.leased if write.values.get(key) == 0}
    holds = without_keys(log.holds, set(write.keys) - leased)
    return replace(
        log, writes=(*log.writes, write), holds=holds_after(log.holds, holds, write.keys, log.patterns)
    )


def with_same_values(log: GroupLog, puts: Revisions, leased: Collection[str]) -> GroupLog:
    """Give values the revisions and leases of later puts of the same values, which are no writes."""
    writes, remaining = list(log.writes), dict(puts)
    for index in reversed(range(len(writes))):
        if own := {key: remaining.pop(key) for key in writes[index].values.keys() & remaining.keys()}:
            write = writes[index]
            leases = (set(write.leased) - own.keys()) | (own.keys() & leased)
            writes[index] = replace(write, values={**write.values, **own}, leased=tuple(sorted(leases)))
    if remaining:
        writes.append(Write(max(remaining.values()), values=remaining, before=remaining, stable=1))
    return replace(log, writes=tuple(writes))


def without_urgent_keys(log: GroupLog, keys: Collection[str]) -> GroupLog:
    """Take keys out of the logged writes, because their present values are urgent."""

    def without(write: Write) -> Write:
        return replace(
            write,
            keys=tuple(key for key in write.keys if key not in keys),
            values={key: at for key, at in write.values.items() if key not in keys},
            urgent=tuple(key for key in write.urgent if key not in keys),
        )

    writes = tuple(each for each in map(without, log.writes) if each.values or each.templates)
    return replace(log, writes=writes, holds=without_keys(log.holds, keys)) if keys else log


def without_replaced_transactions(log: GroupLog) -> GroupLog:
    """Drop each pending transaction whose values are all replaced, so that it ties their writes no longer."""
    writes, following = list(log.writes), dict[str, int]()
    for index, write in reversed(list(enumerate(log.writes))):
        later = [following.get(key, 0) for key in write.values]
        is_replaced = len(set(later)) > 1 and all(later) and not write.stable
        # The candidate keeps it until it has the later writes too, or hosts would bake half of it.
        if is_replaced and (
            write not in log.free or all(writes[at].bundle or not write.bundle for at in later)
        ):
            for key, at in zip(write.values, later, strict=True):
                writes[at] = replace(writes[at], before={**writes[at].before, key: write.before.get(key, 0)})
            writes[index] = Write(0)
        else:
            following |= dict.fromkeys(write.values, index)
    return replace(log, writes=tuple(each for each in writes if each.values or each.templates))


def trimmed(
    log: GroupLog, bases: Mapping[str, Base], depth: int = UNDO_DEPTH
) -> tuple[GroupLog, dict[str, Base]]:
    """Move the stable writes before the last ``depth`` rollouts into the base.

    Returns the log and the changed bases.
    """
    is_long = len(log.writes) > _MOST_WRITES
    writes = _without_overwritten(log.writes) if is_long else log.writes
    reached = sorted({write.stable for write in writes if write.stable and write.rollout})
    limit = reached[-depth - 1] if len(reached) > depth else 0
    old: list[Write] = []
    kept: list[Write] = []
    kept_keys: set[str] = set()
    for write in writes:
        is_silent = (is_long or depth < UNDO_DEPTH) and not write.rollout
        if write.stable and (write.stable <= limit or is_silent) and kept_keys.isdisjoint(write.values):
            old.append(write)
        else:
            kept.append(write)
            kept_keys.update(write.values)
    return replace(log, writes=tuple(kept)), folded(bases, old)


def folded(bases: Mapping[str, Base], stable: Collection[Write]) -> dict[str, Base]:
    """Return the bases that these stable writes change, with the writes in them."""
    log, keys = GroupLog(writes=tuple(stable)), dict.fromkeys(chain(*(each.values for each in stable)))
    return {
        root: replace(bases[root], keys=within(log.staged(bases[root].keys), [root]))
        for root, own in by_root(keys, bases).items()
        if own
    }


def _without_overwritten(writes: tuple[Write, ...]) -> tuple[Write, ...]:
    """Merge each write into the next one to its keys, if that has all of them and is as far along."""
    kept: dict[int, Write] = {}
    last: dict[str, int] = {}
    for index, write in enumerate(writes):
        merged = write
        for at in {last[key] for key in write.values if key in last}:
            old = kept[at]
            is_as_far = (bool(old.bundle), bool(old.stable)) == (bool(write.bundle), bool(write.stable))
            is_overwritten = all(key in write.values and last[key] == at for key in old.values)
            if is_as_far and is_overwritten and old.rollout == write.rollout:
                before = {key: kept[at].before.get(key, 0) for key in old.values}
                merged = replace(merged, before={**merged.before, **before})
                del kept[at]
        kept[index] = merged
        last |= dict.fromkeys(write.values, index)
    return tuple(kept.values())
