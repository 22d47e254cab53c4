"""Archives: states are rebuilt as they were; damage, gaps and incomplete records are found."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.interchange.archive import last_change, ranges, rebuild
from etcd_server.storage import snapshot
from etcd_server.storage.archive import folder as archive
from etcd_server.storage.archive.folder import NotInArchive
from etcd_server.storage.archive.segments import TIME_ONLY, Record, Writer, read
from tests.archives import last_entry
from tests.unit.machine.machines import Lab


def put(key: bytes, value: bytes) -> command_pb2.Command:
    return command_pb2.Command(put=rpc_pb2.PutRequest(key=key, value=value))


class Archived:
    """A machine whose entries are archived; entry n is of the time 1000 n."""

    def __init__(self, folder: Path) -> None:
        (folder / "lab").mkdir()
        self.lab = Lab(folder / "lab")
        self.folder = str(folder / "archive")
        Path(self.folder).mkdir()
        self.contents: dict[int, str] = {}
        """Time in milliseconds -> hash of all rows."""
        self.open()

    def open(self) -> None:
        self.writer = Writer(archive.segment_path(self.folder, self.lab.machine.applied_index + 1))

    def apply(self, *commands: command_pb2.Command, is_archived: bool = True) -> None:
        self.lab.apply(*commands)
        index = self.lab.machine.applied_index
        if is_archived:
            data = command_pb2.Batch(commands=commands).SerializeToString()
            self.writer.append([Record(index, 1, index * 1000, 0, data)])
        self.contents[index * 1000] = self.lab.content()

    def copy(self) -> None:
        self.lab.machine.commit()
        path = f"{self.folder}/{archive.UNFINISHED_BASE}"
        made = snapshot.make(self.lab.machine.database.path, path)
        assert made is not None
        archive.add_base(self.folder, made, self.lab.machine.applied_index * 1000)


@pytest.fixture
def archived(tmp_path: Path) -> Archived:
    made = Archived(tmp_path)
    made.apply(put(b"a", b"1"))
    made.copy()
    for number in range(2, 20):
        if number == 10:
            made.copy()
            made.open()
        delete = command_pb2.Command(delete_range=rpc_pb2.DeleteRangeRequest(key=b"b"))
        grant = command_pb2.Command(lease_grant=rpc_pb2.LeaseGrantRequest(ID=number, TTL=9))
        more: Sequence[command_pb2.Command] = (grant, put(b"b", b"%d" % number)) if number % 2 else (delete,)
        made.apply(put(b"a", b"%d" % number), *more, put(b"c%d" % number, b""))
    return made


def rows_at(path: Path) -> str:
    lab = Lab(path)
    try:
        return lab.content()
    finally:
        lab.machine.database.close()


def test_the_rows_of_any_time_are_those_that_the_member_had(archived: Archived, tmp_path: Path) -> None:
    for time_ms, content in archived.contents.items():
        if time_ms < 19_000:
            found = rebuild(archived.folder, str(tmp_path / "state.db"), time_ms=time_ms + 999)
            assert (found.time_ms, rows_at(tmp_path)) == (time_ms, content)
    rebuild(archived.folder, str(tmp_path / "state.db"))
    assert rows_at(tmp_path) == archived.contents[19_000]


def test_every_revision_also_within_an_entry(archived: Archived, tmp_path: Path) -> None:
    for revision in range(2, archived.lab.machine.revision + 1, 3):
        found = rebuild(archived.folder, str(tmp_path / "state.db"), revision=revision)
        assert found.revision == revision
        lab = Lab(tmp_path)
        assert lab.range(b"\0", b"\0").kvs == archived.lab.range(b"\0", b"\0", revision=revision).kvs
        lab.machine.database.close()


def test_before_the_last_change_of_a_key(archived: Archived, tmp_path: Path) -> None:
    path = str(tmp_path / "state.db")
    kv = archived.lab.get(b"c5")
    assert kv is not None  # Changed only before the last base copy.
    assert last_change(archived.folder, path, b"c5") == kv.mod_revision
    deleted = last_change(archived.folder, path, b"b", time_ms=18_000)
    assert archived.lab.get(b"b", revision=deleted) is None
    assert archived.lab.get(b"b", revision=deleted - 1) is not None
    with pytest.raises(NotInArchive, match="no change of this key"):
        last_change(archived.folder, path, b"other")


def test_what_is_not_in_the_archive(archived: Archived, tmp_path: Path) -> None:
    path = str(tmp_path / "state.db")
    for wanted, text in (
        ({"revision": 1}, "it begins at 1970-01-01T00:00:01.000Z, revision 2"),
        ({"time_ms": 999}, "it begins at"),
        ({"revision": 1000}, "it ends, or has a gap, after 1970-01-01T00:00:19.000Z"),
        ({"time_ms": 19_001}, "it ends, or has a gap, after"),
    ):
        with pytest.raises(NotInArchive, match=text):
            rebuild(archived.folder, path, **wanted)
    archived.writer.append([Record(19, 1, 25_000, TIME_ONLY, b"")])
    assert rebuild(archived.folder, path, time_ms=24_000).time_ms == 19_000
    assert rebuild(archived.folder, path, time_ms=25_000).time_ms == 25_000


def test_a_gap_is_closed_by_the_next_base_copy(archived: Archived, tmp_path: Path) -> None:
    archived.apply(put(b"lost", b""), is_archived=False)
    archived.open()
    archived.apply(put(b"a", b"later"))
    archived.copy()
    archived.apply(put(b"a", b"last"))
    path = str(tmp_path / "state.db")
    with pytest.raises(NotInArchive, match="has a gap"):
        rebuild(archived.folder, path, time_ms=20_500)
    assert rebuild(archived.folder, path).time_ms == 22_000
    found, problems = ranges(archived.folder)
    assert [(each.begin_ms, each.end_ms) for each in found] == [(1000, 19_000), (21_000, 22_000)]
    assert problems == []


def test_a_damaged_base_copy_is_reported(archived: Archived) -> None:
    base = archive.bases(archived.folder)[0]
    with open(base.path, "r+b") as file:
        file.seek(4096 * 3 + 100)
        file.write(b"damage")
    found, (problem,) = ranges(archived.folder)
    assert base.path in problem
    assert [(each.begin_ms, each.end_ms) for each in found] == [(9000, 19_000)]


def test_an_incomplete_record_ends_a_segment(tmp_path: Path) -> None:
    path = tmp_path / "segment"
    records = [Record(index, 1, 5, 0, bytes(index)) for index in range(1, 4)]
    writer = Writer(str(path))
    writer.append(records)
    writer.close()
    whole = path.read_bytes()
    assert list(read(str(path))) == records
    for size_bytes in range(len(whole)):
        path.write_bytes(whole[:size_bytes])
        found = list(read(str(path)))
        assert found == records[: len(found)] and len(found) < 3
    for position in range(len(whole)):
        damaged = bytearray(whole)
        damaged[position] ^= 0x10
        path.write_bytes(damaged)
        found = list(read(str(path)))
        assert found == records[: len(found)] and len(found) < 3


def test_old_files_are_removed(archived: Archived, tmp_path: Path) -> None:
    assert archive.expire(archived.folder, 8999) == []
    assert len(archive.expire(archived.folder, 9000)) == 2
    assert rebuild(archived.folder, str(tmp_path / "state.db"), time_ms=9500).time_ms == 9000
    assert archive.expire(archived.folder, 10**12) == []
    last, _ = last_entry(archived.folder)
    assert last is not None and replace(last, data=b"") == Record(19, 1, 19_000, 0, b"")
