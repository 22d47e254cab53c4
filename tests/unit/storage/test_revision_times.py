"""Which revision the store had at which time."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import NoReturn

import pytest

from etcd_server.storage import revision_times
from etcd_server.storage.errors import DiskFull
from etcd_server.storage.revision_times import RevisionTimes, TimeUnknown, read

BEGIN_MS = 1_700_000_000_000


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "times")


def noted(path: str, *looks: tuple[float, int]) -> RevisionTimes:
    """looks: (seconds since BEGIN_MS, revision)."""
    times = RevisionTimes(path)
    for seconds, revision in looks:
        times.note(revision, ms(seconds))
    return times


def ms(seconds: float) -> int:
    return BEGIN_MS + int(seconds * 1000)


def test_each_time_has_a_revision(path: str) -> None:
    times = noted(path, (0, 5), (1, 5), (2, 7), (3, 7), (500, 7), (501, 9), (502, 9))
    found = times.read()
    expected = {0: 5, 1.5: 5, 2: 7, 300: 7, 500.9: 7, 501: 9, 502: 9, 505: 9}
    assert {seconds: found.revision_at(ms(seconds)) for seconds in expected} == expected
    assert [found.time_of(revision) for revision in (4, 5, 6, 7, 8, 9, 10)] == [
        None, None, ms(2), ms(2), ms(501), ms(501), None,
    ]  # fmt: skip
    times.close()


def test_times_that_are_unknown(path: str) -> None:
    times = noted(path, (0, 5), (1, 6))
    with pytest.raises(TimeUnknown, match=r"not recorded .* before 2023-11-14T22:13:20Z"):
        times.read().revision_at(ms(-1))
    with pytest.raises(TimeUnknown, match="after 2023-11-14T22:13:21Z"):
        times.read().revision_at(ms(60))
    times.close()
    assert noted(path, (100, 6), (200, 6)).read().revision_at(ms(50)) == 6, "nothing changed meanwhile"
    found = noted(path, (300, 8)).read()
    with pytest.raises(TimeUnknown, match="from 2023-11-14T22:15:00Z until 2023-11-14T22:18:20Z"):
        found.revision_at(ms(250))
    assert found.time_of(8) is None
    with pytest.raises(TimeUnknown, match=r"not recorded the times of revisions$"):
        read(f"{path}.none").revision_at(ms(0))


def test_a_clock_that_is_set_back(path: str) -> None:
    times = noted(path, (0, 5), (1, 6), (900, 7), (10, 7), (11, 8))
    found = times.read()
    assert [found.revision_at(ms(seconds)) for seconds in (1, 10, 11)] == [6, 7, 8]
    assert found.times_ms[-1] == ms(11)
    times.close()


@pytest.mark.parametrize("damage", [b"\0" * 32, b"\xff" * 5, b"\1" + b"\0" * 15])
def test_a_damaged_end_is_cut_off(path: str, damage: bytes) -> None:
    noted(path, (0, 5), (1, 6)).close()
    with open(path, "ab") as file:
        file.write(damage)
    found = noted(path, (2, 7)).read()
    assert (list(found.times_ms), list(found.revisions)) == ([ms(0), ms(1), ms(2)], [5, 6, 7])


def test_the_older_half_is_removed(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(revision_times, "MOST_RECORDS", 10)
    times = noted(path, *((seconds, seconds + 5) for seconds in range(100)))
    found = times.read()
    assert 5 <= len(found.times_ms) <= 10
    assert found.revision_at(ms(99)) == 104
    times.close()


def test_a_full_disk_gets_no_second_copy(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The member needs the space that is left."""
    monkeypatch.setattr(revision_times, "MOST_RECORDS", 10)
    times = noted(path, *((seconds, seconds + 5) for seconds in range(10)))

    def refuse(*arguments: object) -> NoReturn:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as disk:
        disk.setattr(os, "write", refuse)
        disk.setattr(os, "replace", refuse)
        for seconds in (10, 11):
            with pytest.raises(DiskFull):
                times.note(seconds + 5, ms(seconds))
        assert [each.name for each in Path(path).parent.iterdir()] == ["times"]
    times.note(17, ms(12))
    assert times.read().revision_at(ms(12)) == 17
    times.close()


@pytest.mark.parametrize("error_s", [86_400, -86_400, 30, -30])
def test_a_clock_that_was_wrong_for_a_while_leaves_a_gap(path: str, error_s: int) -> None:
    times = RevisionTimes(path)
    for second in range(200):
        times.note(second + 1, ms(second + error_s * (50 <= second < 150)), monotonic_ms=second * 1000)
    found = times.read()
    assert (found.revision_at(ms(40)), found.revision_at(ms(160))) == (41, 161)
    with pytest.raises(TimeUnknown):
        found.revision_at(ms(100))
