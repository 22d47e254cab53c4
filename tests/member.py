"""A whole member without a wire, threads or a clock: the engine over real files.

Its effects are carried out immediately, and the test sets the time. `Member.call` runs turns until a request
is answered; it returns the parsed response or raises the error that a client would receive.
"""

from __future__ import annotations

import random
from contextlib import suppress
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

from etcd_server.api.errors import EtcdError
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.apply import Machine
from etcd_server.machine.reading import answer
from etcd_server.raft.messages import Entry, EntryKind, HardState
from etcd_server.raft.node import Node
from etcd_server.raft.state import Config
from etcd_server.services.access.passwords import perform
from etcd_server.services.access.tokens import SignedTokens
from etcd_server.services.member.engine import Engine
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.events import STREAM_MESSAGE, STREAM_OPEN, Batch, Effects, whole
from etcd_server.services.turn.state import Settings
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.errors import StorageError
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.reading import StateReader
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION

MEMBER_ID = 0x8E9E05C52164694D
CLUSTER_ID = 0xCDF818194E3A8C32
CALLER = Caller(CallerKind.CLIENT)


class Member:
    """One member in one folder; create another on the same folder to restart it.

    vfs: name of the SQLite VFS to use. seed: of the engine's random numbers; use a new one after a crash,
    because the IDs of proposals must differ from those of the previous process.
    """

    def __init__(
        self,
        folder: Path,
        *,
        vfs: str | None = None,
        seed: int = 2,
        signed_tokens: SignedTokens | None = None,
        **settings: Any,
    ) -> None:
        self.now = 1000.0
        self._signed_tokens = signed_tokens
        self.settings = Settings(cluster_id=CLUSTER_ID, member_id=MEMBER_ID, **settings)
        self._opened: list[RaftLog | StateDatabase | StateReader] = []
        try:
            self._start(folder, vfs, seed)
        except BaseException:
            self.abandon()
            raise

    def _start(self, folder: Path, vfs: str | None, seed: int) -> None:
        self.log = RaftLog.open(str(folder / "raft.db"), journal_size_bytes=1 << 16, vfs=vfs)
        self._opened.append(self.log)
        self.database = StateDatabase.open(
            str(folder / "state.db"), STATE_SCHEMA, STATE_SCHEMA_VERSION, vfs=vfs
        )
        self._opened.append(self.database)
        self._reader = StateReader.open(self.database.path, vfs=vfs)
        self._opened.append(self._reader)
        machine = Machine(self.database)
        self.log.check_joins(machine.applied_index)
        if self.log.last_index() == 0:
            change = command_pb2.ConfChange(
                kind=command_pb2.ConfChange.ADD_VOTER,
                member=rpc_pb2.Member(ID=MEMBER_ID, name="default", peerURLs=["http://localhost:2380"]),
            )
            entry = Entry(1, 1, EntryKind.CONF_CHANGE, change.SerializeToString())
            self.log.append(HardState(1, 0, 1), [entry])
        voters = tuple(member.ID for member in machine.members.all())
        config = Config(
            member_id=MEMBER_ID,
            voters=voters,
            hard_state=self.log.initial()[0],
            applied_index=machine.applied_index,
        )
        self.engine = Engine(
            settings=self.settings,
            node=Node(config, self.log, random.Random(1)),
            log_storage=self.log,
            machine=machine,
            random=random.Random(seed),
            signed_tokens=self._signed_tokens,
        )
        self.answers: dict[int, bytes | EtcdError] = {}
        self.delivered: dict[int, list[bytes]] = {}
        self.ended: dict[int, EtcdError | None] = {}
        self._next_id = 1
        self._persisted = 0
        self._has_more_work = False
        for _ in range(20):
            self.turn(Batch(ticks=1))
            if self.engine.is_ready:
                return
        raise AssertionError("the member does not become ready")

    def turn(self, batch: Batch | None = None) -> Effects:
        """One turn, and further ones until everything is persisted."""
        self._has_more_work = False
        effects = self.engine.handle(batch if batch is not None else Batch(), self.now)
        self._perform(effects)
        while self._persisted:
            number, self._persisted = self._persisted, 0
            self._perform(self.engine.persisted(number, self.now, effects))
        return effects

    def settle(self) -> None:
        """Run turns until the member does not ask for another one."""
        self.turn()
        while self._has_more_work:
            self.turn()

    def _perform(self, effects: Effects) -> None:
        self._has_more_work |= effects.more_work
        for ready in effects.persist:
            self.log.append(ready.hard_state, ready.entries)
            self._persisted = ready.number
        self.answers.update((call_id, whole(answer)) for call_id, answer in effects.answers)
        for stream_id, message in effects.deliveries:
            self.delivered.setdefault(stream_id, []).append(whole(message))
        self.ended.update(effects.ended)
        if effects.cut_log_to:
            self.log.cut(effects.cut_log_to)
        if effects.long_reads:
            answered = [(call_id, answer(self._reader, request)) for call_id, request in effects.long_reads]
            self._perform(self.engine.handle(Batch(long_reads=answered), self.now))
        if effects.passwords:
            results = [(work.number, perform(work)) for work in effects.passwords]
            self.turn(Batch(passwords=results))

    def pass_time(self, seconds: float) -> None:
        """Advance the time, one heartbeat interval at a time."""
        end = self.now + seconds
        while self.now < end:
            self.now += self.settings.heartbeat_interval_s
            self.turn(Batch(ticks=1))

    def send(self, path: str, *requests: Message, caller: Caller = CALLER) -> list[int]:
        """Send several calls in one turn; returns their IDs."""
        calls = [(number, request, caller) for number, request in enumerate(requests, self._next_id)]
        self._next_id += len(requests)
        self.turn(Batch(calls={path: calls}))
        return [call[0] for call in calls]

    def result(self, path: str, call_id: int) -> Any:
        """The response to an answered call; raises its error."""
        answer = self.answers.pop(call_id)
        if isinstance(answer, EtcdError):
            raise answer
        return METHODS[path].response.FromString(answer)

    def call(self, path: str, request: Message, caller: Caller = CALLER) -> Any:
        [call_id] = self.send(path, request, caller=caller)
        return self.result(path, call_id)

    def open(self, path: str, *requests: Message, caller: Caller = CALLER) -> int:
        """Open a stream with its first messages; returns its ID."""
        stream_id = self._next_id
        self._next_id += 1
        self.turn(Batch(streams=[(STREAM_OPEN, stream_id, (path, caller))]))
        self.say(stream_id, *requests)
        return stream_id

    def say(self, stream_id: int, *requests: Message) -> None:
        self.turn(Batch(streams=[(STREAM_MESSAGE, stream_id, request) for request in requests]))

    def heard(self, stream_id: int, path: str) -> list[Any]:
        """The responses on a stream since the last call."""
        return [METHODS[path].response.FromString(message) for message in self.delivered.pop(stream_id, [])]

    def abandon(self) -> None:
        """Close the files as a crash would, and ignore errors of the disk."""
        for opened in self._opened:
            with suppress(StorageError):
                opened.close()

    def close(self) -> None:
        self.engine.stop()
        self._reader.close()
        self.database.close()
        self.log.close()
