"""The thread that writes the audit log: to a file, or to the journal of systemd.

The main loop never waits for it. When MAX_WAITING records are waiting, new ones are dropped; their number is
a metric, and a line in the audit log once it can be written again.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from etcd_server.runtime.audit.records import Record, line
from etcd_server.runtime.reports import Post, start_thread
from etcd_server.transport.metrics.tables.storage import AuditMetrics

MAX_WAITING = 50_000
JOURNAL = "journal"
JOURNAL_SOCKET = "/run/systemd/journal/socket"
IDENTIFIER = "etcd-py-audit"
RETRY_S = 1.0
TAIL_BYTES = 512 * 1024


class Output(Protocol):
    """Where lines go. All methods raise OSError."""

    def write(self, lines: Iterable[str]) -> None: ...

    def tail(self) -> bytes:
        """The last TAIL_BYTES, from any thread. The first and the last line can be incomplete."""

    def close(self) -> None: ...


class FileOutput:
    """A file of mode 0600, which is created again after it has been renamed or removed."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._open()

    def _open(self) -> None:
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        self._descriptor = os.open(self._path, flags, 0o600)
        status = os.fstat(self._descriptor)
        self._file = (status.st_dev, status.st_ino)

    def write(self, lines: Iterable[str]) -> None:
        try:
            status = os.stat(self._path, follow_symlinks=False)
            is_moved = (status.st_dev, status.st_ino) != self._file
        except FileNotFoundError:
            is_moved = True
        if is_moved:
            self.close()
            self._open()
        left = "".join(f"{one}\n" for one in lines).encode()
        begun_at = os.fstat(self._descriptor).st_size
        try:
            while left:
                left = left[os.write(self._descriptor, left) :]
        except OSError:
            # Written again as a whole later: no line may be cut or appear twice.
            os.ftruncate(self._descriptor, begun_at)
            raise

    def tail(self) -> bytes:
        try:
            descriptor = os.open(self._path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
        except FileNotFoundError:  # It was rotated, and nothing has been recorded since.
            return b""
        with open(descriptor, "rb") as file:
            return os.pread(descriptor, TAIL_BYTES, max(file.seek(0, os.SEEK_END) - TAIL_BYTES, 0))

    def close(self) -> None:
        os.close(self._descriptor)


class JournalOutput:
    """The journal, by its native protocol (systemd.io/JOURNAL_NATIVE_PROTOCOL)."""

    def __init__(self, path: str = JOURNAL_SOCKET) -> None:
        os.stat(path)
        self._path = path
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
        self._tail = bytearray()  # The member may not read the journal.

    def write(self, lines: Iterable[str]) -> None:
        for one in lines:
            message = f"MESSAGE={one}\nPRIORITY=5\nSYSLOG_IDENTIFIER={IDENTIFIER}\n"
            self._socket.sendto(message.encode(), self._path)
            self._tail += f"{one}\n".encode()
            del self._tail[:-TAIL_BYTES]

    def tail(self) -> bytes:
        return bytes(self._tail)

    def close(self) -> None:
        self._socket.close()


def open_output(target: str) -> Output:
    """The output for a value of `--audit-log`. Raises OSError."""
    return JournalOutput() if target == JOURNAL else FileOutput(target)


class AuditWriter:
    """A bounded queue of records and the thread that writes them."""

    def __init__(
        self, output: Output, failed: Callable[[OSError], None], post: Post, max_waiting: int = MAX_WAITING
    ) -> None:
        """failed: is called in the thread when writing begins to fail. post: takes `Failed`."""
        self._output = output
        self._failed = failed
        self._max_waiting = max_waiting
        self._waiting: deque[Record] = deque()
        self._changed = threading.Condition()
        self._is_closing = False
        self.written_total = 0
        self.dropped_total = 0
        self._thread = start_thread("audit", self._run, post)

    def write(self, records: Sequence[Record]) -> None:
        """Queue records; those that do not fit are dropped and counted."""
        with self._changed:
            room = max(self._max_waiting - len(self._waiting), 0)
            self._waiting.extend(records[:room])
            self.dropped_total += max(len(records) - room, 0)
            self._changed.notify()

    def metrics(self) -> AuditMetrics:
        return AuditMetrics(audit_lines=self.written_total, audit_dropped=self.dropped_total)

    def close(self, limit_s: float) -> None:
        """Write what is queued, and end the thread; wait at most `limit_s` for it."""
        with self._changed:
            self._is_closing = True
            self._changed.notify()
        self._thread.join(limit_s)

    def _run(self) -> None:
        reported, is_failing = 0, False
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._waiting or self._is_closing)
                records = list(self._waiting)
                dropped = self.dropped_total
                if not records:
                    break
            lines = [line(record) for record in records]
            if dropped > reported:
                lines.append(json.dumps({"dropped": dropped - reported}))
            try:
                self._output.write(lines)
            except OSError as error:
                if not is_failing:
                    self._failed(error)
                is_failing = True
                with self._changed:
                    if self._changed.wait_for(lambda: self._is_closing, RETRY_S):
                        break
                continue
            is_failing, reported = False, dropped
            with self._changed:
                self.written_total += len(records)
                for _ in records:
                    self._waiting.popleft()
        with contextlib.suppress(OSError):
            self._output.close()
