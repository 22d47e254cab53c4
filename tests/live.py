"""A real etcd-py process for tests of faults and signals, called by gRPC with the project's own messages.

Unlike `servers.EtcdPy`, a `LiveServer` can be started without waiting for it and ended by any signal. It
provides the exit status, the output and the notifications to systemd.
"""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import Any

import grpc
from google.protobuf.message import Message

from etcd_server.api.methods import METHODS
from etcd_server.api.proto import rpc_pb2
from tests.limits import REQUEST_S, expiring
from tests.servers import EtcdPy, etcd_py_command
from tests.waiting import SCENARIO_S, WAIT_S

ROOT = Path(__file__).resolve().parent.parent
CALL_S = REQUEST_S
Metadata = tuple[tuple[str, str], ...]
SLOW_MACHINE = ("apply request took too long", "request stats", "leader failed to send out heartbeat on time")
"""Warnings about durations."""
PATIENT = """
import sys
from etcd_server.cli import main
from etcd_server.runtime import loop
loop.STOP_GRACE_S = 300.0
loop.CLOSE_GRACE_S = {close_grace_s}
sys.exit(main(sys.argv[1:]))
"""
NEVER_SLOW = ("--warning-apply-duration", "1h")
"""Flags for tests of all warnings: a loaded machine causes none."""
RANGE = "/etcdserverpb.KV/Range"
PUT = "/etcdserverpb.KV/Put"
DELETE = "/etcdserverpb.KV/DeleteRange"
TXN = "/etcdserverpb.KV/Txn"
COMPACT = "/etcdserverpb.KV/Compact"
WATCH = "/etcdserverpb.Watch/Watch"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
LEASES = "/etcdserverpb.Lease/LeaseLeases"
STATUS = "/etcdserverpb.Maintenance/Status"


def messages_of(log: str) -> list[dict[str, Any]]:
    """The lines of a log that are JSON. The last one is left out while it is being written."""
    return [json.loads(line) for line in log.split("\n")[:-1] if line.startswith("{")]


class Calls:
    """A gRPC channel to one server."""

    def __init__(self, address: str) -> None:
        # Each channel has its own connections, and reconnects at once when the server is back. Despite its
        # name, `grpc.min_reconnect_backoff_ms` is the time limit of connecting, so it keeps its default.
        options = [
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.max_receive_message_length", -1),
            ("grpc.max_send_message_length", -1),
            ("grpc.initial_reconnect_backoff_ms", 50),
            ("grpc.max_reconnect_backoff_ms", 100),
        ]
        self.channel = grpc.insecure_channel(address, options)
        self.metadata: Metadata = ()
        self._unary: dict[str, Any] = {}

    def __enter__(self) -> Calls:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.channel.close()

    def function(self, path: str) -> Any:
        if path not in self._unary:
            response = METHODS[path].response.FromString
            self._unary[path] = self.channel.unary_unary(
                path, METHODS[path].request.SerializeToString, response
            )
        return self._unary[path]

    def call(self, path: str, request: Message, timeout_s: float = CALL_S) -> Any:
        """The response; raises grpc.RpcError."""
        return self.function(path)(request, timeout=timeout_s, metadata=self.metadata)

    def stream(self, path: str, requests: Iterator[Message], timeout_s: float = WAIT_S) -> Any:
        response = METHODS[path].response.FromString
        make = self.channel.stream_stream(path, METHODS[path].request.SerializeToString, response)
        return make(requests, timeout=timeout_s, metadata=self.metadata)

    def put(self, key: bytes, value: bytes, timeout_s: float = CALL_S) -> Any:
        return self.call(PUT, rpc_pb2.PutRequest(key=key, value=value), timeout_s)

    def range(self, *, timeout_s: float = CALL_S, **fields: Any) -> Any:
        return self.call(RANGE, rpc_pb2.RangeRequest(**fields), timeout_s)

    def everything(self, **fields: Any) -> Any:
        return self.range(key=b"\0", range_end=b"\0", **fields)

    def get(self, key: bytes) -> bytes | None:
        kvs = self.range(key=key).kvs
        return kvs[0].value if kvs else None


class WatchStream:
    """One Watch call, read by its own thread; with `read_nothing` the responses stay in the transport."""

    def __init__(self, calls: Calls, *requests: rpc_pb2.WatchRequest, read_nothing: bool = False) -> None:
        self.responses: list[Any] = []
        self.error: grpc.RpcError | None = None
        self._changed = threading.Condition()
        self._over = threading.Event()
        self.call = calls.stream(WATCH, self._requests(requests))
        self._thread = threading.Thread(target=self._read, daemon=True)
        if not read_nothing:
            self.read()

    def read(self) -> None:
        self._thread.start()

    def _requests(self, requests: Sequence[rpc_pb2.WatchRequest]) -> Iterator[Message]:
        yield from requests
        self._over.wait()

    def _read(self) -> None:
        try:
            for response in self.call:
                with self._changed:
                    self.responses.append(response)
                    self._changed.notify_all()
        except grpc.RpcError as error:
            self.error = error
        with self._changed:
            self._changed.notify_all()

    @property
    def events(self) -> list[Any]:
        return [event for response in list(self.responses) for event in response.events]

    @property
    def last_events(self) -> list[Any]:
        return list(self.responses[-1].events) if self.responses else []

    def wait(self, reached: Callable[[WatchStream], Any], limit_s: float = WAIT_S) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: reached(self), limit_s), (len(self.responses), self.error)

    def close(self) -> None:
        self._over.set()
        self.call.cancel()
        if self._thread.ident is not None:
            self._thread.join(WAIT_S)


