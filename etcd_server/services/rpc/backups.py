"""etcdserverpb.Maintenance: Snapshot, which sends the state to a client as a database file of etcd.

The file is written and read beside the loop (`Effects.backups`, `runtime/snapshots/backups.py`). Here a
stream requests one part after the other, and none while its client reads too slowly, so a client determines
neither how long the state is read nor how much memory is used.

The role root is needed until the last part is sent.

In the code these snapshots are called backups, because the snapshots for other members are different files.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from etcd_server.api import errors
from etcd_server.api.keys import Interval
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.service import Parts, Service, StreamHandler
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import BackupPart

SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
EVERYTHING = Interval(b"", None)
"""More than all keys, so that only the role root may read it."""
MAX_BACKUPS = 2
"""The limit for a member at the same time. Each needs space for a copy of the data, and a processor for
seconds."""


@dataclass(slots=True)
class Progress:
    """A running backup. is_waiting: a part has been requested and has not arrived yet."""

    is_waiting: bool = True
    is_paused: bool = False


class Backups(Service):
    """The Snapshot RPC of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._access = parts.access
        self._callers: dict[int, Caller] = {}
        self._running: dict[int, Progress] = {}

    def open(self, stream_id: int, caller: Caller) -> None:
        self._callers[stream_id] = caller

    def request(self, stream_id: int, request: rpc_pb2.SnapshotRequest) -> None:
        state = self._state
        try:
            if state.machine.auth.enabled:
                self._callers[stream_id] = self._access.check(SNAPSHOT, request, self._callers[stream_id])
            if len(self._running) >= MAX_BACKUPS:
                raise errors.TooManyRequests
            if state.is_device_full:
                raise errors.DeviceFull
        except errors.EtcdError as error:
            state.turn.effects.ended.append((stream_id, error))
            return
        self._running[stream_id] = Progress()
        state.turn.effects.backups += (stream_id,)

    def take(self, parts: Iterable[BackupPart]) -> None:
        """Send the parts that have been read, and request the next ones."""
        effects = self._state.turn.effects
        for stream_id, part in parts:
            progress = self._running.get(stream_id)
            if progress is None:
                continue
            progress.is_waiting = False
            refusal = self._access.may_read(self._callers[stream_id], EVERYTHING)
            if refusal is not None:
                effects.ended.append((stream_id, refusal))
            elif isinstance(part, bytes):
                effects.deliveries.append((stream_id, part))
                self._go_on(stream_id, progress)
            else:
                effects.ended.append((stream_id, part))

    def _go_on(self, stream_id: int, progress: Progress) -> None:
        if not progress.is_waiting and not progress.is_paused:
            progress.is_waiting = True
            self._state.turn.effects.backup_steps += ((stream_id, True),)

    def pause(self, stream_id: int) -> None:
        if stream_id in self._running:
            self._running[stream_id].is_paused = True

    def resume(self, stream_id: int) -> None:
        if stream_id in self._running:
            self._running[stream_id].is_paused = False
            self._go_on(stream_id, self._running[stream_id])

    def close(self, stream_id: int) -> None:
        self._callers.pop(stream_id, None)
        if self._running.pop(stream_id, None) is not None:
            self._state.turn.effects.backup_steps += ((stream_id, False),)

    streams = {SNAPSHOT: StreamHandler(request, close, open, pause=pause, resume=resume, for_learners=True)}
