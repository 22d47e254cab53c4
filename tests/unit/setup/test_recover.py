"""When `etcd-py recover` refuses, and the copy that it keeps."""

from __future__ import annotations

import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from etcd_fleet.setup import SetupError
from etcd_server.setup import kept_data
from etcd_server.setup.survivors import Seen, Survey, refuse_harm

OWN = Seen("m1", log_end=(4, 100))


def lost(count: int) -> list[Seen]:
    return [Seen(f"lost{number}", error="no answer in time") for number in range(count)]


@pytest.mark.parametrize(
    "others",
    [
        pytest.param(lost(1), id="one of two"),
        pytest.param([Seen("m2", log_end=(4, 100)), *lost(3)], id="equal logs"),
        pytest.param([Seen("m2", log_end=(3, 900)), *lost(3)], id="a longer log of an earlier term"),
        pytest.param([Seen("m2", is_voter=False, log_end=(4, 99)), *lost(2)], id="a learner has no vote"),
    ],
)
def test_the_newest_of_a_minority_may_go_on(others: list[Seen]) -> None:
    refuse_harm(Survey(OWN, others))


@pytest.mark.parametrize(
    ("others", "reason"),
    [
        ([Seen("m2", has_leader=True, log_end=(4, 9)), *lost(3)], "not lost: m2 has a leader"),
        ([Seen("m2", log_end=(4, 9)), *lost(1)], "not lost: m1, m2 run"),
        ([Seen("m2", log_end=(4, 101)), *lost(3)], "m2 has newer data"),
        ([Seen("m2", is_voter=False, log_end=(5, 90)), *lost(2)], "m2 has newer data"),
        ([Seen("m2"), *lost(3)], "the data of m2 cannot be compared"),
    ],
)
def test_refusals(others: list[Seen], reason: str) -> None:
    with pytest.raises(SetupError, match=reason):
        refuse_harm(Survey(OWN, others))


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    """A directory on a device of its own, whose log is elsewhere."""
    for name in (
        "data/identity",
        "data/snapshot/plan",
        "data/lost+found/1",
        "wal/raft.db",
        "wal/raft.db-wal",
    ):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    (tmp_path / "data/raft.db").symlink_to(tmp_path / "wal/raft.db")
    return tmp_path / "data"


def test_the_copy_has_the_log_and_outlasts_the_directory(data_dir: Path) -> None:
    copy = kept_data.place_for_copy(data_dir)
    (data_dir.parent / "data.partial/rest").mkdir(parents=True)
    kept_data.keep_copy(data_dir, copy)
    kept_data.empty(data_dir)
    kept = {path.read_text() for path in copy.rglob("*") if path.is_file()}
    assert kept == {
        "data/identity",
        "data/snapshot/plan",
        "data/lost+found/1",
        "wal/raft.db",
        "wal/raft.db-wal",
    }
    assert not (copy / "rest").exists()
    assert [path.name for path in data_dir.iterdir()] == ["lost+found"]
    assert not list((data_dir.parent / "wal").iterdir())


def test_a_place_without_room_or_within_the_data_is_refused(
    data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(SetupError, match="expected a directory outside"):
        kept_data.place_for_copy(data_dir, data_dir / "snapshot")
    monkeypatch.setattr(shutil, "disk_usage", lambda _: Mock(free=10))
    with pytest.raises(SetupError, match="10 B free"):
        kept_data.place_for_copy(data_dir)
