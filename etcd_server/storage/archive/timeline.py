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
from dataclasses import dataclass
from functools import cached_property
from itertools import islice, pairwise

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
_LEAST_BOOT_ERROR_MS = 60_000
"""A smaller step is more likely to correct a drift."""
_LEAST_DELAY_MS = 3000
"""An entry's own time is in whole seconds, and its commit takes some time."""
_FIRST_RECORDS = 1000


@dataclass(frozen=True, slots=True)
class _Error:
    """The clock was ahead by so much in the records of a file from the time `since_ms` on."""

    size_ms: int = 0
    since_ms: int = 0

    def corrected(self, time_ms: int) -> int:
        return time_ms - self.size_ms if time_ms >= self.since_ms else time_ms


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
        """The steps of the clock, without those that were undone before the next entry."""
        return [step for step in self._steps.values() if abs(step.size_ms) > LEAST_STEP_MS]

    def positions(self, time_ms: int) -> list[Position]:
        """Each state that the member had when its clock showed this time, the oldest first."""
        found: dict[int, Position] = {}
        for file, following in zip(self._files, (*self._files[1:], None), strict=False):
            error = self._errors.get(file, _Error())
            end_ms = time_ms + 1
            if following is not None:
                step = self._steps.get(following)
                end_ms = error.corrected(step.before_ms if step else _begin_ms(following))
            is_within = error.corrected(_begin_ms(file)) <= time_ms < end_ms
            if is_within and (position := self._within(file, following, time_ms, error)):
                found[position.index] = position
        return list(found.values())

    @cached_property
    def _errors(self) -> dict[SegmentFile, _Error]:
        """The errors of the clock, in the files before a step that has corrected it."""
        errors: dict[SegmentFile, _Error] = {}
        end = len(self._files)
        # From the end, because the latest setting of the clock is the most likely to be right.
        while (end := end - 1) > 0:
            between = self._since_opposite_steps(end) or self._since_start(end)
            errors |= between
            end -= len(between)
        return errors

    def _since_opposite_steps(self, end: int) -> dict[SegmentFile, _Error]:
        """The errors of the files before this one, if its step undoes earlier ones."""
        between: dict[SegmentFile, _Error] = {}
        error_ms = 0
        for at in range(end, -1, -1):
            if step := self._steps.get(self._files[at]):
                error_ms -= step.size_ms
            if abs(error_ms) <= LEAST_STEP_MS:
                return between
            between[self._files[at - 1]] = _Error(error_ms)
        return {}

    def _since_start(self, end: int) -> dict[SegmentFile, _Error]:
        """The same if the step goes back, and a stop before it seems at least as long as the step.

        The machine has then started with a clock that was ahead.
        """
        step = self._steps.get(self._files[end])
        if step is None or (error_ms := -step.size_ms) < _LEAST_BOOT_ERROR_MS:
            return {}
        between: dict[SegmentFile, _Error] = {}
        for file in reversed(self._files[:end]):
            if not (file.label and file.label.records_steps):
                break
            for before, record in pairwise(islice(read(file.path), _FIRST_RECORDS)):
                if before.time_ms and record.time_ms - before.time_ms >= error_ms - LEAST_STEP_MS:
                    return between | {file: _Error(error_ms, record.time_ms)}
            if file in self._steps:
                break
            between[file] = _Error(error_ms)
        return {}

    def _within(
        self, file: SegmentFile, following: SegmentFile | None, time_ms: int, error: _Error
    ) -> Position | None:
        last: Record | None = None
        later: Record | None = None
        for record in (record for run in file.runs for record in file.records(run)):
            if error.corrected(record.time_ms) > time_ms:
                later = record
                break
            last = record
        if last is None:
            return Position(file.first_index - 1, error.corrected(_begin_ms(file)), is_exact=False)
        if not last.time_ms:
            return None  # The first label of an archive has no time.
        last_ms = error.corrected(last.time_ms)
        is_continued = following is not None and following.first_index == last.index + 1
        is_at_end = not file.damage and (is_continued or last_ms == time_ms)
        return Position(last.index, last_ms, later.after_index == last.index if later else is_at_end)

    def last_late(self, position: Position, time_ms: int) -> int:
        """The last entry after a position that was proposed until this time, but received much later.

        That happens if the member was stopped or cut off while the others went on. 0 if there is none.
        """
        found = others = 0
        for _, record in self._survey.records(position.index):
            proposed_ms = _proposed_ms(record)
            is_late = 0 < proposed_ms < record.time_ms - _LEAST_DELAY_MS
            if is_late and position.time_ms - _SILENCE_MS <= proposed_ms <= time_ms:
                found, others = record.index, 0
            elif (others := others + 1) > _FIRST_RECORDS:
                break
        return found

    def late_periods(self, base: Base) -> list[tuple[int, int]]:
        """The periods since a base copy, as (begin, end), whose changes were archived much later."""
        periods: list[tuple[int, int]] = []
        for _, record in self._survey.records(base.index):
            proposed_ms = _proposed_ms(record)
            if proposed_ms and base.time_ms <= proposed_ms < record.time_ms - _LEAST_DELAY_MS:
                is_continued = bool(periods) and proposed_ms <= periods[-1][1]
                periods.append((periods.pop()[0] if is_continued else proposed_ms, record.time_ms))
        return periods

    def corrected_ms(self, base: Base) -> int:
        """The time of a base copy by the latest setting of the clock; in doubt the later one."""
        bases = self._survey.known_bases
        is_ahead = any(each.index > base.index and each.time_ms < base.time_ms for each in bases)

        def is_later(step: Step) -> bool:
            if step.index != base.index:
                return step.index > base.index
            return base.time_ms <= step.before_ms and (step.size_ms > 0 or is_ahead)

        time_ms = base.time_ms
        for step in filter(is_later, self.steps):
            # A step back may correct a jump while the server was stopped, which left older copies right.
            if step.size_ms > 0 or time_ms > step.after_ms:
                time_ms += step.size_ms
        return time_ms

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
        """The records of segments that do not note steps of the clock.

        With each record: whether the one before it is of the same segment.
        """
        for file in self._files:
            if not (file.label and file.label.records_steps):
                with suppress(DiskFailed):  # It is reported if the file is needed.
                    whole = filter(None, map(file.cipher.decrypt, read(file.path)))
                    records = (record for record in whole if record != file.head or not file.label)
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
