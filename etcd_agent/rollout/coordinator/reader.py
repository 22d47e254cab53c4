"""Reads the keys that the members of a resource follow, and logs the writes to the staged ones.

The coordinator has no watch on those keys, because each host can have a layer of its own. It lists them when
a member has seen a write, and finds the transactions in between from the store's history.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import groupby

from etcd_agent.render.sealed import Opener
from etcd_agent.rollout.coordinator.rules import writes
from etcd_agent.store.follower import with_remedy
from etcd_client import Client, PermissionDenied
from etcd_fleet.protocol.bundles import Keys, writes_to
from etcd_fleet.protocol.entries import Entries, Entry, Revisions, differing_keys, revisions_of, tops_of
from etcd_fleet.protocol.group_log import Base, GroupLog, Write, merged
from etcd_fleet.protocol.holds import keys_of
from etcd_fleet.protocol.records import HostStatus
from etcd_fleet.protocol.subtrees import by_root, is_urgent, subtree_of, within
from etcd_fleet.state.authors import find_writes
from etcd_fleet.state.urgent import is_expiry
from etcd_fleet.state.values import ValueStore, read_subtrees

logger = logging.getLogger(__name__)

MOST_STEPS = 8
"""So many transactions are read from the history at a time. Earlier ones show only as revisions of keys."""
_MOST_COPIES = 20
"""After so many copies of single writes, a subtree is copied as a whole."""
_MOST_UNREAD_ROOTS = 100
"""Hosts that come and go would otherwise leave the bases of their layers without end."""


@dataclass(frozen=True)
class Readers:
    """What the living members of a resource read, and which keys are staged for any of them."""

    patterns: Mapping[str, tuple[str, ...]]
    """For each root, the urgent patterns that all its readers have."""
    trigger: str = ""
    are_leases_urgent: bool = True

    @classmethod
    def of(cls, statuses: Collection[HostStatus], bases: Mapping[str, Base]) -> Readers:
        """Work out from the agents' ``statuses`` which subtrees the group reads, and which keys in them are
        urgent. The subtrees in ``bases`` are included too, so that writes for absent hosts are still logged.
        """
        patterns: dict[str, tuple[str, ...]] = {}
        subtrees = [subtree_of(name) for name in {name for each in statuses for name in each.subtrees}]
        for subtree in subtrees:
            common = patterns.get(subtree.root, subtree.urgent)
            patterns[subtree.root] = tuple(it for it in subtree.urgent if it in common and it[0] == "/")
        if len(bases.keys() - patterns.keys()) <= _MOST_UNREAD_ROOTS + len(patterns):
            patterns = {root: base.urgent for root, base in bases.items()} | patterns
        trigger = max((subtree.trigger for subtree in subtrees), default="")
        return cls(patterns, trigger, not trigger and all(each.policy.auto_urgent for each in statuses))

    def lists(self, key: str) -> bool:
        """Whether all hosts that read ``key`` list it as urgent. This is also true if no host reads it."""
        return all(is_urgent(key, self.patterns[top]) for top in tops_of(key) if top in self.patterns)

    def stages(self, key: str, entry: Entry | None, known: Revisions) -> bool:
        """Whether a write of ``entry`` to ``key`` needs a rollout, because it is not urgent. None is a
        deletion. A deletion, or a put that is urgent by its lease, needs one only if the key is among the
        logged keys ``known``.
        """
        is_setting = entry is not None and not (entry.leased and self.are_leases_urgent)
        return (is_setting or key in known) and not self.lists(key)

    def changed(self, known: Revisions, listing: Entries) -> list[str]:
        """Return the non-urgent keys whose revisions in the store's ``listing`` differ from the logged ones,
        ``known``.
        """
        others = differing_keys(known, revisions_of(listing))
        return [key for key in others if self.stages(key, listing.get(key), known)]


class KeyReader:
    """One reading of a resource's keys. ``log`` and ``bases`` have the result. Methods raise EtcdError."""

    def __init__(
        self,
        client: Client,
        values: ValueStore,
        opener: Opener,
        readers: Readers,
        log: GroupLog,
        bases: Mapping[str, Base],
        seen: dict[str, Entry],
        most_steps: int,
    ) -> None:
        """Prepare to add the store's new writes to ``log``, tracing at most ``most_steps`` through the
        history. ``seen`` caches the values of the pending writes, and is updated in place.
        """
        self.log, self.bases = log, {root: bases[root] for root in bases.keys() & readers.patterns.keys()}
        self._client, self._values, self._readers, self._seen = client, values, readers, seen
        self._opener, self._most_steps = opener, most_steps
        self.uncompared: set[str] = set()
        """The stopped keys whose new values stay stopped only because this host cannot open them."""

    @cached_property
    def _roots(self) -> list[str]:
        return sorted(self._readers.patterns)

    def _listing(self, revision: int) -> Entries | None:
        return read_subtrees(self._client, self._roots, revision, keys_only=True)

    def read(self, revision: int) -> None:
        """Add the store's new writes up to ``revision`` to the log.

        If the resource has a trigger key, writes after the latest put of that key are not added yet.
        """
        if (listing := self._listing(revision)) is None:
            return  # A compaction has come in between. The hosts ask again.
        self._cover(listing, revision)
        known, trigger = self._known, listing.get(self._readers.trigger)
        if self._readers.trigger and (
            trigger is None or known.get(self._readers.trigger) == trigger.mod_revision
        ):
            return
        if trigger is not None:
            for at in self._trigger_puts(trigger.mod_revision):
                then = self._listing(at) or listing
                self._take(at, self._readers.changed(self._known, then), {}, then)
        else:
            for at, keys, before, after in self._transactions(known, listing, revision):
                self._take(at, keys, before, after)
            tied = ((key, write.values[key]) for write in self.log.writes for key in write.urgent)
            present = revisions_of(listing)
            newest = {key: present.get(key, 0) == at for key, at in tied}
            self.log = writes.without_urgent_keys(self.log, {key for key in newest if not newest[key]})
        pending = {key for write in self.log.pending for key in write.values}
        for key in self._seen.keys() - pending:
            del self._seen[key]

    def compare_with_undone_state(self) -> None:
        """Note anew which writes put the last good values back, because an undo has changed those values.

        ``undo --keys`` writes right after its request, so its write is often logged before the undo begins.
        """
        undone = {key for write in self.log.pending if write.undone for key in write.keys}

        def compared(write: Write) -> Write:
            puts = {key: at for key, at in write.values.items() if at and key in undone}
            if write.stable or write.undone or not puts:
                return write
            new = self._values.find(puts, self._roots)
            return replace(write, restores={**write.restores, **self._restored(new)})

        self.log = replace(self.log, writes=tuple(map(compared, self.log.writes)))

    def _trigger_puts(self, newest: int) -> list[int]:
        """Return the revisions of the trigger key's puts that are not logged yet, in order and ending with
        ``newest``.
        """
        key, puts = self._readers.trigger, [newest]
        while len(puts) < self._most_steps and puts[0] - 1 > self.log.revision:
            earlier = (self._listing(puts[0] - 1) or {}).get(key)
            if earlier is None or earlier.mod_revision <= self.log.revision:
                break
            if self._listing(earlier.mod_revision) is None:
                break
            puts.insert(0, earlier.mod_revision)
        return puts

    @property
    def _known(self) -> dict[str, int]:
        return within(self.log.staged(merged(self.bases)), self._roots)

    def _cover(self, listing: Entries, revision: int) -> None:
        """Record the starting keys of each subtree that is new, or whose patterns of urgent keys have
        changed. Keys in ``listing`` that now need rollouts join the last good state as they are. Keys that
        have become urgent are removed from the log.
        """
        readers, before = self._readers, Readers({root: base.urgent for root, base in self.bases.items()})
        roots = [root for root in self._roots if before.patterns.get(root) != readers.patterns[root]]
        if not roots:
            return
        keys = {key: at for key, at in merged(self.bases).items() if not readers.lists(key)}
        for key, entry in within(listing, roots).items():
            if before.lists(key) and readers.stages(key, entry, {}):
                keys[key] = entry.mod_revision
        for root, own in by_root(keys, roots).items():
            self.bases[root] = Base(readers.patterns[root], own)
        staged = (key for write in self.log.writes for key in write.values if key not in write.urgent)
        self.log = writes.without_urgent_keys(self.log, set(filter(readers.lists, staged)))
        self.log = replace(self.log, revision=self.log.revision or revision)

    def _transactions(
        self, known: Revisions, listing: Entries, revision: int
    ) -> Iterator[tuple[int, Sequence[str], Entries, Entries]]:
        """Yield the transactions that led from the logged key revisions ``known`` to the store's ``listing``.

        Each is a tuple of its revision, its keys, and the listings before and after it. The listing before is
        empty if the transaction was not traced through the history.
        """
        steps: list[tuple[int, Sequence[str], Entries, Entries]] = []
        while (changed := self._readers.changed(known, listing)) and len(steps) < self._most_steps:
            deleted = [(key, revision) for key in changed if key not in listing]
            dates = [write.revision for write in find_writes(self._client, deleted).values()]
            at = max([*dates, *(listing[key].mod_revision for key in changed if key in listing)], default=0)
            before = self._listing(at - 1) if len(dates) == len(deleted) and at > self.log.revision else None
            if before is None:
                break
            if at < revision and not before.keys() <= listing.keys():  # Some deletions may have come later.
                listing = self._listing(at) or listing
            puts = [key for key, entry in listing.items() if entry.mod_revision == at]
            steps.append((at, [*puts, *(before.keys() - listing.keys())], before, listing))
            listing, revision = before, at - 1
        for write in writes_to(set(changed), Keys({}, listing, revision, ())):
            yield write.revision, write.keys, {}, listing
        yield from reversed(steps)

    def _take(self, revision: int, keys: Sequence[str], before: Entries, after: Entries) -> None:
        """Add the transaction that changed ``keys`` at ``revision`` to the log, if it needs a rollout.

        ``before`` and ``after`` are the store's keys around it. ``before`` is empty if it is unknown.
        """
        known, trigger = self._known, self._readers.trigger
        staged = [key for key in keys if self._readers.stages(key, after.get(key), known)]
        if is_expiry(keys, before, after):
            keys = staged  # It is no transaction of an author, so its urgent keys wait for nothing.
        puts = {key: after[key].mod_revision for key in staged if key in after}
        new = self._values.find(puts, (), at=[revision])
        same, resealed, restores = self._compared(new, known)
        leased = [key for key in puts if after[key].leased and self._readers.are_leases_urgent]
        self.log = writes.with_same_values(self.log, {key: puts[key] for key in same | resealed}, leased)
        self.log = replace(self.log, revision=max(revision, self.log.revision))
        self._seen |= new
        if (same | resealed).issuperset(staged):
            return
        changed, earlier = sorted(set(keys) - same), revisions_of(before) | known
        about = find_writes(self._client, [(changed[0], revision)]).get((changed[0], revision))
        write = Write(
            revision,
            tuple(key for key in changed if key != trigger),
            *((about.author, about.note) if about else ()),
        )
        write = replace(
            write,
            values={key: after[key].mod_revision if key in after else 0 for key in changed},
            before={key: earlier[key] for key in changed if key in earlier},
            restores=restores,
            urgent=tuple(sorted(set(changed).difference(staged))),
            leased=tuple(leased),
        )
        self.log = writes.with_write(self.log, write, resealed)

    def _restored(self, new: Entries) -> dict[str, int]:
        """Return the keys with pending writes that ``new`` gives their last good values, each with the
        revision of that value.
        """
        good = {key: at for key, at in self.log.left_out_of(()).items() if at and key in new}
        old = self._values.find(good, self._roots, at=self.log.revisions_before(good))
        return {
            key: good[key]
            for key, each in old.items()
            if each.value == new[key].value and not new[key].leased
        }

    def _compared(self, new: Entries, known: Revisions) -> tuple[set[str], set[str], dict[str, int]]:
        """Compare ``new`` with the values at the revisions ``known``. Return the keys that are unchanged,
        the stopped keys that are only sealed again, and the result of ``_restored`` for the changed ones.

        A stop does not end if the old value cannot be found, or the new one cannot be opened.
        """
        wanted = {key: known[key] for key in new.keys() & known.keys() - {self._readers.trigger}}
        old = {key: each for key, each in self._seen.items() if wanted.get(key) == each.mod_revision}
        missing = {key: at for key, at in wanted.items() if key not in old}
        old |= self._values.find(missing, self._roots, at={new[key].mod_revision - 1 for key in missing})
        stopped = keys_of(part for part in self.log.holds if part.is_stopped) & wanted.keys()
        same = {key for key in old if old[key].value == new[key].value}
        same -= {key for key in same - stopped if old[key].leased != new[key].leased}
        same |= stopped - old.keys()
        restores = self._restored({key: new[key] for key in new.keys() - same})
        rewritten = stopped.difference(same, restores)
        resealed = {key for key in rewritten if not self._opener.differs(key, old[key], new[key])}
        self.uncompared |= {key for key in resealed if not self._opener.can_open(key, new[key])}
        return same, resealed, restores


