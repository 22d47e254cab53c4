"""Hours of normal traffic with a constant set of keys: `python -m tests.soak --minutes 60`.

Clients write, read, watch and hold leases, over gRPC and JSON, and many of them disconnect in the middle of a
request. This must not leak memory: the member's memory is printed each minute, and the exit status is 1 if it
has grown by more than `--most-mib` since the end of the warm-up.
"""

from __future__ import annotations

import argparse
import base64
import json
import random
import socket
import struct
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import grpc
import psutil
import requests

from etcd_server.api.proto import rpc_pb2
from tests.limits import expiring
from tests.live import COMPACT, DELETE, GRANT, REVOKE, TXN, Calls, WatchStream, watch_request
from tests.servers import EtcdPy
from tests.waiting import WAIT_S

KEYS = [b"soak/%03d" % number for number in range(500)]
SMALL_BYTES, LARGE_BYTES = 100, 50_000
COMPACT_EVERY_S = 10.0
WARM_SHARE = 0.4
"""Of the time: until then caches, the log and the allocator have what they keep."""


class Traffic:
    """The clients of one member; each method is one complete action."""

    def __init__(self, server: EtcdPy, seed: int) -> None:
        self.server = server
        self.choice = random.Random(seed)
        self.counts: Counter[str] = Counter()
        self._over = threading.Event()
        self._actions: list[Callable[[Calls], None]] = [
            self.put, self.read, self.txn, self.delete, self.lease, self.watch, self.gateway, self.pages,
            self.broken_http1, self.broken_http2, self.lost_watch,
        ]  # fmt: skip
        self._threads = [threading.Thread(target=self._run, daemon=True) for _ in range(6)]
        self._threads.append(threading.Thread(target=self._compact, daemon=True))

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join(WAIT_S)

    def _run(self) -> None:
        while not self._over.is_set():
            # Reuse a connection for some time, as real clients do.
            with Calls(self.server.address) as calls:
                for _ in range(self.choice.randrange(1, 200)):
                    action = self.choice.choice(self._actions)
                    try:
                        action(calls)
                        self.counts[action.__name__] += 1
                    except (grpc.RpcError, requests.RequestException, OSError, AssertionError) as error:
                        self.counts[f"{action.__name__}: {type(error).__name__}"] += 1

    def _compact(self) -> None:
        with Calls(self.server.address) as calls:
            while not self._over.wait(COMPACT_EVERY_S):
                with suppress(grpc.RpcError):
                    revision = calls.range(key=KEYS[0]).header.revision
                    calls.call(COMPACT, rpc_pb2.CompactionRequest(revision=revision))

    def key(self) -> bytes:
        return self.choice.choice(KEYS)

    def value(self) -> bytes:
        return bytes(self.choice.randrange(LARGE_BYTES if self.choice.random() < 0.05 else SMALL_BYTES))

    # --- well-behaved clients ---------------------------------------------------------------------------

    def put(self, calls: Calls) -> None:
        for _ in range(20):
            calls.put(self.key(), self.value())

    def read(self, calls: Calls) -> None:
        calls.range(key=b"soak/", range_end=b"soak0", limit=self.choice.randrange(500))
        for _ in range(20):
            calls.get(self.key())

    def txn(self, calls: Calls) -> None:
        put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=self.key(), value=self.value()))
        get = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=self.key()))
        calls.call(TXN, rpc_pb2.TxnRequest(success=[put, get]))

    def delete(self, calls: Calls) -> None:
        key = self.key()
        calls.call(DELETE, rpc_pb2.DeleteRangeRequest(key=key))
        calls.put(key, self.value())

    def lease(self, calls: Calls) -> None:
        """Grant a lease; half of them are left to expire."""
        lease = calls.call(GRANT, rpc_pb2.LeaseGrantRequest(TTL=2)).ID
        calls.call("/etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=self.key(), lease=lease))
        if self.choice.random() < 0.5:
            calls.call(REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease))

    def watch(self, calls: Calls) -> None:
        key = self.key()
        stream = WatchStream(calls, watch_request(key), watch_request(b"soak/", range_end=b"soak0"))
        stream.wait(lambda stream: len(stream.responses) >= 2)
        calls.put(key, b"seen")
        stream.wait(lambda stream: stream.events)
        stream.close()

    def gateway(self, _: Calls) -> None:
        key = base64.b64encode(self.key()).decode()
        limit = {"Grpc-Timeout": "99999H"}
        with requests.Session() as session:
            for verb, body in (("put", {"key": key, "value": key}), ("range", {"key": key})):
                answer = session.post(
                    f"{self.server.url}/v3/kv/{verb}", json=body, headers=limit, timeout=WAIT_S
                )
                answer.raise_for_status()

    def pages(self, _: Calls) -> None:
        for page in ("health", "metrics", "version", "readyz?verbose", "nothing"):
            requests.get(f"{self.server.url}/{page}", timeout=WAIT_S)

    # --- clients that disconnect ------------------------------------------------------------------------

    def connect(self) -> socket.socket:
        """A connection that is reset when it is closed."""
        host, port = self.server.address.split(":")
        connection = socket.create_connection((host, int(port)), timeout=WAIT_S)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        return connection

    def broken_http1(self, _: Calls) -> None:
        """Disconnect within the request, or before the response."""
        body = json.dumps({"create_request": {"key": base64.b64encode(self.key()).decode()}}).encode()
        whole = b"POST /v3/watch HTTP/1.1\r\nHost: t\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)
        with self.connect() as connection:
            connection.sendall(whole[: self.choice.randrange(1, 2 * len(whole))])
            if self.choice.random() < 0.5:
                connection.settimeout(expiring(0.05))
                with suppress(TimeoutError):
                    connection.recv(100)

    def broken_http2(self, _: Calls) -> None:
        """Send a valid preface, followed by random bytes."""
        with self.connect() as connection:
            connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]))
            connection.sendall(self.choice.randbytes(self.choice.randrange(200)))

    def lost_watch(self, _: Calls) -> None:
        """Close the whole channel during a watch and a read."""
        calls = Calls(self.server.address)
        stream = WatchStream(calls, watch_request(b"soak/", range_end=b"soak0"), read_nothing=True)
        pending = calls.function("/etcdserverpb.KV/Range").future(
            rpc_pb2.RangeRequest(key=b"soak/", range_end=b"soak0")
        )
        calls.channel.close()
        pending.cancel()
        stream.call.cancel()


