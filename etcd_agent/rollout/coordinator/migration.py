"""Makes a resource's log from the records that releases up to 0.7.0 have stored instead.

Those name the last good keys of each subtree by a hash of their revisions, and keep the holds in a record of
their own. The coordinator deletes them when the last old agent is gone.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import groupby
from urllib.parse import unquote

from etcd_agent.rollout.coordinator.reader import Readers
from etcd_client import Client
from etcd_fleet.protocol.codec import load
from etcd_fleet.protocol.codes import Reason
from etcd_fleet.protocol.entries import Entries, differing_keys, revisions_of
from etcd_fleet.protocol.group_log import Base, GroupLog, Write, as_change
from etcd_fleet.protocol.holds import Patterns
from etcd_fleet.protocol.parts import SINGLE_PART
from etcd_fleet.protocol.records import TEMPLATES, Change, HeldPart
from etcd_fleet.protocol.subtrees import by_root, subtree_of
from etcd_fleet.state.group import Group, ResourceState
from etcd_fleet.state.values import ValueStore, read_subtrees


@dataclass(frozen=True, slots=True)
class _Version:
    name: str = ""
    revision: int = 0
    subtree: str = ""
    rollout: int = 0
    earlier_keys: Mapping[str, int] = field(default_factory=dict)
    """The revisions that held keys have in it, instead of those in the store; 0 for a key that it lacks."""


@dataclass(frozen=True, slots=True)
class _LastGood:
    version: _Version = _Version()
    rollout: int = 0
    before: _Version = _Version()
    older: tuple[_Version, ...] = ()


@dataclass(frozen=True, slots=True)
class _Held:
    parts: tuple[HeldPart, ...] = ()
    going_along: tuple[HeldPart, ...] = ()


def is_due(group: Group, resource: str) -> bool:
    """Whether an earlier release has coordinated the resource since the log was written, if there is one."""
    keys, paths = group.resources[resource].earlier_records, group.paths
    written = map(group.revision_of, (*keys, paths.progress(resource)))
    return bool(keys) and max(written) > group.revision_of(paths.log(resource))


def log_from(
    client: Client, values: ValueStore, state: ResourceState, readers: Readers, patterns: Patterns
) -> tuple[GroupLog, dict[str, Base]]:
    """Return the log and the bases of the last good state and of those before it. Raises EtcdError."""
    base: dict[str, int] = {}
    changes: list[tuple[int, str, int, int]] = []
    roots, revision = [], 0
    for subtree_id, versions in _last_good(state):
        root, earlier = subtree_of(subtree_id).root, None
        found = [(each, _staged_keys(client, values, readers, subtree_id, each)) for each in versions]
        for version, keys in reversed(found) if found[0][1] is not None else ():
            if keys is not None and earlier is not None:
                changed = differing_keys(earlier, keys)
                changes += [(version.rollout, key, earlier.get(key, 0), keys.get(key, 0)) for key in changed]
            elif keys is not None:
                base |= keys
                roots.append(root)
            earlier, revision = earlier if keys is None else keys, max(revision, version.revision)
    rollouts = {rollout.number: rollout for rollout in state.rollouts()}
    number, writes = state.log.number + 1, list[Write]()
    for rollout, group in groupby(sorted(changes), key=lambda change: change[0]):
        own = list(group)
        before, after = {key: old for _, key, old, _ in own}, {key: new for _, key, _, new in own}
        at = max(after.values()) or (rollouts[rollout].revision if rollout in rollouts else revision)
        write = Write(at, tuple(after), values=after, before=before, rollout=rollout)
        writes.append(replace(write, bundle=1, stable=len(writes) + 1))
    number = max(number, len(writes) + 1)
    log = GroupLog(number - 1, revision, number if roots else 0, writes=tuple(writes), patterns=patterns)
    listed = {root: readers.patterns.get(root, ()) for root in roots}
    return log, {root: Base(listed[root], keys) for root, keys in by_root(base, roots).items()}


def _last_good(state: ResourceState) -> Iterator[tuple[str, list[_Version]]]:
    """Yield the id of each subtree of keys with its last good version and the earlier ones, newest first."""
    for key, value in state.earlier_records.items():
        record, subtree_id = load(_LastGood, value), unquote(key.rpartition("/")[2])
        versions = (replace(record.version, rollout=record.rollout), record.before, *record.older)
        if record.version.name and not unquote(subtree_id).startswith("@"):
            yield subtree_id, [version for version in versions if version.name]


def _staged_keys(
    client: Client, values: ValueStore, readers: Readers, subtree_id: str, version: _Version
) -> dict[str, int] | None:
    """Return the staged keys of a version, from the history, a copy or the present keys; None if gone."""
    subtree = subtree_of(version.subtree or subtree_id)

    def sources() -> Iterator[Entries | None]:
        stored = read_subtrees(client, [subtree.root], version.revision)
        yield None if version.earlier_keys else stored
        yield from values.copies(subtree.root)
        if stored is not None:
            held = {key: revision for key, revision in version.earlier_keys.items() if revision}
            yield {key: it for key, it in stored.items() if key not in version.earlier_keys} | values.find(
                held, ()
            )
        yield from ({}, read_subtrees(client, [subtree.root], 0))

    for entries in sources():
        has_name = entries is not None and subtree.version(entries).name == version.name
        if entries is not None and (has_name or subtree.trigger not in {"", *entries}):
            return {
                key: at for key, at in revisions_of(entries).items() if readers.stages(key, entries[key], {})
            }
    return None


def with_stops(log: GroupLog, state: ResourceState) -> GroupLog:
    """Add the holds of the earlier records, and make the writes of an open rollout the candidate."""
    progress, number = state.progress, log.number + 1
    records = [load(_Held, value) for value in state.earlier_records.values()]
    parts = [*(part for each in records for part in (*each.parts, *each.going_along)), *progress.blamed]
    deployments = [Write(progress.revision, templates=part.templates) for part in parts if part.templates]
    if progress.is_open and progress.templates:
        deployments.append(Write(progress.revision, templates=progress.templates))
    if progress.is_undo_in_force or (progress.is_open and progress.reason_code == Reason.ROLLED_BACK):
        stop = HeldPart(SINGLE_PART, cause=progress.cause or progress.reason, rollout=progress.number)
        stop = replace(stop, revision=progress.undo_revision or log.revision)
        of_keys = replace(stop, changes=(Change(stop.revision, progress.keys),))
        parts += [] if progress.blamed else [of_keys]
        held = replace(stop, changes=(Change(0, (TEMPLATES,)),), templates=progress.templates)
        parts += [held] if progress.templates else []
    last, holds = {key: write for write in log.pending for key in write.keys}, []
    for part in parts:
        own = [
            key
            for key in part.keys
            if key in last and last[key].revision <= max(part.revision, part.revisions[key])
        ]
        own += [key for key in part.deleted if key in last and key not in own and not last[key].values[key]]
        changes = tuple(replace(as_change(last[key]), keys=(key,)) for key in own)
        holds += [part] if part.templates else [replace(part, changes=changes)] if changes else []
    log = replace(log, writes=(*log.writes, *deployments), holds=tuple(holds))
    if not progress.is_open or progress.is_undone:
        return log
    blamed = replace(log, holds=tuple(part for part in holds if part.rollout != progress.number))
    own_writes = [
        it for it in blamed.free if it.templates or it.revision <= progress.revision or not log.stable
    ]
    writes = tuple(replace(each, bundle=number) if each in own_writes else each for each in log.writes)
    return replace(log, writes=writes, candidate=number)
