"""The life of a held write, in a group and on a host without a group. Pure.

Hosts run the store's keys as if the held writes had been reverted (``wanted``). A key stays held until it
gets another value (``corrected_keys``). The next write to a part takes the part's waiting and rolled-back
writes along (``after_writes``); if that fails, the new write is tried alone (``after_failure``), and once
a write has passed alone, they stay behind (``after_success``).
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace

from etcd_fleet.protocol.codes import Along, State
from etcd_fleet.protocol.entries import Entries, Entry, Revisions, differing_keys, with_keys_from
from etcd_fleet.protocol.parts import part_of
from etcd_fleet.protocol.records import HeldPart, PartPattern

Holds = tuple[HeldPart, ...]
Patterns = tuple[PartPattern, ...]

NEWEST = sys.maxsize
"""The revision of a write that is newer than all holds, such as a deletion without a date."""
_MOST_OVERWRITTEN = 1000


def wanted(store: Entries, good: Entries, holds: Iterable[HeldPart]) -> Entries:
    """Return the keys that a host should run: the store's, with the held keys as ``good`` has them."""
    keys = keys_of(part for part in holds if part.along != Along.NOW)
    return dict(sorted(with_keys_from(store, good, keys).items())) if keys else store


def wanted_with_write(
    store: Entries, good: Entries, holds: Holds, written: Collection[str], patterns: Patterns
) -> Entries:
    """Return the keys that a host would try after a write. ``store`` has the write already."""
    write = dict.fromkeys(written, NEWEST)
    return wanted(store, good, after_writes(holds, write, write, patterns))


def keys_of(holds: Iterable[HeldPart]) -> set[str]:
    """Return all keys of the holds."""
    return {key for part in holds for change in part.changes for key in change.keys}


def has_stopped_write(saved: Revisions, present: Revisions, holds: Iterable[HeldPart]) -> bool:
    """Whether going from the ``present`` keys to ``saved`` keys would bring a stopped write back."""
    writes = (write for part in holds if part.has_verdict and saved for write in part.revisions.items())
    # A later put of a key that is still held has the same value.
    return any(
        saved.get(key, 0) >= at > present.get(key, 0) if at else key in present.keys() - saved.keys()
        for key, at in writes
    )


def without_keys(holds: Iterable[HeldPart], keys: Collection[str]) -> Holds:
    """Return the holds without these keys. A hold ends with its last key."""
    remaining = []
    for part in holds:
        changes = (replace(each, keys=_except(each.keys, keys)) for each in part.changes)
        if kept := tuple(each for each in changes if each.keys):
            remaining.append(replace(part, changes=kept, deleted=_except(part.deleted, keys)))
    return tuple(remaining)


def _except(keys: Sequence[str], removed: Collection[str]) -> tuple[str, ...]:
    return tuple(key for key in keys if key not in removed)


def newest_by_part(writes: Revisions, patterns: Patterns) -> dict[str, int]:
    """Return the revision of the newest write to each part."""
    return {part_of(key, patterns): writes[key] for key in sorted(writes, key=writes.__getitem__)}


def after_writes(
    holds: Holds, pending: Revisions, corrected: Revisions, patterns: Patterns, *, is_edited: bool = False
) -> Holds:
    """Free the corrected keys, and let the holds of each part go along with a newer write to the part.

    ``pending``: the staged keys that differ from the last good state. An urgent write takes nothing along, so
    it has the revision 0 in ``corrected``. ``is_edited``: new templates count as a write to each part.
    """
    held = keys_of(holds)
    newest = newest_by_part(
        {key: at for key, at in pending.items() if key not in held} | {**corrected}, patterns
    )
    written = [part for part in holds if is_edited or newest.get(part.name, 0) > part.revision]
    return without_keys(_moved(holds, [part for part in written if part.may_go_along], Along.NOW), corrected)


def _moved(holds: Holds, chosen: Sequence[HeldPart], along: Along, revision: int = 0) -> Holds:
    """Change when the chosen holds go along, and with them the holds of their transactions in other parts."""
    keys = keys_of(chosen)
    return tuple(
        part
        if keys.isdisjoint(part.keys)
        else replace(part, along=along, revision=max(part.revision, revision))
        for part in holds
    )


def going_along(holds: Holds) -> list[HeldPart]:
    """Return the rolled-back holds whose writes hosts are trying once more."""
    return [part for part in holds if part.along == Along.NOW and part.has_verdict]


def named_writes(writes: Iterable[HeldPart], names: Collection[str], holds: Holds) -> list[HeldPart]:
    """Return the writes to the parts of these names, with all that a write to such a part has taken along."""
    along = keys_of(part for part in going_along(holds) if part.name in names)
    return [part for part in writes if part.name in names or not along.isdisjoint(part.keys)]


def failed_along(holds: Holds, blamed: Holds) -> list[HeldPart]:
    """Return the rolled-back holds that have gone along, unless the evidence is against other writes."""
    keys = keys_of(blamed)
    return [part for part in going_along(holds) if not blamed or not keys.isdisjoint(part.keys)]


