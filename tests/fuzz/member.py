"""A member as the target of fuzzing, and another client that must not be disturbed.

The checks: the process runs, its log has no stack trace, `etcd_server/transport/guard.py` has not caught an
exception, another client that reads all the time is answered soon, and the memory does not grow.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import grpc
import psutil

from tests.fuzz.frame import Fault
from tests.live import Calls, Metadata
from tests.servers import EtcdPy
from tests.waiting import WAIT_S

LONGEST_ANSWER_S = 1.0
GROWTH_BYTES = 64 * 1024 * 1024
"""What a process may have grown by since it was warm."""
WARM_S = 20.0
PAUSE_S = 0.02


def starved_s(process_id: int, thread_id: int) -> float:
    """How long a thread has waited for a processor since its start, in seconds."""
    schedule = Path(f"/proc/{process_id}/task/{thread_id}/schedstat")
    return int(schedule.read_text().split()[1]) / 1e9 if schedule.exists() else 0.0


class Witness:
    """Another client: it reads a key repeatedly, and measures the response times.

    Time in which the witness or the servers' main threads waited for a processor is subtracted, because the
    server is not responsible for other load of the machine.
    """

    def __init__(self, address: str, *servers: EtcdPy, metadata: Metadata = ()) -> None:
        """servers: those that take part in a response from `address`. metadata: of each call."""
        self._process_ids = [server.process.pid for server in servers if server.process is not None]
        self.longest_s = 0.0
        self.answers = 0
        self.error = ""
        self._calls = Calls(address)
        self._calls.metadata = metadata
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def _read(self) -> None:
        while not self._over.wait(PAUSE_S):
            begun_s = self._now_s()
            try:
                self._calls.range(key=b"witness", timeout_s=WAIT_S)
            except grpc.RpcError as error:
                self.error = f"{error.code().name}: {error.details()}"
                return
            self.longest_s = max(self.longest_s, self._now_s() - begun_s)
            self.answers += 1

    def _now_s(self) -> float:
        """A clock that stops while the witness or a server waits for a processor."""
        own_s = starved_s(os.getpid(), threading.get_native_id())
        return time.monotonic() - own_s - sum(starved_s(number, number) for number in self._process_ids)

    def check(self) -> None:
        """Raises Fault if a response took too long."""
        if self.error:
            raise Fault(f"another client was answered {self.error}")
        if self.longest_s > LONGEST_ANSWER_S:
            raise Fault(f"another client waited {self.longest_s:.2f} s")

    def stop(self) -> None:
        self._over.set()
        self._thread.join(WAIT_S)
        self._calls.channel.close()


class Log:
    """The output of a process since the last check."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._position = 0

    def check(self) -> None:
        """Raises Fault for a stack trace."""
        with self._path.open("rb") as log:
            log.seek(self._position)
            written = log.read()
        self._position += len(written)
        for mark in (b"Traceback", b"stacktrace", b"panicked at"):
            if mark in written:
                line = next(line for line in written.splitlines() if mark in line)
                raise Fault(f"a trace in the log: {line[:4000].decode(errors='replace')}")


class Memory:
    """The growth of a process since its warm-up."""

    def __init__(self, process_id: int) -> None:
        self._process = psutil.Process(process_id)
        self._begun_s = time.monotonic()
        self._warm_bytes = 0
        self.now_bytes = 0

    def check(self) -> None:
        """Raises Fault if the process has grown too much."""
        self.now_bytes = self._process.memory_info().rss
        if time.monotonic() - self._begun_s < WARM_S:
            self._warm_bytes = self.now_bytes
        elif self.now_bytes - self._warm_bytes > GROWTH_BYTES:
            raise Fault(f"memory has grown from {self._warm_bytes >> 20} to {self.now_bytes >> 20} MiB")


class FuzzedMember:
    """A member with a witness; targets inherit from it and add `feed`. others: further members
    of its cluster."""

    def __init__(self, folder: Path) -> None:
        self.server = EtcdPy(folder)
        self.others: Sequence[EtcdPy] = ()
        self.metadata: Metadata = ()
        self.to_close = ExitStack()

    def start(self) -> None:
        self.to_close.callback(self.server.stop)
        if not self.server.running:
            self.server.start()
        assert self.server.process is not None
        self._logs = [Log(server.log_path) for server in (self.server, *self.others)]
        self._memory = Memory(self.server.process.pid)
        self._witness = Witness(self.server.address, self.server, *self.others, metadata=self.metadata)
        self.to_close.callback(self._witness.stop)

    def check(self) -> None:
        """Raises Fault."""
        for server in (self.server, *self.others):
            if not server.running:
                raise Fault(f"a process has ended:\n{server.log_tail()}")
        for log in self._logs:
            log.check()
        self._witness.check()
        self._memory.check()

    def numbers(self) -> Mapping[str, float]:
        return {
            "other client's answers": self._witness.answers,
            "its longest wait in s": self._witness.longest_s,
            "memory in MiB": self._memory.now_bytes / (1 << 20),
        }

    def stop(self) -> None:
        self.to_close.close()
