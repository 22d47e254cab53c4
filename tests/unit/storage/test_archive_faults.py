"""What the commands say about a damaged archive, and what is only an unfinished end."""

from __future__ import annotations

import os
import random
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.interchange.archive import check, inspecting, last_change
from etcd_server.raft.messages import EntryKind
from etcd_server.storage.archive import manifest
from etcd_server.storage.archive.folder import NotInArchive, bases, shown
from etcd_server.storage.archive.segments import Record, Writer, scan
from etcd_server.storage.errors import DamagedFile
from etcd_server.utl.backup import backup
from tests.archives import START_MS, Member, flip, keys_of, record_ends, restored
from tests.unit.machine.machines import Lab


@pytest.fixture
def member(tmp_path: Path) -> Member:
    """Segments from the entries 1, 11, 21 and 31 on, and base copies after 4, 14 and 34."""
    return Member(tmp_path / "own", 1).live()


def command(*words: object) -> Result:
    return CliRunner().invoke(backup, [*map(str, words)], catch_exceptions=False)


def test_each_flipped_byte_of_a_segment_is_damage_and_no_cut_is(tmp_path: Path) -> None:
    path = tmp_path / "segment"
    writer = Writer(str(path))
    writer.append([Record(index, 1, START_MS, 0, b"data" * index) for index in range(1, 5)])
    writer.close()
    whole, ends = path.read_bytes(), record_ends(path)
    for position in range(len(whole)):
        flip(path, position, position % 8)
        found = scan(str(path))
        assert found.damage == [max(end for end in (0, *ends) if end <= position)]
        assert sum(run.last.index - run.first.after_index for run in found.runs) == 3 + (position < ends[0])
        for content in (
            whole[:position],
            whole[: max(end for end in (0, *ends) if end <= position)] + bytes(999),
        ):
            path.write_bytes(content)
            assert scan(str(path)).damage == []
        path.write_bytes(whole)


def test_a_changed_manifest_is_never_read(member: Member) -> None:
    path, draw = member.archive / manifest.NAME, random.Random(1)
    whole = path.read_bytes()
    for _ in range(300):
        at = draw.randrange(len(whole))
        changed = bytes([whole[at] ^ draw.randrange(1, 256)])
        path.write_bytes(whole[:at] + draw.choice((b"", whole[at + 1 :], changed + whole[at + 1 :])))
        with pytest.raises(DamagedFile):
            manifest.load(str(member.archive))


def test_the_last_write_of_a_killed_server_can_be_unfinished(member: Member, tmp_path: Path) -> None:
    member.start()
    member.write(1)
    revision = member.lab.machine.revision
    member.write(1)
    member.kill()
    path = member.files("log-*")[-1]
    os.truncate(path, record_ends(path)[-3] + 40)
    assert command("verify", member.archive).exit_code == 0
    assert restored(member.archive, tmp_path / "work")[1] == keys_of(member.lab, revision)
    os.truncate(path, record_ends(path)[2])
    assert "the file is cut" in command("verify", member.archive).stderr


def test_verify_names_the_file_and_the_span(member: Member) -> None:
    path = member.files("log-*")[2]
    flip(path, record_ends(path)[2] + 40)
    done = command("verify", member.archive)
    assert done.exit_code == 1 and done.stdout.count("complete from") == 2
    assert f"{path}: the file is damaged at byte {record_ends(path)[2]}; the states after " in done.stderr
    again = shown(bases(str(member.archive))[-1].time_ms)
    assert f"(revision 43) and before {again} (revision 69) are lost: entries 22..34" in done.stderr
    assert command("verify", member.archive, "--allow-gaps").exit_code == 1


def test_verify_needs_no_temporary_folder(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(member.archive / "missing"))
    assert command("verify", member.archive).exit_code == 0
    member.files("log-*")[2].unlink()
    assert "are lost: entries 21..34" in command("verify", member.archive).stderr


def test_pruning_keeps_the_evidence_against_a_foreign_copy(tmp_path: Path) -> None:
    member = Member(tmp_path / "own", 1, is_former=True).live(2).live(1)
    foreign = Member(tmp_path / "other", 2, is_former=True).live(2).live(1).files("base-*")[-1]
    shutil.copy(foreign, member.files("base-*")[-1])
    with inspecting(str(member.archive)) as inspection:
        inspection.expire(member.now_ms)
    assert "are not of one history" in command("verify", member.archive).stderr
    assert restored(member.archive, tmp_path / "work", revision=30)[1] == keys_of(member.lab, 30)