def after_failure(holds: Holds, blamed: Holds, revision: int) -> Holds:
    """Hold the blamed writes of a failed version; but if rolled-back writes have gone along, only those.

    ``revision``: that of the failed version. ``blamed`` is empty if no write can be blamed.
    """
    along = [] if any(part.is_final for part in blamed) else failed_along(holds, blamed)
    if not along:
        return _with_blamed(after_failure_alone(holds, blamed), blamed)
    new = without_keys(blamed, keys_of(along))
    in_doubt = tuple(part for part in new if part.lacks_verdict)
    is_tried_alone = not blamed or len(in_doubt) < len(new)
    state = Along.AFTER_NEXT_FAILURE if is_tried_alone else Along.WITH_NEXT_WRITE
    return _with_blamed(_moved(holds, along, state, revision), in_doubt)


def after_failure_alone(holds: Holds, blamed: Holds) -> Holds:
    """Let the holds of a part go along with its next write, because a write has failed without them too."""
    for failed in blamed:
        own = [part for part in holds if (part.name, part.along) == (failed.name, Along.AFTER_NEXT_FAILURE)]
        holds = _moved(holds, own, Along.WITH_NEXT_WRITE, failed.revision)
    return holds


def _with_blamed(holds: Holds, blamed: Holds) -> Holds:
    """Add new holds. Each takes over the keys that have waited in its part, so transactions stay whole."""
    holds, added = without_keys(holds, keys_of(blamed)), []
    for new in blamed:
        waited = [part for part in holds if part.name == new.name and part.along == Along.NOW]
        for part in (part for part in waited if not (part.has_verdict or new.is_final)):
            new = replace(new, changes=(*part.changes, *new.changes), deleted=(*part.deleted, *new.deleted))
        added.append(new)
    return (*without_keys(holds, keys_of(added)), *added)


def after_success(holds: Holds, applied: Revisions, patterns: Patterns) -> Holds:
    """End the holds that have gone along. If a later write has passed without a hold, that hold is final."""
    newest = newest_by_part(applied, patterns)
    holds = tuple(part for part in holds if part.along != Along.NOW)
    outdone = (
        part for part in holds if newest.get(part.name, 0) > max(each.revision for each in part.changes)
    )
    return _moved(holds, [part for part in outdone if part.has_verdict], Along.NEVER)


def as_final(holds: Holds, keys: Collection[str]) -> Holds:
    """Stop these keys until they get other values, as after a person's undo."""
    return tuple(
        part if set(part.keys).isdisjoint(keys) else replace(part, state=State.ROLLED_BACK, along=Along.NEVER)
        for part in holds
    )


class HeldValues:
    """Tells a new value of a held key from a put of the same value, also after a compaction.

    ``digests`` are those of the held values. Only hosts keep them, because a digest reveals a short password.
    """

    def __init__(self, digests: Mapping[str, str]) -> None:
        self.digests = dict(digests)
        self._overwritten: dict[str, str] = {}

    def note_overwritten(self, before: Entries, after: Entries) -> None:
        """Note the values that were replaced. An undo can stop a write that the history has lost by then."""
        if before != after:
            replaced = (key for key in differing_keys(before, after) if key in before)
            self._overwritten |= {
                f"{before[key].mod_revision} {key}": _digest(before[key]) for key in replaced
            }
            self._overwritten = dict(list(self._overwritten.items())[-_MOST_OVERWRITTEN:])

    def remember(self, holds: Iterable[HeldPart], store: Entries) -> None:
        """Note the values that the store still has from the held writes."""
        for key, at in (write for part in holds for write in _dates_of(part).items()):
            if key in store and store[key].mod_revision == at and f"{at} {key}" not in self.digests:
                self.digests[f"{at} {key}"] = _digest(store[key])

    def keep(self, keys: Collection[str]) -> None:
        """Forget the values of all other keys."""
        self.digests = {name: each for name, each in self.digests.items() if name.partition(" ")[2] in keys}

    def corrected_keys(
        self, part: HeldPart, store: Entries, read: Callable[[int], Entries | None]
    ) -> list[str]:
        """Return the part's keys that have other values now. ``read`` gives the keys at a revision."""
        corrected = []
        for key, at in _dates_of(part).items():
            if (name := f"{at} {key}") not in self.digests:
                seen = self._overwritten.get(name)
                self.digests[name] = seen or _held_digest(key, at, store.get(key), read, key in part.deleted)
            if self.digests[name] != _digest(store.get(key)):
                corrected.append(key)
        return corrected


def _dates_of(part: HeldPart) -> dict[str, int]:
    """Return a revision at which the store had the held value of each key."""
    return {key: at or part.revision for key, at in part.revisions.items()}


def _held_digest(
    key: str, at: int, present: Entry | None, read: Callable[[int], Entries | None], is_deleted: bool
) -> str:
    """Find the digest of a key's value at a revision. Without any evidence, the key still has that value."""
    if (then := read(at)) is not None:
        return _digest(then.get(key))
    if is_deleted or present is None:
        return _digest(None) if is_deleted else "unknown"
    before_put = read(present.mod_revision - 1)
    return _digest(present if before_put is None else before_put.get(key))


def _digest(entry: Entry | None) -> str:
    return "" if entry is None else hashlib.sha256(entry.value).hexdigest()[:32]