def soak(server: EtcdPy, minutes: int, seed: int) -> list[int]:
    """The memory of the member after each minute, in bytes."""
    assert server.process is not None
    process = psutil.Process(server.process.pid)
    traffic = Traffic(server, seed)
    traffic.start()
    sizes: list[int] = []
    begun_s = time.monotonic()
    for minute in range(1, minutes + 1):
        time.sleep(max(0.0, begun_s + 60 * minute - time.monotonic()))
        memory = process.memory_info()
        sizes.append(memory.rss)
        print(
            f"minute {minute:3}: {memory.rss / (1 << 20):7.1f} MiB, {process.num_fds()} files,"
            f" {sum(traffic.counts.values())} actions",
            flush=True,
        )
    traffic.stop()
    print(dict(sorted(traffic.counts.items())))
    return sizes


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description="Traffic for hours.")
    parser.add_argument("--minutes", type=int, default=60, help="how long (default: 60)")
    parser.add_argument("--seed", type=int, default=1, help="of the clients' choices (default: 1)")
    parser.add_argument("--most-mib", type=float, default=8.0, help="growth that is taken (default: 8)")
    chosen = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="soak-") as folder:
        server = EtcdPy(Path(folder))
        server.start()
        try:
            sizes = soak(server, chosen.minutes, chosen.seed)
        finally:
            server.stop()
    grown_mib = (sizes[-1] - sizes[int(WARM_SHARE * len(sizes))]) / (1 << 20)
    print(f"grown by {grown_mib:.1f} MiB since the warm time; at most {chosen.most_mib:.1f} are taken")
    return int(grown_mib > chosen.most_mib)


if __name__ == "__main__":
    sys.exit(main())
