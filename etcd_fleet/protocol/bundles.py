"""Which of the store's writes go into the next bundle (decision 55). Pure.

A *bundle* has a value for each key. The *stable* bundle is the one in use. The *log* lists the writes that
the stable bundle lacks, and the values that must stay out. The next bundle has all other writes of the log.
Writes that share a key go out together or not at all, so no bundle has half of a transaction.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from functools import cached_property

from etcd_fleet.protocol.changes import Change, HeldPart
from etcd_fleet.protocol.entries import Entries, keys_with_other_values, with_keys_from
from etcd_fleet.protocol.holds import Holds, Patterns, independent, keys_of, linked, without_keys
from etcd_fleet.protocol.parts import SINGLE_PART, keys_by_part, writes_of
from etcd_fleet.protocol.records import TEMPLATES


@dataclass(frozen=True)
class Keys:
    """A resource's keys and values as they are in use (`stable`) and as they are in the store (`stored`).

    In both, the pseudo-key `TEMPLATES` can stand for the resource's templates.
    """

    stable: Entries
    stored: Entries
    revision: int
    """The revision at which the store had those."""
    patterns: Patterns
    urgent: Set[str] = frozenset()
    """The urgent keys of either side."""
    is_one_write: bool = False
    """All new values belong together, because they have waited for a trigger."""

    @cached_property
    def pending(self) -> set[str]:
        """The keys whose values in the store differ from those in use, including added and deleted keys."""
        return set(keys_with_other_values(self.stable, self.stored))

    def is_staged(self, write: Change) -> bool:
        """Whether a write has any key that is not urgent. Its urgent keys then wait for it."""
        return not self.urgent >= set(write.keys)

    def name_of(self, keys: Collection[str]) -> str:
        """Return the name of the part, such as an upstream, that contains all of these keys; else
        `SINGLE_PART`.
        """
        names = list(keys_by_part((key for key in keys if key != TEMPLATES), self.patterns))
        return names[0] if len(names) == 1 else SINGLE_PART


@dataclass(frozen=True, slots=True)
class Log:
    """The writes to a resource that are in the store but not yet in use, and the holds that keep
    some back.
    """

    writes: tuple[Change, ...] = ()
    holds: Holds = ()
    """The `changes` of a stopped hold have only the keys that are suspected."""

    @property
    def keys(self) -> set[str]:
        """The keys of all pending writes."""
        return {key for write in self.writes for key in write.keys}

    @property
    def left_out(self) -> set[str]:
        """The keys that keep their old values in the next apply: held ones, and those tied to them by a
        transaction.
        """
        held = keys_of(self.holds)
        return held.union(*(write.keys for write in linked(self.writes, held)))

    @property
    def free(self) -> list[Change]:
        """The pending writes that may be applied next, because no hold keeps back any of their keys."""
        left_out = self.left_out
        return [write for write in self.writes if left_out.isdisjoint(write.keys)]

    def holding(self, holds: Iterable[HeldPart]) -> Log:
        """Return a copy of the log with these holds added, each of which keeps some writes from being
        applied.
        """
        return replace(self, holds=(*self.holds, *holds))

    def releasing(self, holds: Collection[HeldPart]) -> Log:
        """Return the log without these holds. Their writes go out, unless another hold keeps them."""
        return replace(self, holds=tuple(part for part in self.holds if part not in holds))

    def whole(self, part: HeldPart) -> HeldPart:
        """Return the hold ``part``, extended by all writes that share keys with it and so are held too."""
        changes = tuple(linked(self.writes, part.keys)) or part.changes
        later = {key for each in changes if part.is_stopped for key in each.keys}
        later = later.difference(part.keys, *(it.keys for it in changes if it.revision <= part.revision))
        return replace(part, changes=changes, later=tuple(sorted(later)))


def take_writes(log: Log, keys: Keys, rewritten: Set[str], resealed: Set[str]) -> Log:
    """Return the log with the store's new writes, and without the applied or overwritten ones. Since it was
    last updated, the keys `rewritten` have got other values, which ends their stops. The keys `resealed` have
    got their held secrets again, so the rest of those transactions stays out with them.
    """
    holds = without_keys(log.holds, rewritten | (keys_of(log.holds) - keys.pending))
    changed = keys.pending - (log.keys - rewritten - resealed)
    new = [write for write in writes_to(changed, keys) if not resealed >= set(write.keys)]
    alone = {key for write in new if not keys.is_staged(write) for key in write.keys}
    staged = [key for write in new for key in write.keys if key not in alone]
    earlier = [_without(write, alone) for write in log.writes]  # An urgent write waits for no transaction.
    last = {key: write for write in (*earlier, *new) for key in write.keys if key in keys.pending}
    writes = tuple(write for write in (*earlier, *new) if any(last.get(key) is write for key in write.keys))
    return Log(writes, holds_after(log.holds, holds, staged, keys.patterns))


def holds_after(before: Holds, holds: Holds, written: Collection[str], patterns: Patterns) -> Holds:
    """Return those ``holds`` that stay in force after a non-urgent write to the keys ``written``.

    Waiting writes to the same parts are released for another test. ``before`` has the holds as they were
    before the written keys were removed from them, and ``patterns`` assigns keys to parts.
    """
    parts = keys_by_part(written, patterns).keys()

    def is_due(part: HeldPart) -> bool:
        if part.keys == [TEMPLATES]:  # They get another attempt when the keys beside them are corrected.
            return part.is_among_others and all(
                each is part or each.revision != part.revision for each in holds
            )
        is_rewritten = part not in before  # It has lost a key.
        is_awaited = TEMPLATES in written or not parts.isdisjoint(keys_by_part(part.keys, patterns))
        return not part.is_stopped and (is_rewritten or (is_awaited and not part.is_urgent))

    return tuple(part for part in holds if not is_due(part))


def wanted_with_write(
    store: Entries, stable: Entries, whole_holds: Holds, written: Collection[str], patterns: Patterns
) -> Entries:
    """Return the keys and values that a host would try after a write to the keys ``written``, for a preview.

    They are those of ``store``, which has the write already, but keys that stay held get their values from
    ``stable``. ``whole_holds`` lists the held writes as status reports do.
    """
    writes = [change for part in whole_holds for change in part.changes]
    before: Holds = ()
    for part in whole_holds:
        suspected = keys_by_part(part.keys, patterns).get(part.name) if part.is_stopped else None
        before += without_keys([part], set(part.keys).difference(suspected or part.keys))
    holds = holds_after(before, without_keys(before, written), written, patterns)
    left_out = Log((*writes, Change(keys=tuple(written))), holds).left_out
    return dict(sorted(with_keys_from(store, stable, left_out).items())) if left_out else store


def writes_to(changed: Set[str], keys: Keys) -> list[Change]:
    """Group the ``changed`` keys into the writes that gave them their values in the store, by revision.

    A deletion leaves no revision, so deleting a non-urgent key joins all non-urgent writes into one.
    """
    puts = writes_of(keys.stored, sorted(changed))
    gone = changed - keys.stored.keys()
    joint = gone - keys.urgent
    if joint or keys.is_one_write:  # A deletion leaves no revision, so it may belong to any staged write.
        joint = joint.union(*(write.keys for write in puts if keys.is_staged(write))) - {TEMPLATES}
    writes = [_without(write, joint) for write in puts]
    writes += [Change(keys.revision, tuple(sorted(each))) for each in (joint, gone - joint)]
    return [write for write in writes if write.keys]


def _without(write: Change, keys: Collection[str]) -> Change:
    return replace(write, keys=tuple(key for key in write.keys if key not in keys))


def retry(log: Log, requests: Mapping[str, int]) -> Log:
    """Return the log with those stopped writes released for which a person has requested a retry.

    `requests` maps a key of each such write to the revision of the request, which must be later than the
    stop. Templates have no key in the store, so any such request releases stopped templates too.
    """
    requests = {**requests, TEMPLATES: max(requests.values(), default=0)}
    stopped = (part for part in log.holds if part.is_stopped)
    return log.releasing(
        [
            part
            for part in stopped
            if any(requests.get(key, 0) > part.revision for key in log.whole(part).keys)
        ]
    )


def suspects(writes: Sequence[Change], keys: Keys, failing: Collection[str], spared: Set[str]) -> set[str]:
    """Return the keys of `writes` that may have broken the service, apart from those in `spared`.

    Urgent keys are suspected only if nothing else has changed. If `failing` names parts that have changed,
    only the keys of those parts and the templates are suspected.
    """
    changed = {key for write in writes for key in write.keys if key in keys.pending} - spared
    changed = (changed - keys.urgent) or changed
    by_part = keys_by_part(changed - {TEMPLATES}, keys.patterns)
    named = {key for name in failing for key in by_part.get(name, ())}
    return named | (changed & {TEMPLATES}) if named else changed


def stops_of(log: Log, keys: Keys, suspected: Set[str], common: HeldPart) -> Iterator[HeldPart]:
    """Yield a record of a stop for each logged write that last changed one of the `suspected` keys.

    Each record is a copy of `common`, which has the cause, with the details of one write filled in. So each
    write can be corrected or retried alone.
    """
    last = {key: write for write in log.writes for key in write.keys if key in suspected}
    writes = dict.fromkeys(last.values())
    are_several = len(independent(linked(log.writes, suspected))) > 1
    for write in writes:
        own = tuple(key for key in write.keys if last.get(key) is write)
        yield replace(
            common,
            name=keys.name_of(own),
            changes=(replace(write, keys=own),),
            deleted=tuple(key for key in own if key not in keys.stored),
            revision=keys.revision,
            patterns=keys.patterns,
            is_among_others=common.is_among_others and are_several,
        )


def separable(writes: Sequence[Change], keys: Keys) -> Holds:
    """Group writes by part, such as an upstream, so that each group can be tested and held on its own.

    Each group also has the writes that share a key with it. Urgent writes get separate groups, so that a
    failover does not wait because of a person's mistake.
    """
    urgent = [write for write in writes if not keys.is_staged(write)]
    staged = [write for write in writes if keys.is_staged(write)]
    found = []
    for own, is_urgent in ((staged, False), (urgent, True)):
        written = {key for write in own for key in write.keys} - {TEMPLATES}
        for name, of_part in sorted(keys_by_part(written, keys.patterns).items()):
            changes = tuple(linked(own, of_part))
            found.append(
                HeldPart(
                    name, changes=changes, revision=keys.revision, patterns=keys.patterns, is_urgent=is_urgent
                )
            )
    return tuple(found)
