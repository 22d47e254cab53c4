"""Decides which files of an archive can be used, and which states they restore.

The manifest proves most files. Those of earlier versions are checked by a replay: a base copy and the entries
after it must give the next base copy. If they do not, each of these files that agrees with no others is
disputed, and is not used.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import groupby, islice, takewhile
from typing import NamedTuple

import apsw

from etcd_server.interchange.archive_replay import Replay
from etcd_server.machine.apply import Machine
from etcd_server.storage.archive.files import BaseFile, SegmentFile
from etcd_server.storage.archive.folder import Base, expire, shown
from etcd_server.storage.archive.survey import Survey
from etcd_server.storage.archive.timeline import Timeline
from etcd_server.storage.directory.files import abandon
from etcd_server.storage.encryption import DataKey, key_of, open_file, use_key
from etcd_server.storage.errors import StorageError, translated
from etcd_server.storage.schema import last_of, main_revision

File = BaseFile | SegmentFile
_PREDECESSORS = 2
"""A base copy is compared with so many earlier ones: if the nearest is foreign, the next one shows that."""
_TIMER_SLACK_MS = 12 * 3600 * 1000
_REVISIONS = "SELECT revision, kv FROM revisions WHERE revision <= ? ORDER BY revision"
_WITHOUT_REVISIONS = ("SELECT * FROM leases ORDER BY id", "SELECT * FROM v2_nodes ORDER BY parent, name")
_MOST_NAMED = 3


class Range(NamedTuple):
    """Every state between these times can be restored. revision: of the first one."""

    begin_ms: int
    end_ms: int
    revision: int


@dataclass(slots=True)
class Findings:
    """The result of checking an archive.

    problems: of files. losses: the states that cannot be restored. has_latest: the latest one can.

    notes: about the member's clock.
    """

    ranges: list[Range] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    losses: list[str] = field(default_factory=list)
    has_latest: bool = False
    notes: list[str] = field(default_factory=list)


class _Verdict(NamedTuple):
    """Whether two states agree with the entries between them.

    files: those that have shown that they agree, or all among which one does not.
    """

    agree: bool
    files: Sequence[File]


class Inspection:
    """An archive whose files are checked when they are needed. All methods raise StorageError."""

    def __init__(self, folder: str, work_path: Callable[[], str], key: DataKey | None = None) -> None:
        """work_path: returns the path for a temporary state.db, which is overwritten, or raises OSError.

        key: that of the archive.
        """
        self.key = key
        self.survey = Survey(folder, key)
        use_key([os.path.dirname(f"{folder}/")], key)  # For the base copies.
        self.survey.compare_segments()
        self._work_path = work_path
        self._verdicts: dict[tuple[BaseFile | None, BaseFile], _Verdict] = {}
        self._has_compared_all = False

    def is_usable(self, file: BaseFile) -> bool:
        """Whether a base copy is whole, and of the same history as the entries after it."""
        if file.damage:
            return False
        bases, index = self.survey.bases, file.base.index
        later = [each for each in self.survey.segments if not each.is_proven and each.last_index > index]
        if not self._has_compared_all and (later or not file.is_proven):
            at = bases.index(file)
            before = next((each for each in reversed(bases[:at]) if not each.damage), None)
            after = next((each for each in bases[at + 1 :] if not each.damage), None)
            if not self._verdict(before, file).agree or (after and not self._verdict(file, after).agree):
                self._compare_all()
        return not file.dispute

    def beginning(self) -> Base | None:
        """The empty state in the place of the first base copy, if proven segments have all its entries.

        They have them if the archive is as old as its cluster and was never pruned. The result has no path.
        """
        for first in self.survey.known_bases[:1]:
            proven = takewhile(lambda piece: piece.file.is_proven, self.survey.pieces(0))
            if any(piece.run.last.index >= first.index for piece in proven):
                return Base(0, first.revision, first.time_ms, "")
        return None

    def is_latest(self, index: int) -> bool:
        """Whether this is known to be the last entry that the archive has had."""
        survey = self.survey
        return index >= survey.last_index and not survey.unknown_end and not survey.has_lost_manifest

    def problems(self) -> list[str]:
        """The problems of the files that have been read so far, and of those that are missing or foreign."""
        files: list[File] = [*self.survey.bases, *self.survey.segments]
        reasons = ((file.path, (file.is_read and file.damage) or file.dispute) for file in files)
        return [*self.survey.problems, *(f"{path}: {reason}" for path, reason in reasons if reason)]

    def prune(self, keep_ms: int, now_ms: int, *, has_new_base: bool = True) -> list[str]:
        """Remove what only states older than `keep_ms` need; returns the paths.

        has_new_base: the newest base copy was made just now, so its time does not confirm `now_ms`.
        """
        timeline, known = Timeline(self.survey), self.survey.known_bases
        for previous in known[-2:-1] if has_new_base else known[-1:]:
            # The machine was off for that long, or has started with a wrong date. The next run can tell.
            if now_ms - timeline.corrected_ms(previous) > keep_ms + _TIMER_SLACK_MS:
                now_ms = timeline.corrected_ms(previous)
        return self.expire(now_ms - keep_ms)

    def expire(self, before_ms: int) -> list[str]:
        """Remove what only states from before this time need; returns the paths."""
        survey = self.survey

        def is_enough(base: Base) -> bool:
            if not any(file.base == base and self.is_usable(file) for file in survey.bases):
                return False
            # Earlier files are the evidence that it is not this copy which a disputed file contradicts.
            disputed = [file.base.index for file in survey.bases if file.dispute]
            disputed += [file.last_index for file in survey.segments if file.dispute]
            return all(index < base.index for index in disputed)

        return expire(survey.folder, before_ms, is_enough, Timeline(survey).corrected_ms)

    def read_all(self) -> Findings:
        """Check every file."""
        survey, found = self.survey, Findings()
        self._compare_all()
        timeline = Timeline(survey)
        found.notes = [*map(str, timeline.doubts), *map(str, timeline.steps)]
        usable = [file.base for file in survey.bases if self.is_usable(file)]
        empty = [file for file in survey.segments if not (file.damage or file.runs or file.is_newest)]
        found.problems = self.problems()
        found.problems += [f"{file.path}: it holds no record" for file in empty if not file.is_proven]
        if usable[:1] != survey.known_bases[:1] and (beginning := self.beginning()):
            usable.insert(0, beginning)
        if not usable:
            found.losses.append(f"{survey.folder}: nothing can be restored: there is no base copy to use")
            return found
        found.losses += self._lost_beginning(usable[0])
        if late := timeline.late_periods(usable[0]):
            found.notes.append(_describe_late(late))
        while usable:
            first = usable[0]
            lasts = [piece.run.last for piece in survey.pieces(first.index)]
            index = lasts[-1].index if lasts else first.index
            within = [base for base in usable if base.index <= index]
            usable = usable[len(within) :]
            end_ms = max([first.time_ms, *(each.time_ms for each in lasts)])
            begin_ms = first.time_ms
            if timeline.has_steps and lasts:
                end_ms = lasts[-1].time_ms
                begin_ms = begin_ms if begin_ms <= end_ms else min(end_ms, timeline.corrected_ms(first))
            corrected_index = max((step.index for step in timeline.steps), default=-1)
            doubts = (each for each in timeline.doubts if each.last_index > corrected_index)
            known_ms = [each.begin_ms for each in doubts if each.begin_ms < end_ms <= each.end_ms]
            found.ranges.append(Range(begin_ms, max(begin_ms, min([end_ms, *known_ms])), first.revision))
            found.has_latest = not usable and self.is_latest(index)
            if not found.has_latest:
                following = usable[0] if usable else None
                found.losses.append(self._lost_after(within[-1], index, end_ms, following))
        return found

    def _lost_beginning(self, first: Base) -> list[str]:
        survey = self.survey
        known, segments = survey.known_bases[0], survey.segments
        if known.index < first.index:
            begin = f"{shown(known.time_ms)} (revision {known.revision})"
        elif survey.manifest is None and len(segments) > 1 and segments[1].first_index <= first.index:
            begin = f"the beginning of {segments[0].path}, before which there is no base copy,"
        else:
            return []
        return [f"the states from {begin} until {shown(first.time_ms)} (revision {first.revision}) are lost"]

    def _lost_after(self, base: Base, index: int, end_ms: int, following: Base | None) -> str:
        """The states between entry `index`, to which `base` leads, and the next base copy or the end."""
        survey = self.survey
        text = f"the states after {shown(end_ms)}"
        # Only a replay shows the revision. Without room for one, the loss must still be reported.
        with (
            suppress(StorageError, OSError),
            closing(Replay(base, self._work_path(), key=self.key)) as replay,
        ):
            replay.run(record for _, record in survey.records(base.index))
            text += f" (revision {replay.machine.revision})"
        if following is not None:
            text += f" and before {shown(following.time_ms)} (revision {following.revision})"
        elif index >= survey.last_index:
            return f"{text} may be lost: {survey.unknown_end or 'only the manifest can show the end'}"
        near = [file.path for file in survey.segments if file.first_index <= index + 1]
        place = f"in or after {os.path.basename(near[-1])}" if near else "before the first segment"
        last_index = following.index if following else survey.last_index
        return f"{text} are lost: entries {index + 1}..{last_index} are not complete, {place}"

    def _compare_all(self) -> None:
        if self._has_compared_all:
            return
        whole = [file for file in self.survey.bases if not file.damage]
        verdicts: list[_Verdict] = []
        for at, later in enumerate(whole):
            for earlier in islice([*reversed(whole[:at]), None], _PREDECESSORS):
                verdicts.append(self._verdict(earlier, later))
                if verdicts[-1].agree:
                    break
        confirmed = {file for agree, files in verdicts if agree for file in files}
        for files in (files for agree, files in verdicts if not agree):
            unproven = [file for file in files if not file.is_proven]
            for file in [each for each in unproven if each not in confirmed] or unproven:
                others = ", ".join(os.path.basename(each.path) for each in files if each is not file)
                file.dispute = f"it and {others} are not of one history"
        self._has_compared_all = True

    def _verdict(self, earlier: BaseFile | None, later: BaseFile) -> _Verdict:
        """Compare two states, once for each pair. earlier: None for the empty state."""
        if (earlier, later) not in self._verdicts:
            self._verdicts[earlier, later] = self._compare(earlier, later)
        return self._verdicts[earlier, later]

    def _compare(self, earlier: BaseFile | None, later: BaseFile) -> _Verdict:
        begin, end = earlier.base.index if earlier else 0, later.base.index
        pieces = takewhile(lambda piece: piece.run.first.after_index < end, self.survey.pieces(begin))
        files: list[File] = [*filter(None, [earlier]), *dict.fromkeys(each.file for each in pieces), later]
        if len(files) == 1 or all(file.is_proven for file in files):
            return _Verdict(True, ())
        with closing(Replay(earlier.base if earlier else None, self._work_path(), key=self.key)) as replay:
            machine = replay.machine
            spans: dict[File, range] = {earlier: range(machine.revision + 1)} if earlier else {}
            records = takewhile(lambda found: found[1].index <= end, self.survey.records(begin))
            for file, group in groupby(records, lambda found: found[0]):
                first_revision = machine.revision + 1
                replay.run(record for _, record in group)
                spans[file] = range(first_revision, machine.revision + 1)
            common = _common_revisions(machine, later.base)
            is_reached = machine.applied_index == end
        if common is None:
            return _Verdict(False, files)
        # Two clusters with the same flags begin with the same entries, so only keys are evidence.
        confirmed = [file for file, span in spans.items() if not common.isdisjoint(span)]
        return _Verdict(True, [*confirmed, later] if confirmed and is_reached else ())


def _common_revisions(machine: Machine, base: Base) -> set[int] | None:
    """The revisions that both have, of a state and a base copy that is not earlier. None if they differ."""
    is_same_entry = machine.applied_index == base.index
    if machine.revision > base.revision or (is_same_entry and machine.revision < base.revision):
        return None
    own = machine.database.connection
    with translated(base.path):
        other = open_file(base.path, apsw.SQLITE_OPEN_READONLY, key=key_of(base.path), is_immutable=True)
        try:
            for question in _WITHOUT_REVISIONS if is_same_entry else ():
                if own.execute(question).fetchall() != other.execute(question).fetchall():
                    return None
            common = set()
            for packed, is_equal in _in_both(own, other, last_of(machine.revision)):
                if not is_equal:
                    return None
                common.add(main_revision(packed))
            return common
        finally:
            abandon(other)


def _in_both(own: apsw.Connection, other: apsw.Connection, last: int) -> Iterator[tuple[int, bool]]:
    """The packed revisions that neither state has compacted, and whether their rows are equal."""
    for packed, kv in other.execute(_REVISIONS, (last,)):
        found = own.execute("SELECT kv FROM revisions WHERE revision = ?", (packed,)).get
        if found is not None:
            yield packed, found == kv


def _describe_late(periods: list[tuple[int, int]]) -> str:
    """Name the latest periods that a restore by time refuses."""
    named = [f"from {shown(begin_ms)} until {shown(end_ms)}" for begin_ms, end_ms in periods[-_MOST_NAMED:]]
    more = f", and of {len(periods) - _MOST_NAMED} earlier periods," if len(periods) > _MOST_NAMED else ""
    return f"the changes {', '.join(named)}{more} were archived late: restore them by revision, not by time"