class Copier:
    """Keeps a copy of each value that a resource's records name. Its method raises EtcdError."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._counts: dict[str, int] = {}
        self._denied: set[str] = set()

    def copy(
        self,
        values: ValueStore,
        before: GroupLog,
        log: GroupLog,
        bases: Mapping[str, Base],
        roots: Collection[str],
    ) -> None:
        """Back up the values that ``log`` refers to and the earlier log ``before`` does not, against a
        compaction. The subtrees in ``roots``, and those with too many backups, get one full backup that
        replaces the others.
        """
        old, named = _named(before), _named(log)
        new = by_root(dict.fromkeys(key for key, _ in named - old), bases)
        for root in (root for root in bases if new[root] or root in roots):
            if (folder := values.folder(root)) in self._denied:
                continue
            count = self._counts.get(folder, 0) + 1
            is_whole = root in roots or count > _MOST_COPIES
            wanted = [*bases[root].keys.items(), *sorted(named)] if is_whole else named - old
            try:
                present = read_subtrees(self._client, [root], 0) if is_whole else None
                values.save(root, str(log.number), self._read(values, root, wanted, present or {}, log))
                if is_whole:
                    values.delete_others(root, str(log.number))
            except PermissionDenied as error:
                self._denied.add(folder)
                logger.warning("rollout: the last good keys end with a compaction: %s", with_remedy(error))
            self._counts[folder] = 0 if is_whole else count

    @staticmethod
    def _read(
        values: ValueStore, root: str, wanted: Collection[tuple[str, int]], present: Entries, log: GroupLog
    ) -> list[Entries]:
        """Fetch the values of the ``wanted`` pairs of key and revision below ``root``, using ``present`` as a
        cache. Returns several mappings if a key is wanted at several revisions, since each mapping has one
        value per key.
        """
        tables: list[dict[str, int]] = []
        for key, revision in (pair for pair in dict.fromkeys(wanted) if root in tops_of(pair[0])):
            with suppress(StopIteration):
                next(table for table in tables if key not in table)[key] = revision
                continue
            tables.append({key: revision})
        found: list[Entries] = []
        for table in tables:
            known = {key: each for key, each in present.items() if table.get(key) == each.mod_revision}
            missing = {key: revision for key, revision in table.items() if key not in known}
            found.append(known | values.find(missing, [root], at=log.revisions_before(missing)))
        return found


def _named(log: GroupLog) -> set[tuple[str, int]]:
    """Return the key and revision of each old or new value in the log that a host may have to run.

    A value is left out if a later write replaces it, and both writes are rolled out and undone together.
    """
    named: set[tuple[str, int]] = set()
    for _, together in groupby(log.writes, lambda write: (write.bundle, write.stable, write.undone)):
        before, after = dict[str, int](), dict[str, int]()
        for write in together:
            before = {key: write.before.get(key, 0) for key in write.values} | before
            after |= write.values
        named.update(before.items(), after.items())
    return {(key, at) for key, at in named if at}
