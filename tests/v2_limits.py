"""The limits of the v2 API at their full sizes, started by hand: `python -m tests.v2_limits`.

It fills the tree and opens watches until a real server refuses more, and prints times and memory. It takes
some minutes, and needs more than 10,000 open files.
"""

from __future__ import annotations

import http.client
import resource
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from etcd_server.services.rpc.v2.keys import MAX_NODES, MAX_WATCHERS
from tests.servers import EtcdPy

LIMIT_S = 600
CONNECTIONS = 100
NODES_PER_PUT = 4


def sent(connection: http.client.HTTPConnection, method: str, target: str) -> http.client.HTTPConnection:
    connection.request(method, f"/v2/keys{target}")
    return connection


def connected(server: EtcdPy) -> http.client.HTTPConnection:
    return http.client.HTTPConnection(server.address, timeout=LIMIT_S)


def ask(server: EtcdPy, method: str, target: str) -> tuple[int, bytes]:
    """The status and the body of one request."""
    with closing(connected(server)) as connection:
        answer = sent(connection, method, target).getresponse()
        return answer.status, answer.read()


@contextmanager
def measured(server: EtcdPy, what: str) -> Iterator[None]:
    """Print the duration of a step, the server's processor time for it, and its memory afterwards."""
    assert server.process is not None
    folder = Path(f"/proc/{server.process.pid}")

    def used_s() -> float:
        return sum(map(int, (folder / "stat").read_text().rpartition(")")[2].split()[11:13])) / 100

    begun_s, before_s = time.monotonic(), used_s()
    yield
    status = dict(line.split(":", 1) for line in (folder / "status").read_text().splitlines())
    now, peak = (int(status[name].split()[0]) >> 10 for name in ("VmRSS", "VmHWM"))
    times = f"{time.monotonic() - begun_s:.1f} s, processor {used_s() - before_s:.1f} s"
    print(f"{what}: {times}; memory {now} MiB, peak {peak} MiB", flush=True)


def watch(server: EtcdPy) -> None:
    with ExitStack() as stack:
        with measured(server, f"open {MAX_WATCHERS} watches"):
            answers = [
                sent(stack.enter_context(closing(connected(server))), "GET", "/w?wait=true").getresponse()
                for _ in range(MAX_WATCHERS)
            ]
        status, body = ask(server, "GET", "/w?wait=true")
        assert status == 500, body
        print(f"one more: {body.decode()}", end="")
        with measured(server, "one change for all of them"):
            ask(server, "PUT", "/w?value=seen")
            assert all(b'"seen"' in answer.read() for answer in answers)
    ask(server, "DELETE", "/w")


def fill(server: EtcdPy) -> None:
    with ExitStack() as stack, measured(server, f"make {MAX_NODES} nodes, {NODES_PER_PUT} with each PUT"):
        connections = [stack.enter_context(closing(connected(server))) for _ in range(CONNECTIONS)]
        for first in range(0, MAX_NODES // NODES_PER_PUT, CONNECTIONS):
            for number, connection in enumerate(connections, start=first):
                sent(connection, "PUT", f"/tree/{number}{'/a' * (NODES_PER_PUT - 1)}?value={number:032}")
            for connection in connections:
                answer = connection.getresponse()
                assert (answer.status, len(answer.read()) > 0) == (201, True)
    status, body = ask(server, "PUT", "/more?value=1")
    assert status == 500, body
    print(f"one more: {body.decode()}", end="")
    with measured(server, "read the whole tree"):
        assert ask(server, "GET", "/tree?recursive=true")[1].count(b'"key"') > MAX_NODES


def main() -> int:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with tempfile.TemporaryDirectory() as folder, EtcdPy(Path(folder)) as server:
        watch(server)
        fill(server)
        with measured(server, "delete the whole tree"):
            print(ask(server, "DELETE", "/tree?recursive=true")[0])
        assert ask(server, "PUT", "/more?value=1")[0] == 201
    return 0


if __name__ == "__main__":
    sys.exit(main())
