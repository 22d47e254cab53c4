"""Writes the snapshots that clients request, as files of etcd, and reads them in parts.

Each has a thread, which starts a process (`interchange/export.py`) and waits for it. The process has its own
interpreter lock, so the loop is not delayed. The file has no name: it is gone when the client has it, when
the client disconnects, and after a crash. If the member has a data key, the file is encrypted with a key that
exists only for it. The process gets both keys on its standard input.

Writing and sending pause only while the member serves other clients.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from math import inf
from pathlib import Path
from queue import SimpleQueue
from typing import BinaryIO

import etcd_server
from etcd_server.api.errors import DeviceFull, EtcdError, Internal
from etcd_server.api.proto import rpc_pb2
from etcd_server.interchange import pacing
from etcd_server.runtime.disk_maintenance import lowest_room_bytes
from etcd_server.runtime.reports import Post, start_thread
from etcd_server.services.turn.events import Effects
from etcd_server.storage.cipher_file import transformed
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.encryption import DataKey
from etcd_server.storage.errors import StorageError

log = logging.getLogger("etcd_server")

SMALLEST_PART_BYTES, LARGEST_PART_BYTES = 64 * 1024, 1024 * 1024
"""Small if possible, because the loop converts each part to JSON for clients of the gateway."""
IDLE_PART_BYTES = 256 * 1024
"""While there are no other clients."""
LEAST_BYTES_PER_S = 25_000_000
PAUSE_S = 0.001
"""Between two parts while there are other clients: 60 MB/s at most, so that they are not delayed."""
REPORT_INTERVAL_S = pacing.REPORT_HOLDS_S / 10
"""The loop tells a process about other clients at most this often."""
TRAILER_BYTES = 32
_PROGRAM = (
    "import os, sys; sys.path[:] = sys.argv[4:]; del sys.argv[4:]; "
    "from etcd_server.interchange.pacing import begin; begin({reports}); "
    "from etcd_server.interchange.export import main; os._exit(main())"
)


def part_bytes(interval_s: float) -> int:
    """The size of a part, if the one before it took this long. The loop takes one part in a turn, and the
    turns of a busy member are long."""
    return max(SMALLEST_PART_BYTES, min(int(interval_s * LEAST_BYTES_PER_S), LARGEST_PART_BYTES))


@dataclass(frozen=True, slots=True)
class BackupRead:
    """The next part of the backup of a stream, a serialised SnapshotResponse; None after the last one."""

    stream_id: int
    part: bytes | EtcdError | None


class Backups:
    """The running backups of one member."""

    def __init__(
        self,
        directory: DataDirectory,
        post: Post,
        storage_version: str,
        observe_s: Callable[[float, float], None],
    ) -> None:
        """storage_version: the release of etcd whose layout the files have. observe_s: called for each
        backup, in its thread, with the time to write its file and its whole duration."""
        self._observe_s = observe_s
        self._directory = directory
        self._post = post
        self._version = storage_version
        self._running: dict[int, Backup] = {}

    @property
    def running(self) -> int:
        """The number of clients that are receiving a snapshot."""
        return len(self._running)

    def perform(self, effects: Effects) -> None:
        """Start, continue and end backups. The state must have been committed."""
        for stream_id in effects.backups:
            self._running[stream_id] = Backup(
                stream_id, self._directory, self._post, self._version, self._observe_s
            )
        for stream_id, is_wanted in effects.backup_steps:
            if is_wanted:
                self._running[stream_id].go_on()
            else:
                self._running.pop(stream_id).end()
        # A follower writes the entries for the clients of other members.
        if effects.answers or effects.persist or effects.long_reads:
            for backup in self._running.values():
                backup.report_clients()

    @contextmanager
    def state_closed(self) -> Iterator[None]:
        """Keep state.db closed: the backups that are being written fail."""
        for backup in self._running.values():
            backup.stop_writing()
        for backup in self._running.values():
            backup.wait_for_writing()
        yield

    def close(self) -> None:
        for backup in self._running.values():
            backup.end()


class Backup:
    """One backup, and its thread."""

    def __init__(
        self,
        stream_id: int,
        directory: DataDirectory,
        post: Post,
        version: str,
        observe_s: Callable[[float, float], None],
    ) -> None:
        self._observe_s = observe_s
        self._stream_id = stream_id
        self._directory = directory
        self._post = post
        self._version = version
        self._wanted: SimpleQueue[bool] = SimpleQueue()
        self._starting = threading.Lock()
        self._is_stopped = False
        self._process: subprocess.Popen[bytes] | None = None
        self._reports: int | None = None
        """The pipe for `pacing.py`, while the process runs."""
        self._reporting = threading.Lock()
        self._reported_s = -inf
        self._file_key = None if directory.key is None else DataKey.random()
        start_thread("backup", self._run, post)

    def go_on(self) -> None:
        """Read the next part."""
        self._wanted.put(True)

    def report_clients(self) -> None:
        """Tell the writing process that the member is serving other clients."""
        now = time.monotonic()
        if now - self._reported_s < REPORT_INTERVAL_S:
            return
        self._reported_s = now
        with self._reporting, suppress(BlockingIOError):  # The pipe can be full of reports.
            if self._reports is not None:
                os.write(self._reports, b".")

    @property
    def _expects_clients(self) -> bool:
        return time.monotonic() - self._reported_s < pacing.REPORT_HOLDS_S

    def end(self) -> None:
        """End the backup: the client has the whole file, or has disconnected."""
        self.stop_writing()
        self._wanted.put(False)

    def stop_writing(self) -> None:
        """End the process that reads state.db, if it is running."""
        with self._starting:
            self._is_stopped = True
            if self._process is not None:
                self._process.kill()

    def wait_for_writing(self) -> None:
        """Wait until the process has ended. Only after `stop_writing`."""
        if self._process is not None:
            self._process.wait()

    def _run(self) -> None:
        end: EtcdError | None = None
        begun_s = time.monotonic()
        try:
            self._directory.make_snapshot_directory()
            self._check_room()
            with tempfile.TemporaryFile(dir=self._directory.snapshot_path) as file:
                with self._pipe_for_reports() as reports:
                    size_bytes = self._write(file, reports)
                writing_s = time.monotonic() - begun_s
                log.info("sending database snapshot to client", extra={"total-bytes": size_bytes})
                if not self._send(file, size_bytes):
                    return
                self._observe_s(writing_s, time.monotonic() - begun_s)
                log.info("successfully sent database snapshot to client", extra={"total-bytes": size_bytes})
        except EtcdError as error:
            end = error
        except (StorageError, OSError) as error:
            if not self._is_stopped:
                log.warning("failed to send database snapshot to client", extra={"error": str(error)})
            end = Internal()
        self._post(BackupRead(self._stream_id, end))

    def _check_room(self) -> None:
        size_bytes = os.path.getsize(self._directory.state_path) + 2 * lowest_room_bytes(self._directory)
        if self._directory.free_size_bytes() < size_bytes:
            raise DeviceFull

    @contextmanager
    def _pipe_for_reports(self) -> Iterator[int]:
        """The end of the pipe for the process. Raises OSError."""
        reading, writing = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._reports = writing
        try:
            if self._expects_clients:
                os.write(writing, b".")
            yield reading
        finally:
            with self._reporting:
                self._reports = None
            os.close(writing)
            os.close(reading)

    def _write(self, file: BinaryIO, reports: int) -> int:
        """Write the state to the file; returns its size without the trailer. Raises StorageError, OSError."""
        descriptor = file.fileno()
        # The order must stay: the packages put the apsw that can encrypt before the folder of the server.
        own = str(Path(etcd_server.__file__).parents[1])
        path = sys.path if own in sys.path else [own, *sys.path]
        arguments = [self._directory.state_path, str(descriptor), self._version, *path]
        with self._starting:
            if self._is_stopped:
                raise StorageError("it was stopped")
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-B", "-c", _PROGRAM.format(reports=reports), *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                pass_fds=[descriptor, reports],
            )
        keys = (self._directory.key, self._file_key)
        output, complaint = self._process.communicate(
            " ".join(key.to_hex() for key in keys if key is not None).encode()
        )
        text = complaint.decode(errors="replace").strip()
        if self._process.returncode:
            raise StorageError(text or f"its process ended with status {self._process.returncode}")
        if text:
            log.warning("a database snapshot for a client is incomplete", extra={"reason": text})
        return int(output)

    def _send(self, file: BinaryIO, size_bytes: int) -> bool:
        """Post all parts, each when it is wanted; returns False if the client does not want the rest."""
        position, end = 0, size_bytes + TRAILER_BYTES
        interval_s = 0.0
        while position < end:
            begun_s = time.monotonic()
            # The trailer is a part of its own, as in etcd.
            limit = size_bytes - position if position < size_bytes else TRAILER_BYTES
            wanted_bytes = part_bytes(interval_s) if self._expects_clients else IDLE_PART_BYTES
            blob = os.pread(file.fileno(), min(wanted_bytes, limit), position)
            if not blob:
                raise StorageError("its file is incomplete")
            if self._file_key is not None:
                blob = transformed(blob, position, self._file_key)
            position += len(blob)
            response = rpc_pb2.SnapshotResponse(
                remaining_bytes=max(size_bytes - position, 0), blob=blob, version=self._version
            )
            self._post(BackupRead(self._stream_id, response.SerializeToString()))
            if not self._wanted.get():
                return False
            if self._expects_clients:
                time.sleep(PAUSE_S)
            interval_s = time.monotonic() - begun_s
        return True