def watch_request(key: bytes, **fields: Any) -> rpc_pb2.WatchRequest:
    return rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=key, **fields))


class LiveServer(EtcdPy):
    """See the module's docstring."""

    def __init__(
        self,
        folder: Path,
        *,
        flags: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
        data_dir: Path | None = None,
        name: str = "m1",
    ) -> None:
        super().__init__(
            folder, name=name, flags=[*flags, *(("--data-dir", str(data_dir)) if data_dir else ())]
        )
        if data_dir is not None:
            self.data_dir = data_dir
        self._environment = {**os.environ, **environment} if environment else None

    def make_patient(self, close_grace_s: float = 1.0) -> None:
        """For tests of a quick stop: the server waits for minutes where it would wait for seconds, so that a
        needless wait exceeds the limit of `wait_for_exit`, and a loaded machine does not."""
        self.run_through("-c", PATIENT.format(close_grace_s=close_grace_s))

    def run_through(self, *arguments: str) -> None:
        """Start Python with these arguments and the server's flags, instead of the command `etcd-py`."""
        self._command = [sys.executable, *arguments, *self._command[1:]]

    def launch(self) -> subprocess.Popen[bytes]:
        """Start the process without waiting until it serves."""
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                self._command, stdout=log, stderr=log, stdin=subprocess.DEVNULL, env=self._environment
            )
        return self.process

    def run_to_the_end(self) -> subprocess.CompletedProcess[str]:
        """Start the process and wait until it ends, for starts that fail."""
        return subprocess.run(
            self._command,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            check=False,
            env=self._environment,
            stdin=subprocess.DEVNULL,
        )

    def signal(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def wait_for_exit(self, limit_s: float = WAIT_S) -> int:
        assert self.process is not None
        status = self.process.wait(limit_s)
        self.process = None
        return status

    def calls(self) -> Calls:
        return Calls(self.address)

    @property
    def output(self) -> str:
        return self.log_path.read_text(errors="replace")

    @property
    def log(self) -> list[dict[str, Any]]:
        """The messages of the log, which are JSON; other output is left out."""
        return messages_of(self.output)

    @property
    def warnings(self) -> list[str]:
        """The texts above level info, without those that a slow machine can cause at any time."""
        texts = [entry["msg"] for entry in self.log if entry["level"] != "info"]
        return [text for text in texts if not text.startswith(SLOW_MACHINE)]

    def verify(self) -> subprocess.CompletedProcess[str]:
        return verify(self.data_dir)


def verify(data_dir: Path) -> subprocess.CompletedProcess[str]:
    """`etcd-py verify DATA-DIR`."""
    command = etcd_py_command()
    assert command is not None
    return subprocess.run(
        [*command, "verify", str(data_dir)], capture_output=True, text=True, timeout=WAIT_S, check=False
    )


def assert_one_line(text: str, *patterns: str) -> None:
    """Check that a refused start ends with one line for the user, after the lines of the log (JSON)."""
    lines = [line for line in text.splitlines() if not line.startswith("{")]
    assert len(lines) == 1, text
    assert lines[0].startswith("etcd-py: "), text
    for pattern in patterns:
        assert re.search(pattern, lines[0]), (pattern, lines[0])


def assert_no_traceback(text: str) -> None:
    """Check that a stack trace only appears as a field of a log message."""
    assert not [line for line in text.splitlines() if not line.startswith("{") and "Traceback" in line], text


@contextmanager
def systemd_socket(folder: Path) -> Iterator[tuple[str, list[tuple[float, str]]]]:
    """A receiver for NOTIFY_SOCKET: its address, and the (time, message) pairs received so far."""
    address = str(folder / "notify")
    received: list[tuple[float, str]] = []
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as end:
        end.bind(address)
        end.settimeout(expiring(0.1))
        over = threading.Event()

        def receive() -> None:
            while not over.is_set():
                try:
                    message = end.recv(65536).decode()
                except TimeoutError:
                    continue
                received.append((time.monotonic(), message))

        thread = threading.Thread(target=receive, daemon=True)
        thread.start()
        try:
            yield address, received
        finally:
            over.set()
            thread.join(WAIT_S)


def in_mount_namespace(module: str, scenario: str, *arguments: str) -> None:
    """Run `module.scenario(*arguments)` in its own mount and process namespaces, which end with it."""
    program = (
        "import importlib, sys; getattr(importlib.import_module(sys.argv[1]), sys.argv[2])(*sys.argv[3:])"
    )
    command = [
        *("unshare", "--mount", "--propagation", "private", "--pid", "--fork", "--kill-child"),
        *(sys.executable, "-c", program, module, scenario, *arguments),
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SCENARIO_S, check=False, cwd=ROOT)
    assert done.returncode == 0, f"{done.stdout[-4000:]}\n{done.stderr[-6000:]}"
