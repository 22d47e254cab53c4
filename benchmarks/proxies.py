"""Measures what proxies save a member: `python -m benchmarks.proxies --help`.

Each agent is a connection with a watch of one prefix over the JSON gateway, as etcd-py-agent opens it. They
connect to the member, to gateways, and to gRPC proxies. Then a key changes again and again, each time after
the last agent has the former event. docs/reference/comparison.md has the table that this prints.
"""

from __future__ import annotations

import argparse
import json
import socket
import subprocess
import sys
import tempfile
import time
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.servers import MIB, BenchError, Binary, Server, cpu_s, free_ports, memory, running, serves
from etcd_client import Client
from etcd_server.runtime.descriptors import raise_descriptor_limit

LIMIT_S = 120.0
VALUE = "v" * 256
_WATCH = json.dumps(
    {"create_request": {"key": b64encode(b"/app/").decode(), "range_end": b64encode(b"/app0").decode()}}
)
_REQUEST = f"POST /v3/watch HTTP/1.1\r\nHost: bench\r\nContent-Length: {len(_WATCH)}\r\n\r\n{_WATCH}".encode()
_COLUMNS = (
    "agents connect to",
    "sockets of the member",
    "CPU of the member for a change",
    "CPU of each proxy for a change",
    "memory of each proxy",
    "CPU of a proxy for a put through it",
)


@contextmanager
def _proxy(program: str, name: str, member: Server) -> Iterator[tuple[int, int]]:
    """A running proxy: its port and its process ID."""
    (port,) = free_ports(1)
    command = [program, name, "start", f"--listen-addr=127.0.0.1:{port}", f"--endpoints={member.url}"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            deadline_s = time.monotonic() + LIMIT_S
            while not serves(f"http://127.0.0.1:{port}"):
                if process.poll() is not None or time.monotonic() > deadline_s:
                    raise BenchError(f"{name} has not started")
                time.sleep(0.05)
            yield port, process.pid
        finally:
            process.kill()


def _await_line(agents: Sequence[socket.socket]) -> None:
    """Read the next response of each watch, which ends a chunk."""
    for agent in agents:
        received = b""
        while not received.endswith(b"}\n\r\n"):
            if not (part := agent.recv(65536)):
                raise BenchError(f"a watch has ended: {received!r}")
            received += part


def _cost_ms(pids: Sequence[int], count: int, action: Callable[[], object]) -> list[float]:
    """The CPU time of each process for one of `count` actions."""
    before_s = [cpu_s(pid, "etcd-py") for pid in pids]
    for _ in range(count):
        action()
    return [(cpu_s(pid, "etcd-py") - was_s) / count * 1000 for pid, was_s in zip(pids, before_s, strict=True)]


def _row(options: argparse.Namespace, member: Server, name: str) -> list[str]:
    """name: of the proxies' command, or "" for none."""
    with ExitStack() as stack:
        started = [
            stack.enter_context(_proxy(options.server, name, member)) for _ in range(options.proxies) if name
        ]
        ports = [port for port, _ in started] or [int(member.url.rpartition(":")[2])]
        pids = [member.pid, *(pid for _, pid in started)]
        agents = []
        for number in range(options.agents):
            address = ("127.0.0.1", ports[number % len(ports)])
            agents.append(stack.enter_context(socket.create_connection(address, LIMIT_S)))
            agents[-1].sendall(_REQUEST)
        _await_line(agents)
        writer = stack.enter_context(Client(member.url, timeout_s=LIMIT_S))

        def change() -> None:
            writer.put("/app/key", VALUE)
            _await_line(agents)

        change()
        of_member, *of_proxies = _cost_ms(pids, options.changes, change)
        descriptors = Path(f"/proc/{pids[0]}/fd").iterdir()
        connections = sum(str(each.readlink()).startswith("socket:") for each in descriptors)
        row = [
            f"{len(started)} of `{name}`" if name else "the member",
            f"{connections:,}",
            f"{of_member:.1f} ms",
        ]
        if not name:
            return [*row, "", "", ""]
        through = stack.enter_context(Client(f"http://127.0.0.1:{ports[0]}", timeout_s=LIMIT_S))
        (of_put,) = _cost_ms(pids[1:2], 10 * options.changes, lambda: through.put("/report", VALUE))
        size_mib = memory(pids[1], name).resident / MIB
        return [
            *row,
            f"{sum(of_proxies) / len(of_proxies):.0f} ms",
            f"{size_mib:.0f} MiB",
            f"{of_put:.2f} ms",
        ]


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the table; returns the exit status."""
    parser = argparse.ArgumentParser(prog="benchmarks.proxies", description="Measures the proxies.")
    parser.add_argument("--server", default=str(Path(sys.executable).parent / "etcd-py"), metavar="PROGRAM")
    parser.add_argument("--agents", type=int, default=3000, metavar="N")
    parser.add_argument("--proxies", type=int, default=3, metavar="N")
    parser.add_argument("--changes", type=int, default=50, metavar="N")
    options = parser.parse_args(arguments)
    raise_descriptor_limit()
    print(f"| {' | '.join(_COLUMNS)} |\n|{' --- |' * len(_COLUMNS)}")
    try:
        for name in ("", "gateway", "grpc-proxy"):
            with (
                tempfile.TemporaryDirectory() as folder,
                running(Binary.of(options.server), Path(folder)) as member,
            ):
                print(f"| {' | '.join(_row(options, member, name))} |", flush=True)
    except (BenchError, OSError) as error:
        print(f"benchmarks.proxies: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
