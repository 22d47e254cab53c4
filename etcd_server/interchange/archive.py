"""Rebuilds an earlier state from an archive: a base copy, and the entries after it.

Invariant: the result is the state that was asked for, from the newest base copy that can be used. If entries
are lost on the way, it is an error; an earlier state is returned only on request, and says that it is one.
If the member's clock leaves open which state belongs to a time, the error offers revisions.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache
from typing import NoReturn

from etcd_server.api.proto import rpc_pb2
from etcd_server.interchange.archive_checks import Findings, Inspection, Range
from etcd_server.interchange.archive_replay import Replay, apply_entry
from etcd_server.machine.changes import Change
from etcd_server.storage.archive.files import BaseFile
from etcd_server.storage.archive.folder import Base, NotInArchive, shown
from etcd_server.storage.archive.segments import TIME_ONLY, Record
from etcd_server.storage.archive.timeline import Position, Timeline
from etcd_server.storage.encryption import DataKey

__all__ = ["Range", "Rebuilt", "apply_entry", "check", "inspecting", "last_change", "ranges", "rebuild"]

_LATENESS_MS = 2000
"""An entry can be archived with a time that is so much later than that of a base copy which has it."""
_MOST_OFFERS = 4


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """The state that was rebuilt. time_ms: of its last change or later, a Unix time in milliseconds.

    is_end: the archive has nothing that continues it. is_earlier: it is, or may be, earlier than the one that
    was asked for. problems: of the files that were looked at.
    """

    revision: int
    time_ms: int
    is_end: bool
    is_earlier: bool = False
    problems: tuple[str, ...] = ()


def rebuild(
    folder: str,
    path: str,
    *,
    revision: int | None = None,
    time_ms: int | None = None,
    before_key: bytes | None = None,
    allow_earlier: bool = False,
    archive_key: DataKey | None = None,
) -> Rebuilt:
    """Write the latest state that is not after this revision and this time to a new state.db at `path`.

    before_key: the state before the last change of this key until `time_ms` instead.
    allow_earlier: if that state cannot be restored, write the latest one before it that can.
    archive_key: that of the archive. The new file has it too, as `encryption.key_of` then says.
    Raises NotInArchive, WrongKey, DamagedFile, DiskFull, DiskFailed.
    """
    search = _Search(folder, path, allow_earlier, archive_key)
    if before_key is not None:
        revision, time_ms = search.last_change(before_key, time_ms) - 1, None
    return search.rebuild(revision, time_ms)


def last_change(folder: str, path: str, key: bytes, time_ms: int | None = None) -> int:
    """The revision of the last change of `key`, a deletion included. `path`: of a temporary state.db.

    Raises as `rebuild` does; NotInArchive if no change of the key is in the archive.
    """
    return _Search(folder, path, allow_earlier=False).last_change(key, time_ms)


@contextmanager
def inspecting(folder: str, key: DataKey | None = None) -> Iterator[Inspection]:
    """The inspection of an archive, with a temporary folder for its replays. Raises StorageError, OSError."""
    with ExitStack() as stack:

        @cache
        def work_path() -> str:
            """Make a temporary place for a replay.

            Most archives need no replay, and can be checked where nothing can be written.
            """
            return f"{stack.enter_context(tempfile.TemporaryDirectory(prefix='etcd-py-archive-'))}/state.db"

        yield Inspection(folder, work_path, key)


def check(folder: str, key: DataKey | None = None) -> Findings:
    """Read all files of an archive. Raises StorageError, OSError."""
    with inspecting(folder, key) as inspection:
        return inspection.read_all()


def ranges(folder: str) -> tuple[list[Range], list[str]]:
    """What `check` finds: what can be restored, and the problems of files."""
    found = check(folder)
    return found.ranges, found.problems


class _Search:
    """The search for one state in an archive."""

    def __init__(self, folder: str, path: str, allow_earlier: bool, key: DataKey | None = None) -> None:
        self._inspection = Inspection(folder, lambda: path, key)
        self._survey = self._inspection.survey
        self._path = path
        self._allow_earlier = allow_earlier
        self._is_earlier = False
        self._last_index: int | None = None
        """The search ends with this entry instead of at a time."""

    def rebuild(self, revision: int | None, time_ms: int | None) -> Rebuilt:
        if time_ms is None or (position := self._position(time_ms)) is None:
            return self._rebuild(revision, time_ms)
        self._last_index = position.index
        return replace(self._rebuild(revision, None), time_ms=position.time_ms)

    def _position(self, time_ms: int) -> Position | None:
        """The entry of a time if the clock was ever stepped; None if the times can be taken as they are."""
        timeline = Timeline(self._survey)
        found = timeline.positions(time_ms)
        steps = [step for step in timeline.steps if step.covers(time_ms)]
        for doubt in timeline.doubts:
            if doubt.begin_ms <= time_ms < doubt.end_ms:
                # After an upgrade, the server has set the archive's time back and has recorded the true one.
                corrections = [step.index for step in steps if step.index >= doubt.last_index]
                found = [each for each in found if corrections and each.index >= corrections[0]]
                if not found:
                    self._offer(str(doubt), [doubt.index, timeline.last_proposed(doubt, time_ms)])
        if len(found) == 1 and (late_index := timeline.last_late(found[0], time_ms)):
            if not self._allow_earlier:
                reason = "the member was stopped or cut off, or could not write, and archived it only later"
                self._offer(reason, [found[0].index, late_index])
            self._is_earlier = True
        if not timeline.has_steps:
            return None
        if len(found) > 1 or (steps and not found):
            indexes = [each.index for each in found] or [step.index for step in steps]
            self._offer(", and ".join(map(str, steps or timeline.steps[-1:])), indexes)
        if not found:
            self._refuse("no state from then: it begins later, or has a gap there")
        if not found[0].is_exact:
            if not self._allow_earlier:
                text = f"no state from then: it ends, or has a gap, after {shown(found[0].time_ms)}"
                self._refuse(text, "--allow-earlier accepts that end")
            self._is_earlier = True
        return found[0]

    def _offer(self, reason: str, indexes: Sequence[int]) -> NoReturn:
        """Refuse a time, and name the revisions after these entries."""
        revisions = set()
        for index in sorted(set(indexes))[-_MOST_OFFERS:]:
            self._last_index = index
            with suppress(NotInArchive):
                revisions.add(self._rebuild(None, None).revision)
        offers = " or ".join(f"--to-revision {revision}" for revision in sorted(revisions))
        self._refuse(f"the state of that time is not known: {reason}", f"use {offers or '--to-revision'}")

    def _rebuild(self, revision: int | None, time_ms: int | None) -> Rebuilt:
        # An older base copy needs the same entries and more, so it gets no further.
        base = next(self._bases(revision, time_ms))
        with closing(Replay(base, self._path, key=self._inspection.key)) as replay:
            is_end = not self._run(replay, revision, time_ms)
            if is_end and not self._has_reached(replay, revision, time_ms):
                is_latest = revision is None and time_ms is None and self._last_index is None
                self._miss(
                    "the latest state cannot be restored" if is_latest else "no state from then", replay
                )
            problems = tuple(self._inspection.problems())
            return Rebuilt(replay.machine.revision, replay.time_ms, is_end, self._is_earlier, problems)

    def last_change(self, key: bytes, time_ms: int | None) -> int:
        if time_ms is not None and (position := self._position(time_ms)) is not None:
            self._last_index, time_ms = position.index, None
        revisions: list[int] = []

        def note(changes: Sequence[Change]) -> None:
            revisions.extend(
                number for number, events in changes if any(event.key == key for event in events)
            )

        searched: Base | None = None
        for base in self._bases(None, time_ms):
            with closing(Replay(base, self._path, note, key=self._inspection.key)) as replay:
                machine = replay.machine
                if searched is None:
                    is_whole = self._run(replay, None, time_ms) or self._has_reached(replay, None, time_ms)
                    is_whole = is_whole or self._inspection.is_latest(machine.applied_index)
                else:
                    replay.run(self._records_up_to(base.index, searched.index))
                    is_whole = machine.applied_index == searched.index
                if not is_whole:
                    self._miss("the last change of this key can be among changes that are lost", replay)
                found = rpc_pb2.RangeResponse.FromString(machine.reader.range(rpc_pb2.RangeRequest(key=key)))
            revisions += [kv.mod_revision for kv in found.kvs]
            if revisions:
                break
            searched = base
        if max(revisions, default=0) <= self._survey.known_bases[0].revision:
            self._refuse("it has no change of this key")
        return max(revisions)

    def _bases(self, revision: int | None, time_ms: int | None) -> Iterator[Base]:
        """The usable base copies that are not later, the newest first; NotInArchive if there is none."""

        def fits(base: Base) -> bool:
            return (
                (revision is None or base.revision <= revision)
                and (time_ms is None or base.time_ms <= time_ms)
                and (self._last_index is None or base.index <= self._last_index)
            )

        known = self._survey.known_bases
        if not known:
            self._refuse("nothing can be restored: there is no base copy")
        if not any(map(fits, known)):
            begin = f"{shown(known[0].time_ms)}, revision {known[0].revision}"
            self._refuse(f"no state from then: it begins at {begin}")
        oldest = None
        for file in reversed(self._survey.bases):
            if fits(file.base) and not self._is_misdated(file, time_ms) and self._inspection.is_usable(file):
                oldest = file.base
                yield oldest
        if oldest != known[0] and fits(known[0]) and (beginning := self._inspection.beginning()):
            yield beginning
        elif oldest is None:
            self._refuse("this state cannot be restored: no base copy before it can be used")

    def _is_misdated(self, file: BaseFile, time_ms: int | None) -> bool:
        """Whether a base copy is later than this time, whatever its name says."""
        if time_ms is None or file.is_proven:
            return False
        records = (record for _, record in self._survey.records(file.base.index - 1))
        entry = next((record for record in records if record.kind != TIME_ONLY), None)
        return entry is not None and entry.time_ms > max(time_ms, file.base.time_ms + _LATENESS_MS)

    def _least_index(self, time_ms: int) -> int:
        """The entries of a base copy were committed at its time, also if the way does not use it."""
        unproven = {file.base for file in self._survey.bases if not file.is_proven}
        proven = (base for base in self._survey.known_bases if base not in unproven)
        return max((base.index for base in proven if base.time_ms <= time_ms), default=0)

    def _records_up_to(self, after_index: int, last_index: int) -> Iterator[Record]:
        for _, record in self._survey.records(after_index):
            if record.index > last_index:
                return
            yield record

    def _run(self, replay: Replay, revision: int | None, time_ms: int | None) -> bool:
        """Apply the entries up to this revision and this time. Returns whether a later record follows."""
        later: list[Record] = []

        def records() -> Iterator[Record]:
            least_index = 0 if time_ms is None else self._least_index(time_ms)
            for _, record in self._survey.records(replay.machine.applied_index):
                is_later = (
                    time_ms is not None and record.time_ms > time_ms and record.after_index >= least_index
                )
                if is_later or (self._last_index is not None and record.index > self._last_index):
                    later.append(record)
                    return
                yield record

        return replay.run(records(), revision) or bool(later)

    def _has_reached(self, replay: Replay, revision: int | None, time_ms: int | None) -> bool:
        """Whether the state at the end of the entries is the wanted one."""
        index = replay.machine.applied_index
        is_latest = (
            self._inspection.is_latest(index) if self._last_index is None else index == self._last_index
        )
        if time_ms is None or replay.machine.revision == revision:
            return is_latest if revision is None else replay.machine.revision == revision
        if replay.time_ms < time_ms or index < self._least_index(time_ms):
            return False
        # Several entries can have the same time, and the next ones may be lost.
        return is_latest or replay.last is None or replay.last.kind == TIME_ONLY

    def _miss(self, text: str, replay: Replay) -> None:
        """Note that the entries end too early. Raises NotInArchive unless an earlier state is allowed."""
        if not self._allow_earlier:
            end = f"{shown(replay.time_ms)}, revision {replay.machine.revision}"
            self._refuse(f"{text}: it ends, or has a gap, after {end}", "--allow-earlier accepts that end")
        self._is_earlier = True

    def _refuse(self, text: str, *cure: str) -> NoReturn:
        raise NotInArchive("; ".join([f"{self._survey.folder}: {text}", *self._inspection.problems(), *cure]))
