"""An archive with a key: nothing is readable, every state is restored, and `backup rekey` loses none."""

from __future__ import annotations

import itertools
import os
import random
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
import requests
from click.testing import CliRunner

from etcd_server.interchange import archive_rekey
from etcd_server.interchange.archive import check, inspecting
from etcd_server.interchange.archive_rekey import rekey
from etcd_server.storage.archive import folder as archive
from etcd_server.storage.archive import manifest, segments
from etcd_server.storage.archive.cipher import Cipher
from etcd_server.storage.archive.folder import NotInArchive
from etcd_server.storage.archive.segments import TIME_ONLY, Record
from etcd_server.storage.encryption import DataKey, is_available
from etcd_server.storage.errors import DamagedFile, DiskFull, StorageError, WrongKey
from etcd_server.utl.backup import backup
from etcd_server.utl.sql import sql
from tests.archives import Member, flip, keys_of, restored
from tests.encryption.members import MARK, legible
from tests.live import LiveServer
from tests.stored.packing import unpack
from tests.waiting import WAIT_S, wait_until

if not is_available():
    pytest.skip(
        "apsw cannot encrypt; tests/integration/server/test_encryption.py runs this", allow_module_level=True
    )

OLD, NEW = DataKey(bytes(range(32))), DataKey(bytes(range(1, 33)))


def lived(folder: Path, key: DataKey | None, *, is_former: bool = False) -> Member:
    member = Member(folder / "member", 1, is_former=is_former)
    member.key = key
    return member.live(2)


