"""Archives of a state machine without a server, written as the server does, or as release 8e58883 did."""

from __future__ import annotations

import random
import shutil
import struct
from pathlib import Path
from zlib import crc32

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.interchange.archive import Rebuilt, rebuild
from etcd_server.raft.messages import Entry, EntryKind
from etcd_server.storage import snapshot
from etcd_server.storage.archive import folder as archive
from etcd_server.storage.archive.appender import Appender
from etcd_server.storage.archive.claim import Claim
from etcd_server.storage.archive.segments import TIME_ONLY, Record, read
from etcd_server.storage.encryption import DataKey
from tests.unit.machine.machines import Lab

Keys = list[tuple[bytes, bytes, int]]
START_MS = 1_800_000_000_000
KEYS = [b"k%d" % number for number in range(12)]


def keys_of(lab: Lab, revision: int = 0) -> Keys:
    return [(kv.key, kv.value, kv.mod_revision) for kv in lab.range(b"\0", b"\0", revision=revision).kvs]


def restored(folder: Path, work: Path, **wanted: object) -> tuple[Rebuilt, Keys]:
    """What `rebuild` returns, and the keys of its state."""
    work.mkdir(exist_ok=True)
    found = rebuild(str(folder), str(work / "state.db"), **wanted)  # type: ignore[arg-type]
    lab = Lab(work)
    try:
        return found, keys_of(lab)
    finally:
        lab.machine.database.close()


def record_ends(path: Path) -> list[int]:
    """The offsets at which the records of a whole segment end, and that of the first one."""
    content, ends = path.read_bytes(), [8]
    while ends[-1] < len(content):
        ends.append(ends[-1] + 33 + struct.unpack_from("<I", content, ends[-1])[0])
    return ends


def flip(path: Path, position: int, bit: int = 0) -> None:
    content = bytearray(path.read_bytes())
    content[position] ^= 1 << bit
    path.write_bytes(content)


class Member:
    """A machine, its log and its archive. Two entries share each second of its clock.

    is_former: it writes neither manifest nor labels, with code of its own, so that the format is fixed.
    """

    def __init__(self, folder: Path, seed: int, *, is_former: bool = False, start_ms: int = START_MS) -> None:
        self.data, self.archive = folder / "data", folder / "archive"
        self.data.mkdir(parents=True)
        self.archive.mkdir()
        self.lab, self.draw, self.is_former = Lab(self.data), random.Random(seed), is_former
        self.log: list[Entry] = []
        self.cut_index = 0
        self.now_ms = start_ms
        self.revisions = {start_ms: 1}
        """Time in milliseconds -> the revision from then on."""
        self.changes: dict[bytes, list[int]] = {}
        """Key -> the revisions of its changes."""
        self.key: DataKey | None = None
        """That of the archive."""
        self.appender: Appender | None = None
        self._segment = Path()

    def first_index(self) -> int:
        return self.cut_index + 1

    def last_index(self) -> int:
        return len(self.log)

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        return self.log[low - 1 : high - 1] if low > self.cut_index else []

    def claim(self) -> Claim:
        """As a process that starts now finds it."""
        return Claim(str(self.data / "claim"), len(self.log))

    def start(self) -> None:
        if self.is_former:
            self._segment = self.archive / f"log-{len(self.log) + 1:020d}.segment"
            self._segment.write_bytes(b"etcdpyA1")
        else:
            self.appender = Appender(str(self.archive), self, self.claim(), self.key)

    def stop(self) -> None:
        if self.appender is not None:
            self.appender.note_time(self.now_ms)
            self.appender.end_segment()
        self.appender = None

    def kill(self) -> None:
        assert self.appender is not None
        self.appender.close()
        self.appender = None

    def write(self, seconds: int, *, is_archived: bool = True) -> None:
        for _ in range(seconds):
            self.now_ms += 1000
            entries = [self._commit(), self._commit()]
            self.revisions[self.now_ms] = self.lab.machine.revision
            if is_archived:
                self._append([Record(each.index, 1, self.now_ms, 0, each.data) for each in entries])

    def idle(self) -> None:
        self.now_ms += 10_000
        self._append([Record(len(self.log), 1, self.now_ms, TIME_ONLY, b"")])

    def copy(self) -> None:
        self.lab.machine.commit()
        made = snapshot.make(
            self.lab.machine.database.path, str(self.archive / archive.UNFINISHED_BASE), key=self.key
        )
        assert made is not None
        self.now_ms += 100
        name = f"base-{len(self.log):020d}-{self.lab.machine.revision}-{self.now_ms}.db"
        if self.appender is None:
            Path(made.path).rename(self.archive / name)
        else:
            self.appender.add_base(made, self.now_ms)

    def live(self, runs: int = 4) -> Member:
        """A segment for each run of the server, and a base copy within each but the third."""
        for number in range(runs):
            self.start()
            self.write(2)
            if number != 2:
                self.copy()
            self.write(2)
            self.idle()
            self.write(1)
            self.stop()
        return self

    def fork(self, folder: Path, seed: int) -> Member:
        """A copy of the stopped member and of its archive, which has another future."""
        other = Member(folder, seed, is_former=self.is_former, start_ms=self.now_ms + 7)
        shutil.copytree(self.archive, other.archive, dirs_exist_ok=True)
        if not self.is_former:
            shutil.copy(self.data / "claim", other.data)
        other.log = list(self.log)
        for entry in self.log:
            other.lab.apply(*command_pb2.Batch.FromString(entry.data).commands)
        return other

    def files(self, pattern: str) -> list[Path]:
        return sorted(self.archive.glob(pattern))

    def _commit(self) -> Entry:
        commands = []
        for key in self.draw.sample(KEYS, 2):
            if self.lab.get(key) is not None and self.draw.random() < 0.3:
                commands.append(command_pb2.Command(delete_range=rpc_pb2.DeleteRangeRequest(key=key)))
            else:
                put = rpc_pb2.PutRequest(key=key, value=self.draw.randbytes(20))
                commands.append(command_pb2.Command(put=put))
            self.changes.setdefault(key, []).append(self.lab.machine.revision + len(commands))
        self.lab.apply(*commands)
        data = command_pb2.Batch(commands=commands).SerializeToString()
        self.log.append(Entry(len(self.log) + 1, 1, EntryKind.NORMAL, data))
        return self.log[-1]

    def _append(self, records: list[Record]) -> None:
        if self.appender is not None:
            self.appender.append(records)
            return
        with self._segment.open("ab") as file:
            for each in records:
                checked = struct.pack("<QQQB", each.index, each.term, each.time_ms, each.kind) + each.data
                file.write(struct.pack("<II", len(each.data), crc32(checked)) + checked)


def last_entry(folder: str) -> tuple[Record | None, int]:
    """The last entry, None if there is none, and the last time in the archive."""
    time_ms = 0
    for segment in reversed(archive.segments(folder)):
        entry = None
        for record in read(segment.path):
            time_ms = max(time_ms, record.time_ms)
            if record.kind != TIME_ONLY:
                entry = record
        if entry is not None:
            return entry, time_ms
    return None, time_ms
