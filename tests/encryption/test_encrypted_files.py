"""The files of a member with a data key: nothing in them is readable, and only the right key opens them."""

from __future__ import annotations

import os
import queue
import shutil
from contextlib import suppress
from pathlib import Path

import apsw
import pytest
from click.testing import CliRunner

from etcd_server.runtime.snapshots.worker import SnapshotWorker
from etcd_server.services.turn.events import SnapshotRequest
from etcd_server.storage import snapshot
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.encryption import DataKey, is_available, use_key
from etcd_server.storage.errors import DamagedFile, WrongKey
from etcd_server.storage.scrub import Scrub
from etcd_server.storage.sql import QueryFailed, query
from etcd_server.storage.verify import verify
from etcd_server.transport.peer.snapshots import Copied, Inspected
from etcd_server.utl.sql import sql
from tests.encryption.members import KEYS, MARK, Member, legible, make
from tests.faults import test_powercut_member, test_powercut_raftlog, test_powercut_state
from tests.waiting import WAIT_S

if not is_available():
    pytest.skip(
        "apsw cannot encrypt; tests/integration/server/test_encryption.py runs this", allow_module_level=True
    )

KEY, OTHER = DataKey(bytes(range(32))), DataKey(bytes(range(1, 33)))
LARGE = "SELECT a.value FROM keys a, keys b ORDER BY length(a.value), b.value"
"""A query that sorts 60 MB."""


def test_no_file_is_readable(tmp_path: Path) -> None:
    for name, key in (("encrypted", KEY), ("plain", None)):
        member = Member(tmp_path / name, key)
        member.fill()
        in_use = legible(member.directory.path)
        member.close()
        stopped = legible(member.directory.path)
        if key is None:
            assert {"state.db", "state.db-wal", "raft.db", "raft.db-wal"} <= {*in_use}, "it would be found"
        else:
            assert in_use == stopped == []


def test_only_its_own_key_opens_a_directory(tmp_path: Path) -> None:
    make(tmp_path / "encrypted", KEY)
    make(tmp_path / "plain", None)
    for name, key, text in (
        ("encrypted", None, "give their key with --data-key-file FILE"),
        ("encrypted", OTHER, "encrypted with another key"),
        ("plain", KEY, "etcd-py rekey .*/plain --new-data-key-file FILE"),
    ):
        for opening in (DataDirectory.open, verify):
            with pytest.raises(WrongKey, match=text):
                opening(tmp_path / name, key=key)
    report = verify(tmp_path / "encrypted", KEY)
    assert report.is_sound and f"{KEYS} keys" in report.facts[1], report.lines()


