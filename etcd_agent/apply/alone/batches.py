"""Splits the difference between a host's files and the store into batches that may go separately. Pure.

A batch has the changed keys of one part, or of all parts that transactions tie together. The keys of programs
form batches of their own, so that a failover does not wait with a person's mistake in the same part.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace

from etcd_agent.model.definitions import automatic_patterns, template_name
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.entries import Entries, keys_with_other_values, newest_put, rows_of
from etcd_fleet.protocol.parts import keys_by_part, part_of
from etcd_fleet.protocol.subtrees import split_urgent


@dataclass(frozen=True, slots=True)
class Batch:
    """Changed keys that reach the files together, or not at all."""

    parts: frozenset[str]
    keys: tuple[str, ...]
    is_urgent: bool = False


@dataclass(frozen=True, slots=True)
class Ties:
    """What earlier passes have seen of the transactions that are not applied yet."""

    revision: int = 0
    """The newest put that they have seen."""
    deleted: tuple[str, ...] = ()
    parts: tuple[tuple[str, ...], ...] = ()
    """Each group of parts that go together."""


def batches_between(base: HostVersion, newest: HostVersion, known: Ties) -> tuple[list[Batch], Ties]:
    """Return the batches that lead from ``base`` to ``newest``, urgent batches first, and their ties."""
    patterns, present = newest.resource.parts, newest.entries
    changed = {
        key: present.get(key) or base.entries[key] for key in keys_with_other_values(base.entries, present)
    }
    split = split_urgent(changed, automatic_patterns(newest.resource))
    writes: dict[int, list[str]] = {present[key].mod_revision: [] for key in split.staged if key in present}
    for key in changed.keys() & present.keys():
        if present[key].mod_revision in writes:
            writes[present[key].mod_revision].append(key)
    deleted = split.staged.keys() - present.keys()
    transactions = list(writes.values())
    if newly_deleted := deleted.difference(known.deleted):
        # A deletion leaves no revision, so it may belong to any write since the last pass.
        recent = (key for revision, keys in writes.items() if revision > known.revision for key in keys)
        transactions.append([*newly_deleted, *recent])
    staged = deleted.union(*transactions)
    by_part = keys_by_part(staged, patterns)
    ties = [*(keys_by_part(keys, patterns).keys() for keys in transactions), *known.parts]
    groups = _joined(by_part, ties)
    urgent = keys_by_part(sorted(changed.keys() - staged), patterns)
    batches = [Batch(frozenset({name}), tuple(keys), is_urgent=True) for name, keys in urgent.items()]
    batches += [
        Batch(group, tuple(sorted(key for name in group for key in by_part[name]))) for group in groups
    ]
    tied = tuple(tuple(sorted(group)) for group in groups if len(group) > 1)
    return batches, Ties(
        newest_put({key: present[key] for key in staged - deleted}), tuple(sorted(deleted)), tied
    )


def _joined(parts: Iterable[str], ties: Iterable[Iterable[str]]) -> list[frozenset[str]]:
    """Return the parts in groups, such that each tie lies within a group."""
    groups = {name: frozenset({name}) for name in sorted(parts)}
    for tie in ties:
        joined = frozenset(member for name in tie for member in groups.get(name, ()))
        groups |= dict.fromkeys(joined, joined)
    return list(dict.fromkeys(groups.values()))


def without(batches: Sequence[Batch], base: HostVersion, newest: HostVersion) -> HostVersion:
    """Return ``newest`` with the keys of these batches as ``base`` has them."""
    if not batches:
        return newest
    held = {key for batch in batches for key in batch.keys}
    entries = {key: entry for key, entry in newest.entries.items() if key not in held}
    entries |= {key: base.entries[key] for key in held & base.entries.keys()}
    return replace(newest, entries=dict(sorted(entries.items())))


def settings_name(version: HostVersion) -> str:
    """Return the name of a version's settings. It ignores the plugin's templates, which upgrades change."""
    return template_name(replace(version.resource, sources=()))


def mark_of(version: HostVersion, parts: Collection[str], *, is_urgent: bool) -> str:
    """Return a text that changes with each write to these parts, and with the resource's settings."""
    split = split_urgent(version.entries, automatic_patterns(version.resource))
    entries = split.urgent if is_urgent else split.staged
    own = {key: entry for key, entry in entries.items() if part_of(key, version.resource.parts) in parts}
    return f"{settings_name(version)}.{digest_of(own)}"


def digest_of(entries: Entries) -> str:
    """Return a hash of the keys with their values and revisions."""
    return hashlib.sha256(repr(sorted(rows_of(entries))).encode()).hexdigest()
