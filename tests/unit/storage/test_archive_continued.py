"""A server opens an archive again: a damaged one, one of an earlier version, or one of another history."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_server.interchange.archive import check
from etcd_server.storage import snapshot
from etcd_server.storage.archive import manifest
from etcd_server.storage.archive.appender import Appender
from etcd_server.storage.archive.folder import NotInArchive
from etcd_server.storage.errors import StorageError
from tests.archives import Member, flip, keys_of, record_ends, restored

REFUSED = "of another cluster, or of this one before it was restored"
DAMAGE: dict[str, Callable[[Path], object]] = {
    "flipped": lambda path: flip(path, record_ends(path)[-4] + 40),
    "cut": lambda path: os.truncate(path, record_ends(path)[6]),
    "empty": lambda path: os.truncate(path, 0),
    "missing": Path.unlink,
}


def contents(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def assert_whole(member: Member, work: Path) -> None:
    found = check(str(member.archive))
    assert (len(found.ranges), found.problems, found.losses) == (1, [], [])
    assert restored(member.archive, work)[1] == keys_of(member.lab)


@pytest.mark.parametrize("kind", DAMAGE)
def test_behind_damage_it_needs_a_base_copy(kind: str, tmp_path: Path) -> None:
    member = Member(tmp_path, 1).live(2)
    lost_ms, path = member.now_ms - 1, member.files("log-*")[-1]
    DAMAGE[kind](path)
    member.start()
    assert member.appender is not None and member.appender.is_broken
    assert path.name in member.appender.problems[0] and member.appender.last_index == len(member.log)
    member.write(1)
    member.copy()
    member.write(1)
    member.stop()
    assert path.name in check(str(member.archive)).problems[0]
    assert restored(member.archive, tmp_path / "work")[1] == keys_of(member.lab)
    with pytest.raises(NotInArchive):
        restored(member.archive, tmp_path / "work", time_ms=lost_ms + 1)
    member.start()
    assert not member.appender.is_broken


def test_an_unfinished_end_and_a_lost_manifest_are_mended(tmp_path: Path) -> None:
    member = Member(tmp_path, 1).live(1)
    path = member.files("log-*")[-1]
    os.truncate(path, path.stat().st_size - 5)
    member.live(1)
    assert_whole(member, tmp_path / "work")
    (member.archive / manifest.NAME).unlink()
    member.live(1)
    assert_whole(member, tmp_path / "work")


def test_a_segment_without_entries_is_replaced(tmp_path: Path) -> None:
    member = Member(tmp_path, 1).live(1)
    member.start()
    member.idle()
    member.kill()
    member.live(1)
    assert_whole(member, tmp_path / "work")


def test_a_segment_that_changes_under_the_server_is_noticed(tmp_path: Path) -> None:
    member = Member(tmp_path, 1).live(1)
    member.start()
    member.write(2)
    os.truncate(member.files("log-*")[-1], 200)
    with pytest.raises(StorageError, match="changed by another program"):
        member.idle()


def test_versions_take_turns(tmp_path: Path) -> None:
    member = Member(tmp_path, 1, is_former=True).live(2)
    for is_former in (False, True, False):
        member.is_former = is_former
        member.live(1)
        assert_whole(member, tmp_path / "work")
    member.files("base-*")[1].unlink()
    assert "the file is missing" in check(str(member.archive)).problems[0]


def test_a_damaged_end_without_a_manifest_is_not_written_again(tmp_path: Path) -> None:
    member = Member(tmp_path, 1, is_former=True).live(1)
    flip(member.files("log-*")[0], -5)
    with pytest.raises(NotInArchive, match="the latest state cannot be restored"):
        restored(member.archive, tmp_path / "work")
    appender = Appender(str(member.archive), member, member.claim())
    assert appender.is_broken and appender.last_index == len(member.log)


@pytest.mark.parametrize("is_former", [False, True])
def test_another_history_is_refused_however_long_its_log_is(is_former: bool, tmp_path: Path) -> None:
    member = Member(tmp_path / "own", 1, is_former=is_former).live(1)
    before = contents(member.archive)
    other = Member(tmp_path / "other", 2).live(1)
    for cut_index in (0, 11):
        other.write(1, is_archived=False)
        other.cut_index = cut_index
        with pytest.raises(StorageError, match=REFUSED):
            Appender(str(member.archive), other, other.claim())
    assert contents(member.archive) == before


def test_a_data_directory_that_was_set_back_is_refused(tmp_path: Path) -> None:
    member = Member(tmp_path / "own", 1).live(1)
    earlier = member.fork(tmp_path / "earlier", 2)
    member.live(1)
    earlier.claim().keep_limit()
    earlier.write(10, is_archived=False)
    earlier.cut_index = len(earlier.log)
    with pytest.raises(StorageError, match=REFUSED):
        Appender(str(member.archive), earlier, earlier.claim())


def test_the_own_archive_is_known_after_the_log_was_cut(tmp_path: Path) -> None:
    member = Member(tmp_path, 1).live(1)
    member.claim().keep_limit()
    member.write(3, is_archived=False)
    member.cut_index = len(member.log)
    assert Appender(str(member.archive), member, member.claim()).last_index == 10


def test_a_foreign_file_is_not_overwritten_nor_continued(tmp_path: Path) -> None:
    member = Member(tmp_path / "own", 1).live(1)
    foreign = Member(tmp_path / "other", 2).live(2).files("log-*")[1]
    shutil.copy(foreign, member.archive)
    member.live(1)
    (problem,) = check(str(member.archive)).problems
    assert f"{foreign.name}.other" in problem
    assert restored(member.archive, tmp_path / "work")[1] == keys_of(member.lab)


def test_a_base_copy_to_a_missing_device_is_an_error_of_storage(tmp_path: Path) -> None:
    """Any other error of the thread that copies ends the server."""
    state_path = Member(tmp_path, 1).lab.machine.database.path
    with pytest.raises(StorageError, match="No such file or directory"):
        snapshot.make(state_path, str(tmp_path / "missing" / "base.part"), least_free_bytes=1)