@pytest.mark.parametrize("name", ["raft.db", "state.db"])
def test_each_changed_byte_is_found(name: str, tmp_path: Path) -> None:
    make(tmp_path, KEY)
    for journal in tmp_path.glob("*.db-*"):
        journal.unlink()  # Its pages would be read instead.
    path = tmp_path / name
    content = path.read_bytes()
    # The first 16 bytes are only used to derive a key from a passphrase.
    for position in (17, 20, 23, 200, len(content) // 2, len(content) - 5):
        path.write_bytes(content[:position] + bytes([content[position] ^ 1]) + content[position + 1 :])
        assert not verify(tmp_path, KEY).is_sound, position
    path.write_bytes(content)
    assert verify(tmp_path, KEY).is_sound


def test_the_scrub_reads_encrypted_files(tmp_path: Path) -> None:
    member = Member(tmp_path, KEY)
    member.fill()
    assert member.state.restart_journal()
    scrub = Scrub(member.directory.state_path, is_state=True)
    assert scrub.check(0, 64) == 64
    with (tmp_path / "state.db").open("r+b") as file:
        file.seek(100 * 4096 + 50)
        file.write(b"?")
    with pytest.raises(DamagedFile):
        scrub.check(0, 64)
    member.close()


@pytest.mark.parametrize(
    ("sender_key", "own_key"), [(KEY, OTHER), (KEY, None), (None, KEY)], ids=["both", "sender", "receiver"]
)
def test_a_copy_for_another_member(
    sender_key: DataKey | None, own_key: DataKey | None, tmp_path: Path
) -> None:
    """The receiver writes the copy anew with its own key; the sender's key stays with the sender."""
    sender, receiver = Member(tmp_path / "sender", sender_key), Member(tmp_path / "receiver", own_key)
    sender.fill()
    news: queue.SimpleQueue[object] = queue.SimpleQueue()
    for member in (sender, receiver):
        member.directory.make_snapshot_directory()
    workers = [SnapshotWorker(member.directory, news.put) for member in (sender, receiver)]
    workers[0].copy(SnapshotRequest(2, 1, 1), own_key is not None)
    copied = news.get(timeout=WAIT_S)
    assert (
        isinstance(copied, Copied) and copied.file is not None and copied.file.key not in (None, KEY, OTHER)
    )
    content = Path(copied.file.path).read_bytes()
    assert MARK not in content
    path = tmp_path / "receiver" / "snapshot" / "incoming"
    path.write_bytes(content)
    workers[1].inspect(1, str(path), copied.file.key)
    inspected = news.get(timeout=WAIT_S)
    assert isinstance(inspected, Inspected) and inspected.contents == copied.file.contents
    assert (MARK in path.read_bytes()) == (own_key is None)
    assert snapshot.inspect(str(path)) == copied.file.contents
    for worker in workers:
        worker.close(WAIT_S)
    sender.close()
    receiver.close()


def test_a_copy_in_an_archive_without_a_key_is_not_encrypted(tmp_path: Path) -> None:
    member = Member(tmp_path / "data", KEY)
    member.fill()
    made = snapshot.make(member.directory.state_path, str(tmp_path / "base"))
    assert made is not None and made.key is None and made.contents.applied_index == KEYS
    assert legible(tmp_path) == ["base"]
    assert snapshot.make(member.directory.state_path, str(tmp_path / "b"), is_cancelled=lambda: True) is None
    member.close()


def open_temporary_files() -> list[bytes]:
    """The content of the files without a name that this process has open."""
    found = []
    for descriptor in os.listdir("/proc/self/fd"):
        path = f"/proc/self/fd/{descriptor}"
        with suppress(FileNotFoundError):  # That of the listing itself.
            if os.readlink(path).endswith(" (deleted)"):
                found.append(Path(path).read_bytes())
    return found


def test_a_query_leaves_nothing_readable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """SQLite sorts large results in temporary files, and the command collects its output in one."""
    make(tmp_path, KEY)
    before = open_temporary_files()
    use_key([str(tmp_path)], KEY)
    with query(str(tmp_path / "state.db"), LARGE, WAIT_S) as rows:
        assert next(iter(rows))[0] == MARK.decode()
        assert open_temporary_files() == before

    monkeypatch.setattr("etcd_server.utl.sql._MEMORY_BYTES", 1)
    written: list[bytes] = []
    monkeypatch.setattr(shutil, "copyfileobj", lambda source, target: written.extend(open_temporary_files()))
    (tmp_path / "key").write_text(KEY.to_hex())
    (tmp_path / "key").chmod(0o600)
    words = ["SELECT value FROM keys", "--data-dir", str(tmp_path), "--data-key-file", str(tmp_path / "key")]
    done = CliRunner().invoke(sql, [*words, "-w", "csv"])
    assert done.exit_code == 0, done.output
    assert sum(map(len, written)) > KEYS * len(MARK) and not [each for each in written if MARK in each]


def test_a_query_does_not_use_all_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    make(tmp_path, KEY)
    monkeypatch.setattr("etcd_server.storage.sql._SORTED_BYTES", 16 << 20)
    use_key([str(tmp_path)], KEY)
    try:
        with (
            pytest.raises(QueryFailed, match="too much memory"),
            query(str(tmp_path / "state.db"), LARGE, WAIT_S) as rows,
        ):
            assert not [*rows]
    finally:
        apsw.hard_heap_limit(0)
        use_key([str(tmp_path)], None)


def test_an_encrypted_file_survives_power_failures(tmp_path: Path) -> None:
    for live in (test_powercut_raftlog.live, test_powercut_state.live, test_powercut_member.live):
        for seed in range(5):
            folder = tmp_path / f"{live.__module__}-{seed}"
            use_key([str(folder)], KEY)
            try:
                live(seed, folder)
            finally:
                use_key([str(folder)], None)
