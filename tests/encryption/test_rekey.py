"""`etcd-py rekey`: one key opens both files at any moment, and a second call completes an interrupted one."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from etcd_server.storage.directory import rekey_plan
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.encryption import DataKey, is_available
from etcd_server.storage.errors import DiskFull, WrongKey
from etcd_server.storage.rekey import defragment, rekey
from etcd_server.storage.verify import verify
from tests.encryption.members import KEYS, legible, make

if not is_available():
    pytest.skip(
        "apsw cannot encrypt; tests/integration/server/test_encryption.py runs this", allow_module_level=True
    )

OLD, NEW = DataKey(bytes(range(32))), DataKey(bytes(range(1, 33)))
KILLED = 9


def silent(written_bytes: int, expected_bytes: int) -> None:
    """Reports no progress."""


def assert_whole(data_dir: Path, key: DataKey | None) -> None:
    report = verify(data_dir, key)
    assert report.is_sound, report.lines()
    assert f"{KEYS} entries" in report.facts[0] and f"{KEYS} keys" in report.facts[1]


def test_from_and_to_no_encryption(tmp_path: Path) -> None:
    data_dir = tmp_path / "data"
    make(data_dir, None)
    (data_dir / "snapshot").mkdir()
    shutil.copy(data_dir / "state.db", data_dir / "snapshot" / "outgoing-1")
    assert rekey(str(data_dir), None, OLD, silent)
    assert_whole(data_dir, OLD)
    assert not legible(data_dir)
    defragment(str(data_dir), OLD)
    assert not legible(data_dir)
    assert rekey(str(data_dir), OLD, NEW, silent)
    assert_whole(data_dir, NEW)
    assert not rekey(str(data_dir), OLD, NEW, silent), "it is done already"
    with pytest.raises(WrongKey, match="another key"):
        rekey(str(data_dir), OLD, None, silent)
    assert rekey(str(data_dir), NEW, None, silent)
    assert_whole(data_dir, None)


def test_a_log_on_another_disk(tmp_path: Path) -> None:
    data_dir, wal_dir = tmp_path / "data", tmp_path / "wal"
    make(data_dir, None)
    wal_dir.mkdir()
    for path in data_dir.glob("raft.db*"):
        shutil.move(path, wal_dir / path.name)
    (data_dir / "raft.db").symlink_to(wal_dir / "raft.db")
    assert rekey(str(data_dir), None, NEW, silent)
    assert (data_dir / "raft.db").is_symlink() and not legible(tmp_path)
    DataDirectory.open(data_dir, str(wal_dir), NEW).close()
    assert_whole(data_dir, NEW)


def test_root_leaves_the_files_to_their_owner(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the server, which has a user of its own, could no longer open them."""
    make(tmp_path, None)
    given: dict[str, tuple[int, int]] = {}
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "chown", lambda path, user, group: given.update({path: (user, group)}))
    owner = (os.stat(tmp_path / "state.db").st_uid, os.stat(tmp_path / "state.db").st_gid)
    assert rekey(str(tmp_path), None, NEW, silent)
    assert given == {rekey_plan.new_path(str(tmp_path / name)): owner for name in ("raft.db", "state.db")}


def test_both_files_need_room_on_one_device(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    make(tmp_path, None)
    needed_bytes = sum(
        path.stat().st_size for path in tmp_path.iterdir() if path.suffix in (".db", ".db-wal")
    )
    free_bytes = needed_bytes + (16 << 20) - 1
    monkeypatch.setattr(
        os, "statvfs", lambda path: SimpleNamespace(f_bavail=free_bytes, f_frsize=1, f_flag=0)
    )
    with pytest.raises(DiskFull, match=f"no room for a second copy of {needed_bytes} bytes"):
        rekey(str(tmp_path), None, NEW, silent)
    free_bytes += 1
    assert rekey(str(tmp_path), None, NEW, silent)


def test_no_readable_copy_survives_a_kill(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A second call finds the data encrypted, and does nothing more."""
    make(tmp_path, None)
    (tmp_path / "snapshot").mkdir()
    shutil.copy(tmp_path / "state.db", tmp_path / "snapshot" / "outgoing-1")
    replace = rekey_plan.replace

    def killed(directory: str, paths: Sequence[str]) -> None:
        replace(directory, paths)
        raise KeyboardInterrupt

    monkeypatch.setattr(rekey_plan, "replace", killed)
    with pytest.raises(KeyboardInterrupt):
        rekey(str(tmp_path), None, NEW, silent)
    assert not rekey(str(tmp_path), None, NEW, silent)
    assert not legible(tmp_path)


def killed_at(step: int, data_dir: Path) -> bool:
    """Rekey in a process that is killed before its operation number `step`; False if it has fewer."""
    child = os.fork()
    if child == 0:
        left = step

        def counted(operation: Callable[..., Any]) -> Callable[..., Any]:
            def perform(*arguments: Any) -> Any:
                nonlocal left
                left -= 1
                if left < 0:
                    os._exit(KILLED)
                return operation(*arguments)

            return perform

        class Files:
            def __getattr__(self, name: str) -> Any:
                return counted(getattr(files, name))

        files: Any = rekey_plan.FILES
        rekey_plan.FILES = Files()  # type: ignore[assignment]
        rekey_plan.sync_file = counted(rekey_plan.sync_file)
        try:
            rekey(str(data_dir), OLD, NEW, silent)
        finally:
            os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == KILLED


def key_after_start(data_dir: Path) -> DataKey:
    """Open the directory as a server does; returns the key that opens it."""
    try:
        DataDirectory.open(data_dir, key=OLD).close()
        return OLD
    except WrongKey:
        DataDirectory.open(data_dir, key=NEW).close()
        return NEW


def test_a_kill_at_each_step(tmp_path: Path) -> None:
    original = tmp_path / "original"
    make(original, OLD)
    opened_by = []
    for step in range(100):
        data_dir = tmp_path / str(step)
        shutil.copytree(original, data_dir)
        if not killed_at(step, data_dir):
            break
        if step % 2:
            rekey(str(data_dir), OLD, NEW, silent)
            assert_whole(data_dir, NEW)
        else:
            opened_by.append(key_after_start(data_dir))
            assert_whole(data_dir, opened_by[-1])
        assert not [name for name in os.listdir(data_dir) if "rekey" in name]
    assert opened_by == sorted(opened_by, key=(OLD, NEW).index) and set(opened_by) == {OLD, NEW}
