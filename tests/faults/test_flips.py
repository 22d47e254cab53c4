"""One flipped byte in any file of a data directory, after a stop and after a kill.

Either the damage is reported in one line, at the start or when it is read, or it has no effect: wrong data is
never served. `verify` finds the damage whenever the member would refuse it.

`FLIPS=200` tries 200 bytes of each file; a normal test run takes fewer.
"""

from __future__ import annotations

import os
import random
import shutil
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.apply import Machine
from etcd_server.raft.messages import Entry, EntryKind, HardState
from etcd_server.startup.identify import known, settle
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.directory.identity import Identity
from etcd_server.storage.errors import StorageError, translated
from etcd_server.storage.install import recover
from etcd_server.storage.maintenance import StateMaintenance
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION
from etcd_server.storage.verify import verify

FLIPS = int(os.environ.get("FLIPS", "12"))
PAGE_BYTES = 4096
IDENTITY = Identity(0x8E9E05C52164694D, 0xCDF818194E3A8C32)
TABLES = ("revisions", "current", "history", "leases", "members", "removed_members", "alarms", "meta")


class Member(NamedTuple):
    """The files of a member, opened in the same way as at a start."""

    log: RaftLog
    machine: Machine

    @classmethod
    def open(cls, data_dir: Path, stack: ExitStack) -> Member:
        directory = DataDirectory.open(data_dir)
        stack.callback(directory.close)
        directory.check_log_is_there()
        log = RaftLog.open(directory.raft_log_path, journal_size_bytes=0)
        stack.callback(log.close)
        recover(directory, log)
        database = StateDatabase.open(directory.state_path, STATE_SCHEMA, STATE_SCHEMA_VERSION)
        stack.callback(database.close)
        machine = Machine(database)
        log.check_joins(machine.applied_index)
        settle(directory.path, log, known(directory.path, log) or IDENTITY)
        member = cls(log, machine)
        if machine.applied_index < log.last_index():
            for entry in log.entries(machine.applied_index + 1, log.last_index() + 1, 1 << 30):
                member.apply(entry)
            machine.commit()
        return member

    def append(self, data: command_pb2.Batch | command_pb2.ConfChange) -> None:
        index = self.log.last_index() + 1
        kind = EntryKind.NORMAL if isinstance(data, command_pb2.Batch) else EntryKind.CONF_CHANGE
        entry = Entry(index, 3, kind, data.SerializeToString())
        self.log.append(HardState(3, IDENTITY.member_id, index), [entry])
        self.apply(entry)

    def apply(self, entry: Entry) -> None:
        if entry.kind == EntryKind.NORMAL:
            commands = command_pb2.Batch.FromString(entry.data).commands
            self.machine.apply(entry.index, entry.term, commands)
        else:
            change = command_pb2.ConfChange.FromString(entry.data)
            self.machine.apply_conf_change(entry.index, entry.term, change)

    def put(self, number: int) -> None:
        """Write to one of a few keys, usually a short value, sometimes a long one."""
        puts = [rpc_pb2.PutRequest(key=b"key %03d" % (number % 90), value=b"%d " % number * 20, lease=7)]
        if number % 10 == 0:
            puts.append(rpc_pb2.PutRequest(key=b"long %d" % (number % 40), value=b"%d," % number * 3000))
        self.append(command_pb2.Batch(commands=[command_pb2.Command(put=put) for put in puts]))

    def everything(self) -> dict[str, Any]:
        """All data that a client or another member could read."""
        execute = self.machine.database.connection.execute
        told: dict[str, Any] = {table: execute(f'SELECT * FROM "{table}"').fetchall() for table in TABLES}
        hard_state, first, last = self.log.initial()
        told["log"] = (hard_state.term, hard_state.vote, self.log.entries(first, last + 1, 1 << 30))
        told["identity"] = self.log.identity()
        return told


class Damaged(NamedTuple):
    """A directory whose copies are damaged, and its content."""

    path: Path
    was: str
    holds: dict[str, Any]


