"""A restore by time gives the state of that time or offers revisions, whatever the clock has done."""

from __future__ import annotations

import random
import re
from pathlib import Path

import pytest

from etcd_server.api.proto import command_pb2
from etcd_server.interchange.archive import check, inspecting
from etcd_server.raft.messages import Entry, EntryKind
from etcd_server.storage.archive.folder import NotInArchive, shown
from etcd_server.storage.archive.segments import Record
from tests.archives import Member, flip, restored

HOUR_MS = 3600 * 1000
DAY_MS = 24 * HOUR_MS


class Drifting(Member):
    """`now_ms` is its clock, which is ahead by `error_ms`. `truth`: true time -> the revision from then on.

    is_former: it writes as releases 0.1.0 and 0.2.0 did; has_own_times: its entries are those of the latter.
    """

    def __init__(self, folder: Path, *, is_former: bool = False, has_own_times: bool = True) -> None:
        super().__init__(folder, 1, is_former=is_former)
        self.error_ms = self._latest_ms = 0
        self.has_own_times = has_own_times
        self.truth: dict[int, int] = {}
        self.start()
        self.write(1)
        self.copy()

    def set_error(self, error_ms: int) -> None:
        before_ms = self.now_ms
        self.now_ms, self.error_ms = before_ms + error_ms - self.error_ms, error_ms
        if self.appender is not None:
            self.appender.note_step(before_ms, self.now_ms)

    def work(self, seconds: int) -> int:
        """Returns a true time in its last but one second."""
        for _ in range(seconds):
            self.write(1)
            self.truth[self.now_ms - self.error_ms] = self.lab.machine.revision
        return self.now_ms - self.error_ms - 500

    def revision_at(self, time_ms: int) -> int:
        return self.truth[max(each for each in self.truth if each <= time_ms)]

    def _commit(self) -> Entry:
        entry = super()._commit()
        own_time = command_pb2.Batch(time=self.now_ms // 1000 * self.has_own_times).SerializeToString()
        self.log[-1] = Entry(entry.index, entry.term, EntryKind.NORMAL, entry.data + own_time)
        return self.log[-1]

    def _append(self, records: list[Record]) -> None:
        if self.is_former:
            self._latest_ms = max(self._latest_ms, records[0].time_ms)
            records = [
                Record(each.index, each.term, self._latest_ms, each.kind, each.data) for each in records
            ]
        super()._append(records)


def answer(member: Drifting, time_ms: int, **more: object) -> int | str:
    """The restored revision, or the refusal."""
    try:
        return restored(member.archive, member.data.parent / "work", time_ms=time_ms, **more)[0].revision
    except NotInArchive as error:
        return str(error)


def offers(refusal: int | str) -> list[int]:
    return [int(each) for each in re.findall(r"--to-revision (\d+)", str(refusal))]


@pytest.mark.parametrize("error_ms", [DAY_MS, -DAY_MS, 5000, -5000])
def test_a_clock_that_was_wrong_for_a_while_is_corrected(error_ms: int, tmp_path: Path) -> None:
    member = Drifting(tmp_path)
    times = [member.work(2)]
    member.set_error(error_ms)
    times.append(member.work(2))
    member.copy()
    member.set_error(0)
    times.append(member.work(2))
    member.stop()
    member.start()
    times.append(member.work(2))
    assert [answer(member, each) for each in times] == [member.revision_at(each) for each in times]
    revision = member.revision_at(times[2])
    (key,) = (key for key, revisions in member.changes.items() if revision - 1 in revisions)
    assert answer(member, times[2], before_key=key) == revision - 2
    assert "it ends" in answer(member, member.now_ms + HOUR_MS)
    assert restored(member.archive, tmp_path / "work")[0].time_ms == member.now_ms
    found = check(str(member.archive))
    assert [each.end_ms for each in found.ranges] == [member.now_ms]
    assert (found.problems, found.losses, len(found.notes)) == ([], [], 2)


def test_skipped_and_repeated_times_are_refused_with_revisions(tmp_path: Path) -> None:
    member = Drifting(tmp_path)
    skipped_ms, at_step = member.work(3) + HOUR_MS // 2, member.lab.machine.revision
    member.set_error(HOUR_MS)
    repeated_ms = member.work(4) + HOUR_MS
    first = member.lab.machine.revision - 4
    member.set_error(HOUR_MS - 3000)
    member.work(5)
    assert offers(answer(member, skipped_ms)) == [at_step]
    refusal = answer(member, repeated_ms)
    assert offers(refusal) == [first, first + 12] and "the member's clock was set from" in refusal
    assert answer(member, member.now_ms - 500) == member.lab.machine.revision - 4


def test_steps_without_an_entry_between_them_are_one(tmp_path: Path) -> None:
    member = Drifting(tmp_path)
    member.work(2)
    member.set_error(DAY_MS)
    member.idle()
    member.stop()
    member.start()
    member.idle()
    member.set_error(0)
    member.idle()
    revision, idle_ms = member.lab.machine.revision, member.now_ms - 20_000
    later_ms = member.work(3)
    assert (answer(member, idle_ms), answer(member, later_ms)) == (revision, member.revision_at(later_ms))


def test_damage_behind_a_step_gives_no_earlier_state(tmp_path: Path) -> None:
    member = Drifting(tmp_path)
    member.set_error(-DAY_MS)
    time_ms = member.work(6) - DAY_MS - 2000
    member.stop()
    (segment,) = member.files("log-*")[-1:]
    flip(segment, segment.stat().st_size // 3)
    assert "has a gap" in answer(member, time_ms)
    assert answer(member, time_ms, allow_earlier=True) < member.revision_at(time_ms + DAY_MS)


@pytest.mark.parametrize("has_own_times", [True, False])
@pytest.mark.parametrize("error_ms", [DAY_MS, -DAY_MS])
def test_an_archive_of_an_earlier_version(error_ms: int, has_own_times: bool, tmp_path: Path) -> None:
    member = Drifting(tmp_path, is_former=True, has_own_times=has_own_times)
    before_ms = member.work(2)
    member.set_error(error_ms)
    during_ms = member.work(20) - 10_000
    member.set_error(0)
    after_ms = member.work(3)
    assert answer(member, before_ms) == member.revision_at(before_ms)
    assert offers(answer(member, during_ms))
    if error_ms > 0:
        offered = offers(answer(member, after_ms))
        assert member.revision_at(after_ms) in offered if has_own_times else offered
        found = check(str(member.archive))
        assert "are not reliable" in found.notes[0]
        assert found.ranges[0].end_ms < member.now_ms or not has_own_times
    # Today's server continues it with the right times.
    member.is_former = False
    member.start()
    member.appender.note_time(member.now_ms + 1)
    later_ms = member.work(3)
    assert answer(member, later_ms) == member.revision_at(later_ms)
    assert check(str(member.archive)).ranges[0].end_ms == member.now_ms


@pytest.mark.parametrize("seed", range(4))
def test_no_restore_is_wrong_after_the_clock_was_corrected(seed: int, tmp_path: Path) -> None:
    draw, member = random.Random(seed), Drifting(tmp_path)
    times = [member.work(2)]
    for _ in range(3):
        member.set_error(draw.choice((-1, 1)) * draw.choice((4000, 30_000, DAY_MS)))
        for is_wrong in (True, False):
            for action in draw.choices(("work", "idle", "copy", "restart"), k=3):
                if action == "work":
                    times.append(member.work(2))
                elif action == "restart":
                    draw.choice((member.stop, member.kill))()
                    member.start()
                else:
                    getattr(member, action)()
            if is_wrong:
                member.set_error(0)
    member.work(2)
    assert [answer(member, each) for each in times] == [member.revision_at(each) for each in times]


@pytest.mark.parametrize("is_running", [True, False])
def test_a_clock_that_is_ahead_prunes_nothing_more(is_running: bool, tmp_path: Path) -> None:
    member = Drifting(tmp_path)

    def daily() -> int:
        member.now_ms += DAY_MS
        member.work(1)
        member.copy()
        with inspecting(str(member.archive)) as inspection:
            inspection.prune(3 * DAY_MS, member.now_ms)
        return len(member.files("base-*"))

    assert [daily() for _ in range(4)] == [2, 3, 4, 4]
    if not is_running:
        member.stop()
    member.set_error(365 * DAY_MS)
    if not is_running:
        member.start()
    assert daily() == (4 if is_running else 5)
    member.set_error(0)
    assert daily() >= 4
    assert [daily() for _ in range(4)][-1] == 4


@pytest.mark.parametrize("restarts", [0, 1])
def test_a_member_that_has_started_with_a_clock_that_was_ahead(restarts: int, tmp_path: Path) -> None:
    member = Drifting(tmp_path)
    times = [member.work(2)]
    member.stop()
    member.now_ms += 60_000
    member.set_error(2 * HOUR_MS)
    for _ in range(1 + restarts):
        member.stop()
        member.start()
        times.append(member.work(2))
    member.set_error(0)
    times.append(member.work(2))
    assert [answer(member, each) for each in times] == [member.revision_at(each) for each in times]


def test_a_time_at_which_the_others_went_on_without_the_member(tmp_path: Path) -> None:
    member = Drifting(tmp_path)
    member.work(2)
    member.stop()
    stopped_ms, revision, known = member.now_ms, member.lab.machine.revision, len(member.log)
    member.start()
    member.now_ms += 2000
    member.write(3, is_archived=False)
    member.now_ms += 8000
    member.appender.append(
        [Record(each.index, 1, member.now_ms, 0, each.data) for each in member.log[known:]]
    )
    assert answer(member, stopped_ms + 1000) == revision
    refusal = answer(member, stopped_ms + 4500)
    assert offers(refusal) == [revision, revision + 8] and "stopped or cut off" in refusal
    assert answer(member, stopped_ms + 4500, allow_earlier=True) == revision
    (note,) = check(str(member.archive)).notes
    assert f"until {shown(member.now_ms)} were archived late" in note
