"""What a commit does to somebody else's change of an item of a list. Pure.

The key of an item is its position, so `apply` cannot spare such a change key by key once items move. This
compares three versions of a list: that of the last apply, that of the store, and that of the files.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from etcd_client.changeset import KeyChange
from etcd_client.types import KeyValue
from etcd_ctl.data.apply_record import Record

_POSITION = re.compile(rb"/(0|[1-9][0-9]{0,8})(?=[/\[]|\Z)|\[(0|[1-9][0-9]{0,8})\]")
_MOST_LOOKUPS = 200_000

_Item = dict[bytes, bytes]
"""The values of an item, by what follows the position in their keys."""


@dataclass(slots=True)
class Verdict:
    """The result of comparing the lists in the files with list items that others have changed in
    the store.
    """

    lost: dict[bytes, bytes] = field(default_factory=dict)
    """The keys whose changes could be lost or end up in another item, each with its list."""
    settled: set[bytes] = field(default_factory=set)
    """The keys of the items that the commit removes, or takes over as they are. None of them stays."""


def judge_lists(
    record: Record,
    lists: Collection[bytes],
    planned: Sequence[KeyChange],
    present: Mapping[bytes, KeyValue],
    wanted: Mapping[bytes, bytes],
) -> Verdict:
    """Find out whether applying the files would damage changes that others have made to list
    items in the store.

    Each item of a list is stored under a key that contains its position. So if the files move items, such a
    change can be overwritten, or end up in another item.

    ``record`` describes the last apply. ``lists`` has the key prefixes that are lists; only those in which
    ``planned`` changes a key are examined. ``present`` has the stored keys without a lease, and ``wanted``
    the keys and values of the files.
    """
    touched = {top for top, _, _ in _places((each.key for each in planned), lists if record.revision else ())}
    found = {top: _List(record, top, present) for top in touched}
    names = {name for name, _ in found}
    for top, position, key in _places(wanted, names):
        if top in found:
            found[top].add(found[top].new, position, key, wanted[key])
    for top, position, key in _places(present, names):
        if top in found:
            found[top].add(found[top].stored, position, key, present[key].value)
    verdict = Verdict()
    for top in sorted(found):  # An outer list comes first, and may settle the lists within it.
        found[top].judge(verdict)
    return verdict


def _places(
    keys: Iterable[bytes], lists: Collection[bytes]
) -> Iterator[tuple[tuple[bytes, bytes], int, bytes]]:
    """Find the keys that belong to items of a list, and yield (list, position of the item, key) for each.

    ``lists`` has the key prefixes that are lists. A key within nested lists is yielded once for each of them.
    The yielded list is a pair of its prefix and the format of its positions: "/%d", or "[%d]" for keys from a
    .properties file.
    """
    for key in keys if lists else ():
        for found in _POSITION.finditer(key):
            if (name := key[: found.start()]) in lists:
                yield (name, b"/%d" if found[1] else b"[%d]"), int(found[1] or found[2]), key


class _List:
    """Three versions of one list: as last applied, as in the store now (``stored``), and as in the files
    (``new``).

    Of the last applied version, only hashes are known.
    """

    def __init__(self, record: Record, top: tuple[bytes, bytes], present: Mapping[bytes, KeyValue]) -> None:
        self._record, (self._name, self._form), self._present = record, top, present
        self.stored: dict[int, _Item] = {}
        self.new: dict[int, _Item] = {}

    def add(self, items: dict[int, _Item], position: int, key: bytes, value: bytes) -> None:
        items.setdefault(position, {})[key.removeprefix(self._start(position))] = value

    def judge(self, verdict: Verdict) -> None:
        """Examine the items of this list that somebody else has changed in the store, and add the
        results to ``verdict``.

        An item that keeps its position is skipped. If the files contain the same change, or only remove the
        item, its keys go into ``verdict.settled``. Otherwise the change would be damaged, and goes into
        ``verdict.lost``.
        """
        for at in sorted({*self._old, *self.stored}):
            names = {*self._old.get(at, ()), *self.stored.get(at, ()), *self.new.get(at, ())}
            keys = sorted(self._start(at) + name for name in names)
            changed = [key for key in keys if key not in verdict.settled and self._is_changed_by_others(key)]
            if not changed or self._keeps_its_place(at):
                continue
            if self._is_taken_over(at) or self._is_removed(at):
                verdict.settled.update(keys)
            else:
                verdict.lost.setdefault(changed[0], self._name)

    def _start(self, position: int) -> bytes:
        return self._name + self._form % position

    @cached_property
    def _old(self) -> dict[int, set[bytes]]:
        """A map from each position in the list to the names of the fields that its item had at
        the last apply.

        The record of that apply has only the hashes of the store keys that it wrote. So this hashes each
        field name that now occurs in the store or in the files, and looks for that hash in the record.
        """
        known: defaultdict[int, set[bytes]] = defaultdict(set)
        for at, item in (*self.stored.items(), *self.new.items()):
            known[at].update(item)
        every = {b""}.union(*known.values())
        is_small = len(every) * len(known) <= _MOST_LOOKUPS
        found, positions = {}, sorted(known)
        while positions:
            at = positions.pop()
            tried = every if is_small or at not in known else known[at]
            if names := {name for name in tried if self._record.has_applied(self._start(at) + name)}:
                found[at] = names
                if at + 1 not in known:
                    positions.append(at + 1)
        return found

    def _is_changed_by_others(self, key: bytes) -> bool:
        return self._record.differs_by_others(key, self._present.get(key))

    def _was(self, at: int, item: _Item) -> bool:
        """Whether the list had exactly ``item`` at position ``at`` when the files were last applied."""
        return self._old.get(at, set()) == item.keys() and all(
            self._record.has_applied_value(self._start(at) + name, value) for name, value in item.items()
        )

    @cached_property
    def _edited(self) -> set[int]:
        """The positions at which the list in the files differs from the list at the last apply."""
        return {at for at in (*self._old, *self.new) if not self._was(at, self.new.get(at, {}))}

    def _keeps_its_place(self, at: int) -> bool:
        """Whether position ``at`` refers to the same list item at the last apply, in the store
        and in the files.

        If so, `apply` can leave somebody else's change of that item in the store. If that change has added or
        deleted the item, the files must also have the same set of positions as at the last apply, because the
        list could otherwise get a gap.
        """
        if at in self._edited:
            return self._edited == {at} and at in self._old and at in self.new
        is_added_or_deleted = (at in self._old) != (at in self.stored)
        return not is_added_or_deleted or self._old.keys() == self.new.keys()

    def _is_taken_over(self, at: int) -> bool:
        """Whether the files have adopted the change that somebody else made in the store to the list item at
        ``at``.

        Two things must hold. The store's item, unless it was deleted, appears at some position in the files.
        And the files would not write the item's old version back to any position.
        """
        returns = any(self._was(at, item) and self.stored.get(to) != item for to, item in self.new.items())
        return not returns and (at not in self.stored or self.stored[at] in self.new.values())

    def _is_removed(self, at: int) -> bool:
        """Whether the list in the files is the last applied list with the item at position ``at`` removed.

        Further items may be removed too, but none may be added, changed or reordered.
        """
        others = iter(sorted(self._old.keys() - {at}))
        items = (self.new[to] for to in sorted(self.new))
        return at in self._old and all(any(self._was(old, item) for old in others) for item in items)
