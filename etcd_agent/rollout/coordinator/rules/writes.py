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


def with_write(log: GroupLog, write: Write, resealed: Collection[str]) -> GroupLog:
    """Return the log with ``write`` added as pending. Waiting writes to the same parts are released, and so
    are the stopped values that it overwrites, except for the secrets that it has only ``resealed``.
    """
    # When the lease of a stopped write ends, nobody has asked to delete the setting before it.
    leased = {key for each in log.pending for key in each.leased if write.values.get(key) == 0}
    holds = without_keys(log.holds, set(write.keys).difference(leased, resealed))
    return replace(
        log, writes=(*log.writes, write), holds=holds_after(log.holds, holds, write.keys, log.patterns)
    )


def with_same_values(log: GroupLog, puts: Revisions, leased: Collection[str]) -> GroupLog:
    """Return the log with updated revisions for keys that were put again with unchanged values.

    ``puts`` has the new revisions, and ``leased`` those keys that now have a lease. Such puts need no
    rollout.
    """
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
    """Return the log with ``keys`` removed from all writes and holds, because those keys are now urgent."""
    remaining = (_without_keys(write, keys) for write in log.writes)
    writes = tuple(each for each in remaining if each.values or each.templates)
    return replace(log, writes=writes, holds=without_keys(log.holds, keys)) if keys else log


def _without_keys(write: Write, keys: Collection[str]) -> Write:
    return replace(
        write,
        keys=tuple(key for key in write.keys if key not in keys),
        values={key: at for key, at in write.values.items() if key not in keys},
        urgent=tuple(key for key in write.urgent if key not in keys),
    )


def without_replaced_transactions(log: GroupLog) -> GroupLog:
    """Return the log without the pending transactions whose keys have all been overwritten by separate
    writes. Those later writes can then be held or rolled out independently of each other.
    """
    writes, following = list(log.writes), dict[str, int]()
    for index, write in reversed(list(enumerate(log.writes))):
        later = {key: following[key] for key in write.values if key in following}
        rest = write.values.keys() - later.keys()
        is_replaced = len({*later.values(), *rest}) > 1 and rest <= log.transient and not write.stable
        # The candidate keeps it until it has the later writes too, or hosts would bake half of it.
        is_needed = write in log.free and write.bundle and not all(writes[at].bundle for at in later.values())
        if is_replaced and not is_needed:
            for key, at in later.items():
                writes[at] = replace(writes[at], before={**writes[at].before, key: write.before.get(key, 0)})
            writes[index] = _without_keys(write, later)
        following |= dict.fromkeys(writes[index].values, index)
    return replace(log, writes=tuple(each for each in writes if each.values or each.templates))


def trimmed(
    log: GroupLog, bases: Mapping[str, Base], depth: int = UNDO_DEPTH
) -> tuple[GroupLog, dict[str, Base]]:
    """Shorten the log by merging the accepted writes from before the last ``depth`` rollouts into ``bases``.

    ``bases`` has each subtree's keys before the logged writes. Returns the log, and the bases that changed.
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
    """Apply the ``stable`` writes to the subtrees' key listings in ``bases``, and return the listings they
    touch.
    """
    log, keys = GroupLog(writes=tuple(stable)), dict.fromkeys(chain(*(each.values for each in stable)))
    return {
        root: replace(bases[root], keys=within(log.staged(bases[root].keys), [root]))
        for root, own in by_root(keys, bases).items()
        if own
    }


def _without_overwritten(writes: tuple[Write, ...]) -> tuple[Write, ...]:
    """Return ``writes`` with each fully overwritten write merged into the one that overwrites it.

    Two writes are merged only if they belong to the same rollout and are equally far along in it.
    """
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
