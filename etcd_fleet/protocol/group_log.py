"""The record in which a coordinator states what the hosts of a resource run (decision 55). Pure.

A *bundle* names a value for each staged key, by the revision of its put. The *stable* bundle is the base
with the stable writes of the log. The *candidate* has further writes, which the hosts are to test. Records
never contain a value; ``state/values.py`` finds those.
"""

from __future__ import annotations

import itertools
import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from typing import Any, TypeVar

from etcd_fleet.protocol.bundles import Keys, Log
from etcd_fleet.protocol.changes import Change
from etcd_fleet.protocol.codec import SparseRecord, dump, load
from etcd_fleet.protocol.entries import Entry, Revisions, tops_of
from etcd_fleet.protocol.holds import Holds, Patterns
from etcd_fleet.protocol.template_names import is_among

T = TypeVar("T")
MOST_BYTES = 700 << 10
"""The most bytes of a packed record, so that it fits into a request."""
_MOST_PLAIN_BYTES = 16 << 10
_MOST_UNPACKED_BYTES = 256 << 20


@dataclass(frozen=True, slots=True)
class Write(Change):
    """One transaction on staged keys, or one deployment of templates, which has no keys."""

    values: Revisions = field(default_factory=dict, hash=False)
    """The revision of each key's put; 0 for a deletion. Beside ``keys`` it can have a trigger."""
    before: Revisions = field(default_factory=dict, hash=False)
    """The same for the values that it has replaced. It lacks the keys that it has created."""
    restores: Revisions = field(default_factory=dict, hash=False, kw_only=True)
    """The keys that it gives their last good values again, each with the revision of that value."""
    urgent: tuple[str, ...] = ()
    """The urgent ones among its keys. They wait for the transaction, until they are written again."""
    leased: tuple[str, ...] = ()
    """The settings that it has put with a lease. They are urgent once it is stable."""
    templates: tuple[str, ...] = ()
    """For a deployment: the names of the templates."""
    bundle: int = 0
    """The number of the first candidate with it; 0 while it stays out."""
    stable: int = 0
    """The number of the first stable bundle with it; 0 while it is pending."""
    rollout: int = 0
    """The rollout that has made it stable; 0 if it has changed no file."""
    undone: int = 0
    """Its ``stable`` before an undo, which the hosts may still refuse."""
    retried: int = 0
    """The revision of the latest request to try it again."""

    def is_read_with(self, roots: Collection[str]) -> bool:
        """Whether this write changes a key in any of the subtrees ``roots``."""
        return any(top in roots for key in self.values for top in tops_of(key))


@dataclass(frozen=True, slots=True)
class Base(SparseRecord):
    """The staged keys of one subtree, before the writes in the log."""

    urgent: tuple[str, ...] = ()
    """The patterns that all readers of the subtree list as urgent. The log ignores those keys."""
    keys: Revisions = field(default_factory=dict)