def test_entries_of_one_time_are_not_restored_in_part(member: Member, tmp_path: Path) -> None:
    path = member.files("log-*")[2]
    os.truncate(path, record_ends(path)[2])
    time_ms = next(time_ms for time_ms, revision in member.revisions.items() if revision == 45)
    with pytest.raises(NotInArchive, match="revision 43"):
        restored(member.archive, tmp_path / "work", time_ms=time_ms)


def test_a_deletion_that_may_be_lost_is_not_passed_over(tmp_path: Path) -> None:
    member = Member(tmp_path / "own", 1).live(1)
    member.start()
    member.write(5)
    member.copy()
    member.stop()
    deleted = next(key for key in member.changes if member.lab.get(key) is None)
    present = next(key for key, found in member.changes.items() if member.lab.get(key) and found[-1] > 21)
    member.files("log-*")[1].unlink()
    path = str(tmp_path / "state.db")
    with pytest.raises(NotInArchive, match="among changes that are lost"):
        last_change(str(member.archive), path, deleted)
    assert last_change(str(member.archive), path, present) == member.changes[present][-1]


def test_every_way_gives_the_same_rows_after_a_compaction(tmp_path: Path) -> None:
    member = Member(tmp_path / "own", 1).live(1)
    member.start()
    compaction = command_pb2.Command(compaction=rpc_pb2.CompactionRequest(revision=20))
    data = command_pb2.Batch(commands=[compaction]).SerializeToString()
    assert member.appender is not None
    member.appender.append([Record(11, 1, member.now_ms, EntryKind.NORMAL.value, data)])
    member.lab.apply(compaction)
    member.lab.finish_compaction()
    restored(member.archive, tmp_path / "work")
    assert Lab(tmp_path / "work").content() == member.lab.content()


def test_a_gap_fails_unless_it_is_allowed(member: Member) -> None:
    member.start()
    member.write(1, is_archived=False)
    assert member.appender is not None
    member.appender.skip(len(member.log))
    member.write(1)
    assert command("verify", member.archive, "--allow-gaps").exit_code == 1, "the latest state is lost"
    member.copy()
    assert "entries 41..44 are not complete" in command("verify", member.archive).stderr
    allowed = command("verify", member.archive, "--allow-gaps")
    assert allowed.exit_code == 0 and allowed.stderr.startswith("Warning: the states after ")


def test_list_leaves_out_what_is_foreign(member: Member, tmp_path: Path) -> None:
    foreign = Member(tmp_path / "other", 2, start_ms=START_MS + 1).live(1).files("base-*")[0]
    shutil.copy(foreign, member.archive)
    member.files("log-*")[1].unlink()
    done = command("list", member.archive)
    assert done.stdout.count("\n") == 3 and foreign.name not in done.stdout
    assert foreign.name in done.stderr and "11.segment: the file is missing" in done.stderr


def test_pruning_keeps_the_last_good_way(member: Member, tmp_path: Path) -> None:
    first, second, third = member.files("base-*")
    flip(third, 5000)
    with inspecting(str(member.archive)) as inspection:
        removed = inspection.expire(member.now_ms)
    assert [Path(each).name for each in removed] == [first.name, f"log-{1:020d}.segment"]
    assert restored(member.archive, tmp_path / "work")[1] == keys_of(member.lab)
    member.start()
    member.write(1)
    member.copy()
    second.unlink()
    with inspecting(str(member.archive)) as inspection:
        inspection.expire(member.now_ms)
    member.write(1)
    member.stop()
    assert command("verify", member.archive).exit_code == 0, "the damaged and missing files have expired"


def test_create_prunes_nothing_after_a_damaged_copy(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    def serve(seconds: float) -> None:
        member.copy()
        flip(member.files("base-*")[-1], 5000)
        (member.archive / "create").unlink()

    member.start()
    monkeypatch.setattr("etcd_server.utl.backup.time.sleep", serve)
    monkeypatch.setattr("etcd_server.utl.backup.DAY_MS", -(10**13))
    done = command("create", member.archive, "--keep-days", 1)
    assert done.exit_code == 1 and "nothing was removed" in done.stderr and len(member.files("base-*")) == 4


def test_an_interrupted_pruning_is_no_damage(member: Member) -> None:
    first, second, _ = member.files("base-*")
    with pytest.raises(InterruptedError), manifest.removing(str(member.archive), [first.name, second.name]):
        first.unlink()
        raise InterruptedError
    found = check(str(member.archive))
    assert (found.problems, found.losses) == ([], [])
