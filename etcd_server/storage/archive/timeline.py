"""Finds the entry of an archive that belongs to a time, also if the member's clock was wrong meanwhile.

When the clock is stepped, the server begins a new segment, whose label has the time before the step. So the
times within a segment never decrease, and the first records show all steps. If steps undo each other, the
clock was wrong between them by that much, and those times are corrected. Otherwise a step skips or
repeats some times, which then have no entry or several.

Earlier versions recorded no steps, and never let the time decrease. After a clock that was ahead, they gave
all entries one time until the true time had caught up. `doubts` finds the traces of that.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property

from google.protobuf.message import DecodeError

from etcd_server.api.proto import command_pb2
from etcd_server.raft.messages import EntryKind
from etcd_server.storage.archive.files import SegmentFile
from etcd_server.storage.archive.folder import Base, shown
from etcd_server.storage.archive.segments import LEAST_STEP_MS, Record, read
from etcd_server.storage.archive.survey import Survey
from etcd_server.storage.errors import DiskFailed

_SILENCE_MS = 15_000
"""A member with a leader writes a record at least this often."""


@dataclass(frozen=True, slots=True)
class Step:
    """The clock was set from one time to another after the entry `index`."""

    index: int
    before_ms: int
    after_ms: int

    @property
    def size_ms(self) -> int:
        return self.after_ms - self.before_ms

    def covers(self, time_ms: int) -> bool:
        """Whether the step skips or repeats this time."""
        return min(self.before_ms, self.after_ms) <= time_ms <= max(self.before_ms, self.after_ms)

    def __str__(self) -> str:
        return f"the member's clock was set from {shown(self.before_ms)} to {shown(self.after_ms)}"


@dataclass(slots=True)
class Doubt:
    """Times of an earlier version that do not show the state. The entries after `index` have them."""

    begin_ms: int
    end_ms: int
    index: int
    last_index: int

    def __str__(self) -> str:
        return (
            f"the times from {shown(self.begin_ms)} until {shown(self.end_ms)} are not reliable: "
            "the member's clock jumped, or it received changes late"
        )


@dataclass(frozen=True, slots=True)
class Position:
    """The state after the entry `index`, which it had from `time_ms` on.

    is_exact: the archive shows that no further entry came before the time that was asked for.
    """

    index: int
    time_ms: int
    is_exact: bool = True


class Timeline:
    """The times of one archive. All methods raise StorageError."""

    def __init__(self, survey: Survey) -> None:
        self._survey = survey
        self._files = [file for file in survey.segments if file.head is not None and not file.dispute]
        self._steps: dict[SegmentFile, Step] = {}
        for file in self._files:
            if file.label and (before_ms := file.label.clock_before_ms) is not None:
                self._steps[file] = Step(file.first_index - 1, before_ms, _begin_ms(file))

    @property
    def has_steps(self) -> bool:
        return bool(self._steps)

    @property
    def steps(self) -> list[Step]:
        """Without those that were undone before the next entry."""
        return [step for step in self._steps.values() if abs(step.size_ms) > LEAST_STEP_MS]

    def positions(self, time_ms: int) -> list[Position]:
        """Each state that the member had when its clock showed this time, the oldest first."""
        found: dict[int, Position] = {}
        errors = self._errors_ms()
        for file, following in zip(self._files, (*self._files[1:], None), strict=True):
            shown_ms = time_ms + errors.get(file, 0)
            step = self._steps.get(following) if following else None
            end_ms = step.before_ms if step else _begin_ms(following) if following else shown_ms + 1
            if _begin_ms(file) <= shown_ms < end_ms and (position := self._within(file, following, shown_ms)):
                found[position.index] = replace(position, time_ms=position.time_ms - errors.get(file, 0))
        return list(found.values())

    def _errors_ms(self) -> dict[SegmentFile, int]:
        """By how much the clock was ahead in the files between steps that undo each other."""
        errors: dict[SegmentFile, int] = {}
        end = len(self._files)
        # From the end, because the latest setting of the clock is the most likely to be right.
        while (end := end - 1) > 0:
            between: dict[SegmentFile, int] = {}
            error_ms = 0
            for at in range(end, -1, -1):
                if step := self._steps.get(self._files[at]):
                    error_ms -= step.size_ms
                if abs(error_ms) <= LEAST_STEP_MS:
                    errors, end = errors | between, at
                    break
                if at:
                    between[self._files[at - 1]] = error_ms
        return errors

    def _within(self, file: SegmentFile, following: SegmentFile | None, time_ms: int) -> Position | None:
        last: Record | None = None
        is_exact = False
        for record in (record for run in file.runs for record in file.records(run)):
            if record.time_ms > time_ms:
                is_exact = last is not None and record.after_index == last.index
                break
            last = record
        else:
            is_continued = (
                following is not None and last is not None and following.first_index == last.index + 1
            )
            is_exact = not file.damage and (is_continued or (last is not None and last.time_ms == time_ms))
        if last is None:
            return Position(file.first_index - 1, _begin_ms(file), is_exact=False)
        # The first label of an archive has no time.
        return Position(last.index, last.time_ms, is_exact) if last.time_ms else None

    def corrected_ms(self, base: Base) -> int:
        """The time of a base copy by the latest setting of the clock; in doubt the later one."""
        later = (
            step
            for step in self.steps
            if step.index > base.index
            or (step.index == base.index and base.time_ms <= step.before_ms < step.after_ms)
        )
        return base.time_ms + sum(step.size_ms for step in later)

    @cached_property
    def doubts(self) -> list[Doubt]:
        """Reads all segments of earlier versions."""
        found: list[Doubt] = []
        gap: Doubt | None = None
        """The latest gap between two times that can explain a late entry."""
        before: Record | None = None
        for is_continued, record in self._earlier_records():
            if before is not None and before.time_ms:
                if record.time_ms - before.time_ms > _SILENCE_MS:
                    gap = Doubt(before.time_ms, record.time_ms, before.index, record.index)
                    # A restart begins a segment, and an election a term. Other gaps have no such reason.
                    if is_continued and record.term == before.term:
                        _add(found, gap)
                elif record.time_ms != before.time_ms:
                    before = record
                    continue
                if gap is not None and _is_late(record, gap):
                    _add(found, Doubt(gap.begin_ms, record.time_ms, gap.index, record.index))
            before = record
        return found

    def _earlier_records(self) -> Iterator[tuple[bool, Record]]:
        """With each record: whether the one before it is of the same segment."""
        for file in self._files:
            if not (file.label and file.label.records_steps):
                with suppress(DiskFailed):  # It is reported if the file is needed.
                    records = (record for record in read(file.path) if record != file.head or not file.label)
                    yield from ((bool(number), record) for number, record in enumerate(records))

    def last_proposed(self, doubt: Doubt, time_ms: int) -> int:
        """The last entry within a doubt that was proposed until this time, by the entry's own time."""
        records = (record for _, record in self._earlier_records())
        within = (record for record in records if doubt.index < record.index <= doubt.last_index)
        return max((each.index for each in within if 0 < _proposed_ms(each) <= time_ms), default=doubt.index)


def _begin_ms(file: SegmentFile) -> int:
    return file.head.time_ms if file.head else 0


def _add(doubts: list[Doubt], new: Doubt) -> None:
    if doubts and doubts[-1].end_ms > new.begin_ms:
        doubts[-1].end_ms, doubts[-1].last_index = new.end_ms, new.last_index
    else:
        doubts.append(Doubt(new.begin_ms, new.end_ms, new.index, new.last_index))


def _is_late(record: Record, gap: Doubt) -> bool:
    """Whether an entry was proposed long before its time in the archive, but not longer than the gap."""
    proposed_ms = _proposed_ms(record)
    return bool(proposed_ms) and (
        _SILENCE_MS < record.time_ms - proposed_ms <= gap.end_ms - gap.begin_ms + _SILENCE_MS
    )


def _proposed_ms(record: Record) -> int:
    """The time in an entry, by the clock of the member that proposed it; 0 if it has none."""
    if record.kind == EntryKind.NORMAL.value:
        with suppress(DecodeError):  # A replay reports it.
            return int(command_pb2.Batch.FromString(record.data).time) * 1000
    return 0