@dataclass(frozen=True)
class GroupLog(SparseRecord):
    """The writes to one resource, and the bundles that follow from them. Only the coordinator writes it."""

    number: int = 0
    """It grows with each change of the record. A bundle has the number of the record that has cut it."""
    revision: int = 0
    """The log has the store's writes up to this revision."""
    stable: int = 0
    """The number of the stable bundle; 0 until the first rollout has completed."""
    candidate: int = 0
    """The number of the candidate; 0 if there is none."""
    writes: tuple[Write, ...] = ()
    """The pending writes, and the stable ones that an undo can still reach. The oldest come first."""
    holds: Holds = ()
    """The pending writes that wait or are stopped."""
    patterns: Patterns = ()
    """The patterns of the resource's parts."""
    based: int = 0
    """The number of the latest record that has changed a ``Base``."""
    withdrawn: int = 0
    """The number of the latest record that has taken a write out of a bundle, or has retried one."""
    held: int = 0
    """The number of the latest record that has changed the holds."""
    retried: int = 0
    """The revision of the latest request to retry the first candidate, which has no writes of its own."""
    replacements: int = 0
    """How often newer writes have made the hosts begin again; see ``rules/candidates.py``."""
    corrected: tuple[str, ...] = ()
    """The keys whose newer writes have done that since then."""
    error: str = ""
    """Why the coordinator cannot log further writes."""

    @cached_property
    def pending(self) -> tuple[Write, ...]:
        """The writes that are not yet part of the last good state."""
        return tuple(write for write in self.writes if not write.stable)

    @cached_property
    def carried(self) -> tuple[Write, ...]:
        """The pending writes that are under test: those that hosts are given to try."""
        return tuple(write for write in self.pending if write.bundle)

    @cached_property
    def log(self) -> Log:
        """The pending writes and the holds on their keys, as the ``Log`` that a host without a group uses
        too.
        """
        return Log(self.pending, tuple(part for part in self.holds if not part.templates))

    @cached_property
    def free(self) -> tuple[Write, ...]:
        """The pending writes that nothing holds back."""
        left_out, stopped = self.log.left_out, {name for part in self.holds for name in part.templates}
        return tuple(
            write
            for write in self.pending
            if left_out.isdisjoint(write.keys) and stopped.isdisjoint(write.templates)
        )

    @cached_property
    def whole_holds(self) -> Holds:
        """The holds for display, each extended by the writes that share keys with it and so are held too."""
        wholes = (part if part.templates else self.log.whole(part) for part in self.holds)
        return tuple(replace(part, changes=tuple(map(as_change, part.changes))) for part in wholes)

    @cached_property
    def transient(self) -> set[str]:
        """The keys that pending writes have changed and then changed back to their last good state."""
        last = {key: it.restores.get(key, at) for it in self.pending for key, at in it.values.items()}
        return {key for key, at in self.left_out_of(()).items() if at == last[key]}

    def keys(self, patterns: Patterns = ()) -> Keys:
        """Return the keys of the pending writes as a ``Keys`` object, for the rules in ``bundles.py``.

        The log has no values, so each key's revision stands in for its value.
        """
        after = {key: at for write in self.pending for key, at in write.values.items()}
        return Keys(
            stable={key: Entry(b"", 0) for key in after},
            stored={key: Entry(b"%d" % at, at) for key, at in after.items() if at},
            revision=self.revision,
            patterns=patterns or self.patterns,
            urgent={key for write in self.pending for key in write.urgent},
        )

    def staged(self, base: Revisions) -> dict[str, int]:
        """Return the revision of each non-urgent key after applying all logged writes, even pending ones, to
        ``base``.
        """
        values = dict(base)
        for write in self.writes:
            values |= write.values
            values |= dict.fromkeys((*write.urgent, *(write.leased if write.stable else ())), 0)
        return {key: revision for key, revision in values.items() if revision}

    def left_out_of(self, included: Iterable[Write]) -> dict[str, int]:
        """Return the keys that keep their old values if only the ``included`` pending writes are applied.

        Each maps to the revision of that old value, or to 0 if the key did not exist.
        """
        own, values = set(map(id, included)), dict[str, int]()
        for write in self.writes:
            if write.stable or id(write) in own:
                values = {key: at for key, at in values.items() if key not in write.values}
            else:
                values = {key: write.before.get(key, 0) for key in write.values} | values
        return values

    def revisions_before(self, wanted: Revisions) -> list[int]:
        """Return the store revisions just before logged writes replaced the ``wanted`` values.

        ``wanted`` maps keys to the revisions of their puts. A read at a returned revision can find such a
        value.
        """
        replacing = (
            each for each in self.writes if any(wanted.get(key) == at for key, at in each.before.items())
        )
        return [write.revision - 1 for write in replacing]

    def due_for(self, roots: Collection[str], template: str) -> int:
        """Return the number of the latest log version that may have changed the files of a host.

        The host reads the subtrees ``roots``, and has the templates named ``template``.
        """
        own = (each for each in self.writes if each.is_read_with(roots) or template in each.templates)
        return max([self.withdrawn, *(write.bundle for write in own)])

    def templates_for(self, known: Sequence[str], earlier: Sequence[str], included: Iterable[Write]) -> str:
        """Return the name of the templates that a host runs with the last good state plus the ``included``
        writes. ``known`` names all templates that the host has, the deployed ones first. ``earlier`` names
        those of its last good states, the latest first; they are used if no logged deployment applies.
        """
        own = set(map(id, included))
        left_out: list[str] = []
        for write in reversed(self.writes):
            if not write.stable and id(write) not in own:
                left_out += write.templates
            elif names := [name for name in known if name in write.templates]:
                return names[0]
        pairs = itertools.pairwise(earlier)
        kept = (name for name, before in pairs if not is_among(name, before, left_out))
        return next(kept, earlier[-1] if earlier else known[0])


def as_change(write: Change) -> Change:
    """Return a plain ``Change`` with only the revision, keys, author and note of ``write``, for reports."""
    return Change(write.revision, write.keys, write.author, write.note)


def pack(record: SparseRecord) -> bytes:
    """Serialize a record for the store as JSON, which is compressed if it is large."""
    text = dump(record).encode()
    return text if len(text) <= _MOST_PLAIN_BYTES else zlib.compress(text)


@lru_cache(maxsize=64)
def _unpacked(kind: Any, value: bytes) -> Any:
    with suppress(zlib.error):
        value = zlib.decompressobj().decompress(value, _MOST_UNPACKED_BYTES)
    return load(kind, value)


def unpack(kind: type[T], value: bytes) -> T:
    """Parse the output of ``pack`` as a record of the type ``kind``. Like ``load``, it never fails."""
    record: T = _unpacked(kind, value)  # type: ignore[arg-type]
    return record


def merged(bases: Mapping[str, Base]) -> dict[str, int]:
    """Merge the key listings of several subtrees into one mapping from key to revision."""
    return {key: revision for base in bases.values() for key, revision in base.keys.items()}