def files_of(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def assert_whole(member: Member, key: DataKey | None, work: Path) -> None:
    """The archive verifies, restores a time that needs a replay, and shows the values only without a key."""
    assert check(str(member.archive), key).problems == []
    time_ms, revision = sorted(member.revisions.items())[-2]
    assert restored(member.archive, work, time_ms=time_ms, archive_key=key)[1] == keys_of(
        member.lab, revision
    )
    content = b"".join([*files_of(member.archive).values(), *files_of(work).values()])
    assert {value in content for _, value, _ in keys_of(member.lab)} == {key is None}


def test_any_change_of_a_record_is_noticed() -> None:
    draw, cipher = random.Random(1), Cipher(OLD)
    for size_bytes in (0, 1, *(draw.randrange(5000) for _ in range(100))):
        record = Record(
            *(draw.randrange(1 << 48) for _ in range(3)), draw.randrange(2), draw.randbytes(size_bytes)
        )
        stored = cipher.encrypt(record)
        assert cipher.decrypt(stored) == record and Cipher(NEW).decrypt(stored) is None
        data = bytearray(stored.data)
        data[draw.randrange(len(data))] ^= 1 << draw.randrange(8)
        changes = [{name: getattr(stored, name) + 1} for name in ("index", "term", "time_ms", "kind")]
        changes += [
            {"data": each} for each in (bytes(data), stored.data[: draw.randrange(len(data))], record.data)
        ]
        assert not any(cipher.is_authentic(replace(stored, **change)) for change in changes)


def test_a_stored_record_stays_readable() -> None:
    cipher = Cipher(OLD)
    assert cipher.key_id == "b75d3830f9809c43630bd3e632ea3910"
    assert cipher.decrypt(
        Record(1, 2, 3, 0, bytes.fromhex("5557ecfe11ec22b2aa6cc48bf5cc10bf63e70175f25e"))
    ) == Record(1, 2, 3, 0, b"entry")


def test_it_is_restored_pruned_and_continued_by_its_log(tmp_path: Path) -> None:
    member = lived(tmp_path, OLD)
    (member.data / "claim").unlink()
    member.live(1)
    with inspecting(str(member.archive), OLD) as inspection:
        assert inspection.expire(member.now_ms)
    assert_whole(member, OLD, tmp_path / "work")


def test_a_changed_entry_with_right_checksums_is_damage(tmp_path: Path) -> None:
    member = lived(tmp_path, OLD)
    path = member.files("log-*")[-1]
    records = list(segments.read(str(path)))
    at = max(at for at, record in enumerate(records) if record.kind != TIME_ONLY)
    records[at] = replace(records[at], data=records[at].data[::-1])
    writer = segments.Writer(str(path))
    writer.append(records)
    writer.close()
    with manifest.editing(str(member.archive)) as listed:
        listed.rows[path.name].checksum = writer.checksum
    assert f"{path}: the file is damaged" in check(str(member.archive), OLD).problems[0]
    with pytest.raises(NotInArchive):
        restored(member.archive, tmp_path / "work", archive_key=OLD)


@pytest.mark.parametrize("has_manifest", [True, False])
@pytest.mark.parametrize(
    ("own", "given", "said"),
    [(OLD, None, "give its key"), (OLD, NEW, "another key"), (None, NEW, "not encrypted")],
)
def test_a_wrong_key_is_named_and_changes_nothing(
    tmp_path: Path, own: DataKey | None, given: DataKey | None, said: str, has_manifest: bool
) -> None:
    member = lived(tmp_path, own)
    if not has_manifest:
        (member.archive / manifest.NAME).unlink()
    before, member.key = files_of(member.archive), given
    for use in (member.start, lambda: check(str(member.archive), given)):
        with pytest.raises(WrongKey, match=said):
            use()
    assert files_of(member.archive) == before


@pytest.mark.parametrize("is_former", [False, True])
def test_from_and_to_no_encryption(tmp_path: Path, is_former: bool) -> None:
    member = lived(tmp_path, None, is_former=is_former)
    shutil.copy(member.files("base-*")[-1], member.archive / archive.UNFINISHED_BASE)
    for key, new_key in itertools.pairwise((None, OLD, NEW, None)):
        assert rekey(str(member.archive), key, new_key)
        assert not rekey(str(member.archive), key, new_key), "it is done already"
        assert_whole(member, new_key, tmp_path / "work")


@pytest.mark.parametrize("release", ["8e58883", "c8cd30a3"])
def test_the_archive_of_a_release_is_encrypted(tmp_path: Path, release: str) -> None:
    unpack(release, tmp_path)
    before = restored(tmp_path / "archive", tmp_path / "before")
    assert rekey(str(tmp_path / "archive"), None, NEW)
    assert restored(tmp_path / "archive", tmp_path / "after", archive_key=NEW) == before


def status_of_rekey(folder: Path, last_step: int) -> int:
    """Encrypt the archive in a process that dies, with the status 9, at this sync or rename."""
    if child := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    steps = itertools.count()

    def deadly(call: Callable[..., None]) -> Callable[..., None]:
        return lambda *given: os._exit(9) if next(steps) == last_step else call(*given)

    os.fsync, os.replace = deadly(os.fsync), deadly(os.replace)
    try:
        rekey(str(folder), None, NEW)
        os._exit(0)
    finally:
        os._exit(1)


def test_a_kill_at_any_step_loses_nothing(tmp_path: Path) -> None:
    """The member was killed too, so its manifest is behind."""
    member = lived(tmp_path, None)
    member.start()
    member.write(2)
    member.kill()
    original = member.archive
    for step in itertools.count():
        member.archive = shutil.copytree(original, tmp_path / str(step))
        status = status_of_rekey(member.archive, step)
        assert status in (0, 9)
        if (member.archive / archive.REKEYED).exists():
            with pytest.raises(StorageError, match="run it again"):
                check(str(member.archive), NEW)
        elif (member.archive / archive.REKEYING).exists():
            assert check(str(member.archive)).problems == []
        rekey(str(member.archive), None, NEW)
        assert_whole(member, NEW, tmp_path / "work")
        if status == 0:
            break
    assert step > 15
    member.key = NEW
    assert_whole(member.live(1), NEW, tmp_path / "work")


def test_what_cannot_be_converted_is_not_changed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    member = lived(tmp_path, None)
    before = files_of(member.archive)
    with monkeypatch.context() as patched, pytest.raises(DiskFull, match="no room"):
        patched.setattr(archive, "LEFT_BYTES", 1 << 60)
        rekey(str(member.archive), None, NEW)
    with monkeypatch.context() as patched, pytest.raises(DamagedFile, match="new copy is not whole"):
        patched.setattr(archive_rekey, "sync_file", lambda path: flip(Path(path), 5000))
        rekey(str(member.archive), None, NEW)
    assert files_of(member.archive) == before
    flip(member.files("base-*")[0], 5000)
    with pytest.raises(DamagedFile, match="nothing was changed"):
        rekey(str(member.archive), None, NEW)


def test_the_commands_with_a_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def run(name: str, *words: object, status: int = 0) -> str:
        done = CliRunner().invoke(backup, [name, str(folder), *map(str, words)])
        assert done.exit_code == status, (done.output, done.exception)
        return done.output

    folder, key_file = tmp_path / "archive", tmp_path / "key"
    folder.mkdir()
    key_file.touch(0o600)
    key_file.write_text(NEW.to_hex())
    server = LiveServer(tmp_path, flags=("--archive-dir", str(folder)))
    with server, server.calls() as calls:
        calls.put(b"before", MARK)
        run("create", "--timeout", int(WAIT_S))
        with monkeypatch.context() as patched:
            patched.setattr("etcd_server.utl.backup.LOCK_TIMEOUT_S", 0)
            assert "stop it first" in run("rekey", "--new-archive-key-file", key_file, status=1)
    assert legible(folder)
    server.add_flags("--archive-key-file", str(key_file))
    with server, server.calls() as calls:
        wait_until(
            lambda: "the archive is not encrypted" in server.output, "the refusal of the plain archive"
        )
        calls.put(b"meanwhile", MARK)
        assert "expected either" in run("rekey", status=2)
        run("rekey", "--new-archive-key-file", key_file)
        monkeypatch.setenv("ETCD_ARCHIVE_KEY_FILE", str(key_file))
        run("create", "--keep-days", 1, "--timeout", int(WAIT_S))
        calls.put(b"after", MARK)
        page = requests.get(f"{server.url}/metrics", timeout=WAIT_S).text
        assert "\netcdpy_archive_encrypted 1" in page and "\netcdpy_data_encrypted 0" in page
    assert not legible(folder)
    assert run("verify").count("complete from") == 1 and run("list").count("/base-") >= 2
    query = ["SELECT value FROM keys", "--data-dir", archive.bases(str(folder))[-1].path]
    assert MARK.decode() in CliRunner().invoke(sql, [*query, "--data-key-file", str(key_file)]).output
    said = run("restore", "--data-dir", tmp_path / "new")
    assert "revision 4, 3 keys" in said and "is not encrypted" in said