@pytest.fixture(scope="module", params=["stopped", "killed"])
def original(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Damaged:
    """The directory of a member that has run for a while. Its log has been cut. After a kill, both journals
    have pages that are already in the files, and pages that are not."""
    path, kept = tmp_path_factory.mktemp("member") / "data", tmp_path_factory.mktemp("kept") / "data"
    with ExitStack() as stack:
        member = Member.open(path, stack)
        keeper = StateMaintenance.open(str(path / "state.db"))
        stack.callback(keeper.close)
        grant = rpc_pb2.LeaseGrantRequest(ID=7, TTL=600)
        member.append(command_pb2.Batch(commands=[command_pb2.Command(lease_grant=grant)]))
        first = rpc_pb2.Member(ID=IDENTITY.member_id, name="m1", peerURLs=["http://10.0.0.1:2380"])
        member.append(command_pb2.ConfChange(kind=command_pb2.ConfChange.ADD_VOTER, member=first))
        for number in range(400):
            member.put(number)
            if number % 20 == 0:
                member.machine.commit()
            if number == 300:
                keeper.checkpoint()
                member.machine.database.restart_journal()
                member.log.cut(200)
                member.log.checkpoint()
            if number == 370:
                keeper.checkpoint()
                member.log.checkpoint()
        member.machine.commit()
        assert member.machine.database.connection.pragma("freelist_count") == 0
        if request.param == "killed":
            shutil.copytree(path, kept, ignore=lambda *_: ["state.db-shm", "raft.db-shm"])
    if request.param == "stopped":
        shutil.copytree(path, kept, ignore=lambda *_: ["state.db-shm", "raft.db-shm"])
    copy = shutil.copytree(kept, kept.with_name("copy"))
    with ExitStack() as stack:
        return Damaged(kept, request.param, Member.open(copy, stack).everything())


def outcome(data_dir: Path, holds: dict[str, Any]) -> str:
    """The result of a start with this directory, and of reading all data. Errors other than StorageError
    would be shown as a traceback, so they fail the test."""
    try:
        with ExitStack() as stack:
            member = Member.open(data_dir, stack)
            with translated(str(data_dir / "state.db")):  # as in the main loop
                told = member.everything()
    except StorageError as error:
        assert "\n" not in str(error)
        return "refused"
    wrong = [name for name, value in holds.items() if told[name] != value]
    return f"served wrong: {', '.join(wrong)}" if wrong else "right"


def flip(path: Path, position: int, bits: int) -> None:
    with path.open("r+b") as file:
        file.seek(position)
        (byte,) = file.read(1)
        file.seek(position)
        file.write(bytes([byte ^ bits]))


FOUND_IF_ANYWHERE = {"state.db", "identity", "format"}
"""Of a member that was stopped: these hold nothing that is not in use."""


@pytest.mark.parametrize("name", ["state.db", "state.db-wal", "raft.db", "raft.db-wal", "identity", "format"])
def test_a_flipped_byte(name: str, original: Damaged, tmp_path: Path) -> None:
    if not (original.path / name).exists():
        pytest.skip("a member that was stopped has no such file")
    choice = random.Random(f"{name} {original.was}")
    found: Counter[tuple[str, bool]] = Counter()
    for number in range(FLIPS):
        data_dir = Path(shutil.copytree(original.path, tmp_path / "data"))
        position, bits = choice.randrange((data_dir / name).stat().st_size), choice.randrange(1, 256)
        flip(data_dir / name, position, bits)
        is_sound = is_found_sound(data_dir)
        how = outcome(data_dir, original.holds)
        what = f"flip {number} of {name}: byte {position} ^ {bits}: {how}, verify: {is_sound}"
        assert how == "right" or (how == "refused" and not is_sound), what
        assert not is_sound or original.was == "killed" or name not in FOUND_IF_ANYWHERE, what
        found[how, is_sound] += 1
        shutil.rmtree(data_dir)
    print(original.was, name, dict(found))


def is_found_sound(data_dir: Path) -> bool:
    try:
        return verify(data_dir).is_sound
    except StorageError:
        return False


def test_a_lost_page(original: Damaged, tmp_path: Path) -> None:
    """A page of zeros has a valid checksum, but `verify` finds it."""
    if original.was == "killed":
        pytest.skip("the journal may have the page, too")
    size_bytes = (original.path / "state.db").stat().st_size
    data_dir = Path(shutil.copytree(original.path, tmp_path / "data"))
    path = data_dir / "state.db"
    content = path.read_bytes()
    pages = range(size_bytes // PAGE_BYTES)
    for page in [0, *random.Random("pages").sample(pages, min(len(pages), 4 * FLIPS))]:
        begin, end = page * PAGE_BYTES, (page + 1) * PAGE_BYTES
        path.write_bytes(content[:begin] + bytes(PAGE_BYTES) + content[end:])
        assert not verify(data_dir).is_sound, f"page {page + 1}"
