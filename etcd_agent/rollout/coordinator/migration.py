"""Makes a resource's log from the records that releases up to 0.7.0 have stored instead.

Those name the keys of a subtree by a hash of their revisions, and a member's templates by the root
``@MEMBER``. The log ends where the records end, and ``KeyReader`` then adds the later writes as usual.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import pairwise
from urllib.parse import unquote

from etcd_agent.rollout.coordinator.reader import Readers
from etcd_agent.rollout.coordinator.rules import abandonment, grants, guidance
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_client import Client
from etcd_fleet.protocol.changes import Change, HeldPart
from etcd_fleet.protocol.codec import load
from etcd_fleet.protocol.entries import Entries, Entry, Revisions, differing_keys, newest_put, revisions_of
from etcd_fleet.protocol.group_log import Base, GroupLog, Write, as_change
from etcd_fleet.protocol.holds import Holds, keys_of, without_keys
from etcd_fleet.protocol.parts import SINGLE_PART
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import PROTOCOL, TEMPLATES
from etcd_fleet.protocol.subtrees import by_root, root_of, subtree_of, with_roots_of, within
from etcd_fleet.protocol.template_names import shaping_name
from etcd_fleet.state.group import Group
from etcd_fleet.state.values import ValueStore, read_subtrees

_GONE = 1
"""Stands for a revision that a compaction has removed. No put has it, so hosts keep their files."""


@dataclass(frozen=True, slots=True)
class _Version:
    name: str = ""
    revision: int = 0
    subtree: str = ""
    rollout: int = 0
    earlier_keys: Mapping[str, int] = field(default_factory=dict)
    """The revisions that held keys have in it, instead of those in the store; 0 for a key that it lacks."""


@dataclass(frozen=True, slots=True)
class _Record:
    """The fields that matter in the earlier records, by the folder of their keys."""

    # good/
    version: _Version = _Version()
    rollout: int = 0
    before: _Version = _Version()
    older: tuple[_Version, ...] = ()
    # held/
    parts: Holds = ()
    going_along: Holds = ()
    # state/
    targets: Mapping[str, _Version] = field(default_factory=dict)
    blamed: Holds = ()
    # exposed/
    template: str = ""


def is_due(group: Group, resource: str) -> bool:
    """Whether the resource has rollout records of an earlier release that must still be converted to a log.

    Once the group has upgraded, an existing log is replaced only if an old agent has saved a newer last good
    state.
    """
    state, paths = group.resources[resource], group.paths
    if not state.log.revision:  # Keys of the v2 API get no log.
        is_v2 = any(status.is_v2 for status in state.statuses.values())
        return bool(state.earlier_records or state.progress.number) and not is_v2
    keys = [*state.earlier_records, paths.progress(resource)]
    if group.protocol >= PROTOCOL:
        good = (key for key in keys if key.startswith(paths.folder("good")))
        keys = [key for key in good if not _is_of_templates(_subtree_id(key))]
    return max(map(group.revision_of, keys), default=0) > group.revision_of(paths.log(resource))


def decide_during_upgrade(decision: Decision) -> bool:
    """Answer the hosts in place of the normal rollout rules while the group upgrades from an earlier release.

    Returns True if it has made the decision, and False if the normal rules should run.
    """
    awaits_upgrade, is_migrating = decision.group.awaits_upgrade, is_due(decision.group, decision.resource)
    is_left_over = is_migrating and not awaits_upgrade and decision.progress.is_open
    if is_left_over and abandonment.is_abandoned(decision):
        abandonment.end(decision)  # No host will ever have it migrated.
        decision.put_progress()
    elif awaits_upgrade or is_migrating or _number_earlier_rollout(decision):
        grants.answer_during_upgrade(decision)
        decision.put_log()
        guidance.guide_members(decision)
    else:
        return False
    return True


def _number_earlier_rollout(decision: Decision) -> bool:
    """Link a rollout that an earlier release has left open to the values under test in the converted log.

    The records of its hosts and failures get the same link. Returns whether there was such a rollout.
    """
    progress, log = decision.progress, decision.log
    if not progress.is_open or progress.bundle or progress.is_undone or not log.candidate:
        return False
    for member, exposure in decision.stored.exposures.items():
        decision.put_exposure(member, replace(exposure, bundle=log.candidate))
    blamed = [change for part in progress.blamed for change in part.changes]
    revisions = tuple(write.revision for write in blamed or log.carried)
    for host, failure in decision.stored.failures.items():
        named = replace(failure, writes=revisions, template=shaping_name(failure.template))
        decision.put(decision.paths.failure(decision.resource, host), replace(named, bundle=log.candidate))
    decision.progress = replace(progress, bundle=log.candidate)
    decision.put_progress()
    return True


class Migration:
    """One reading of a resource's earlier records. Every method raises EtcdError."""

    def __init__(self, client: Client, values: ValueStore, group: Group, resource: str, readers: Readers):
        self._client, self._values, self._paths, self._resource = client, values, group.paths, resource
        self._state = state = group.resources[resource]
        self._is_repeated = group.protocol >= PROTOCOL
        self._open = state.progress if state.progress.is_open else Progress()
        self._held: list[HeldPart] = []
        self._good: dict[str, list[_Version]] = {}
        """For each root, its last good version after the earlier ones."""
        for key in sorted(state.earlier_records, key=group.revision_of):
            record, name = load(_Record, state.earlier_records[key]), _subtree_id(key)
            self._held += (*record.parts, *record.going_along)
            found = (*reversed(record.older), record.before, replace(record.version, rollout=record.rollout))
            if record.version.name:
                self._good[root_of(name)] = [
                    replace(it, subtree=it.subtree or name) for it in found if it.name
                ]
        self._last = {root: own[-1] for root, own in self._good.items() if not _is_of_templates(root)}
        of_absent_hosts = {
            root: tuple(pattern for pattern in subtree_of(version.subtree).urgent if pattern[0] == "/")
            for root, version in self._last.items()
        }
        self.readers = replace(readers, patterns={**of_absent_hosts, **readers.patterns})

    def log_and_bases(self, stored: GroupLog) -> tuple[GroupLog, dict[str, Base]]:
        """Convert the rollout records of an earlier release to a log of writes that replaces ``stored``.

        Returns the log, and for each subtree the keys as they were before the logged writes.
        """
        base, writes = self._completed_rollouts(first=stored.number + 1)
        stable = max([stored.number, *(write.stable for write in writes)]) + 1
        log = GroupLog(
            number=stable,  # It is stored with the next number, which is that of the candidate.
            revision=max((version.revision for version in self._last.values()), default=0),
            stable=stable if self._last else 0,
            candidate=stable + 1 if self._open.number and not self._open.is_undone else 0,
            writes=tuple(writes),
            patterns=stored.patterns,
            withdrawn=stable + 1,
        )
        if log.stable:  # Otherwise the first rollout has not ended, and carries all keys.
            log = self._with_pending_writes(log, log.staged(base))
        if self._is_repeated:
            log = _with_holds_of(stored, log, log.staged(base))
        patterns = self.readers.patterns
        return log, {root: Base(patterns[root], keys) for root, keys in by_root(base, self._last).items()}

    def _completed_rollouts(self, first: int) -> tuple[dict[str, int], list[Write]]:
        """Rebuild the writes of an earlier release's completed rollouts, so that those can still be undone.

        Returns the key revisions of the oldest saved state, and the writes since then. The rollouts' sets of
        values are numbered from ``first``.
        """
        base: dict[str, int] = {}
        changed = defaultdict[int, dict[str, int]](dict)
        deployed = defaultdict[int, set[str]](set)
        for root, versions in self._good.items():
            if _is_of_templates(root):
                for old, new in pairwise(versions):
                    deployed[new.rollout] |= {shaping_name(new.name)} - {shaping_name(old.name)}
                continue
            found = list(map(self._keys_of, versions))
            base |= found[0]
            for version, (before, after) in zip(versions[1:], pairwise(found), strict=True):
                changed[version.rollout] |= _changes(before, after)
        rollouts = {rollout.number: rollout for rollout in self._state.rollouts()}
        writes: list[Write] = []
        for bundle, number in enumerate(sorted({*changed, *deployed}), first):
            rollout, before = rollouts.get(number, Progress()), GroupLog(writes=tuple(writes)).staged(base)
            own = self._writes(changed[number], deployed[number], before, rollout.changes, rollout.revision)
            writes += (replace(write, bundle=bundle, stable=bundle, rollout=number) for write in own)
        return base, writes

    def _with_pending_writes(self, log: GroupLog, stable: Revisions) -> GroupLog:
        """Return ``log`` with the held writes and the open rollout's writes from an earlier release's
        records. ``stable`` has the revision of each key in the last good state.
        """
        rollout = self._open
        record = self._read(self._paths.progress(self._resource)) if rollout.number else _Record()
        targets = [replace(version, subtree=name) for name, version in record.targets.items()]
        wanted = dict(stable)
        for version in (each for each in targets if root_of(each.subtree) in self._last):
            wanted = with_roots_of(wanted, self._keys_of(version), [root_of(version.subtree)])
        holds = [*self._held, *without_keys(record.blamed, keys_of(self._held))]
        changed = _changes(stable, wanted) | {key: at for part in holds for key, at in part.revisions.items()}
        told = [*rollout.changes, *(change for part in holds for change in part.changes)]
        templates = self._deployed_templates(targets)
        writes = self._writes(changed, templates, stable, told, rollout.revision)
        own = [write for write in writes if keys_of(self._held).isdisjoint(write.keys)]
        if rollout.is_undone:
            stop = HeldPart(SINGLE_PART, cause=rollout.cause or rollout.reason, rollout=rollout.number)
            stop = replace(stop, revision=rollout.undo_revision)
            holds += (replace(stop, changes=(as_change(it),)) for it in own if it.keys and not record.blamed)
            if templates:
                holds.append(replace(stop, changes=(Change(0, (TEMPLATES,)),), templates=own[-1].templates))
        pending = (replace(write, bundle=log.candidate) if write in own else write for write in writes)
        revision = max([log.revision, *(version.revision for version in targets)])
        return replace(log, revision=revision, writes=(*log.writes, *pending), holds=tuple(holds))

    def _deployed_templates(self, targets: Iterable[_Version]) -> set[str]:
        """Return the text hashes and names of the new templates that an earlier release was still rolling
        out.
        """
        if not self._open.templates:
            return set()
        keys = (self._paths.exposure(self._resource, member) for member in self._state.exposures)
        names = [self._read(key).template for key in keys]
        names += (failure.template for failure in self._state.failures.values())
        names += (version.name for version in targets if _is_of_templates(version.subtree))
        good = {shaping_name(own[-1].name) for root, own in self._good.items() if _is_of_templates(root)}
        return {*self._open.templates, *map(shaping_name, names)} - {"", *good}

    def _writes(
        self,
        changed: Revisions,
        templates: Collection[str],
        before: Revisions,
        told: Iterable[Change],
        at: int,
    ) -> list[Write]:
        """Group the ``changed`` keys into writes, by the transactions that the old records list in ``told``.

        ``changed`` and ``before`` have the new and the old revisions. New ``templates`` become one more
        write. ``at`` is the revision to use where none is known.
        """
        last = {key: change for change in told for key in change.keys}
        trigger, writes = self.readers.trigger, dict[int, Write]()
        for key, revision in changed.items():
            about = last.get(key) or Change(revision or at)
            if trigger:  # All that has waited for a trigger is one write.
                about = replace(about, revision=changed.get(trigger) or at)
            write = writes.get(about.revision) or Write(about.revision, (), about.author, about.note)
            writes[about.revision] = replace(
                write,
                keys=write.keys if key == trigger else (*write.keys, key),
                values={**write.values, key: revision},
                before={**write.before, key: before[key]} if key in before else write.before,
            )
        deployments = [Write(at, templates=tuple(sorted(templates)))] if templates else []
        return [*(writes[revision] for revision in sorted(writes)), *deployments]

    def _read(self, key: str) -> _Record:
        stored = self._client.get(key)
        return load(_Record, stored.value if stored else b"")

    def _keys_of(self, version: _Version) -> dict[str, int]:
        """Return the revision of each non-urgent key in a state of a subtree that an earlier release
        recorded. If that state cannot be found, keys that have changed since get the placeholder ``_GONE``.
        """
        subtree, keys = subtree_of(version.subtree), dict[str, int]()
        for entries in self._sources(version):
            staged = {key: each for key, each in entries.items() if self.readers.stages(key, each, {})}
            keys = revisions_of(staged)
            # With a trigger, the name covers no other key.
            if newest_put(staged) <= version.revision and (
                subtree.trigger or subtree.version(entries).name == version.name
            ):
                return keys
        deleted = within(dict.fromkeys(self._open.keys, _GONE), [subtree.root])
        return deleted | {key: at if at <= version.revision else _GONE for key, at in keys.items()}

    def _sources(self, version: _Version) -> Iterator[Entries]:
        """Yield listings of a subtree in which to look for the recorded state ``version``.

        They come from the store's history, then from the backup copies, and last from the present keys.
        """
        root, held = root_of(version.subtree), version.earlier_keys

        def read(revision: int) -> Iterator[Entries]:
            if (stored := read_subtrees(self._client, [root], revision, keys_only=True)) is not None:
                earlier = within({key: Entry(b"", at) for key, at in held.items() if at}, [root])
                yield {key: each for key, each in stored.items() if key not in held} | earlier

        yield from read(version.revision)
        yield from sorted(self._values.copies(root), key=newest_put, reverse=True)
        yield from read(0)


def _with_holds_of(stored: GroupLog, log: GroupLog, staged: Revisions) -> GroupLog:
    """Return the newly converted ``log`` with the held writes of the earlier log ``stored`` carried over.

    A write is dropped if its keys have changed since. ``staged`` has the keys' revisions according to
    ``log``.
    """
    kept = [
        replace(write, bundle=0)
        for write in stored.pending
        if write not in stored.free
        and all(staged.get(key, 0) in (at, write.before.get(key, 0)) for key, at in write.values.items())
    ]
    keys = {key for write in kept for key in write.keys}
    holds = without_keys(stored.holds, keys_of(stored.holds) - keys - {TEMPLATES})
    others = (write for write in log.writes if write.stable or keys.isdisjoint(write.keys))
    return replace(log, writes=(*others, *kept), holds=(*without_keys(log.holds, keys), *holds))


def _changes(before: Revisions, after: Revisions) -> dict[str, int]:
    """Return the new revision of each key that differs; 0 for a deleted one."""
    return {key: after.get(key, 0) for key in differing_keys(before, after)}


def _subtree_id(key: str) -> str:
    return unquote(key.rpartition("/")[2])


def _is_of_templates(subtree_id: str) -> bool:
    return root_of(subtree_id).startswith("@")
