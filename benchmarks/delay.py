"""A TCP relay that delays all data, as a network between members would.

`tc netem` needs root and a module that many kernels lack. The relay uses threads, because the timers of
asyncio are rounded up to milliseconds.
"""

import contextlib
import queue
import socket
import socketserver
import threading
import time
from collections.abc import Iterator

CHUNK_BYTES = 256 * 1024


@contextlib.contextmanager
def delayed(port: int, delay_s: float) -> Iterator[int]:
    """Yield a port of 127.0.0.1 whose connections reach `port`, with `delay_s` in each direction."""

    class Connection(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            # A member that does not listen yet, or has ended, is seen as a closed connection.
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as target:
                threading.Thread(target=_relay, args=(self.request, target, delay_s), daemon=True).start()
                _relay(target, self.request, delay_s)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Connection) as relay:
        relay.daemon_threads = True
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        try:
            yield relay.server_address[1]
        finally:
            relay.shutdown()


def _relay(source: socket.socket, target: socket.socket, delay_s: float) -> None:
    """Copy until `source` ends. A second thread receives, so that the delays of chunks do not add up."""
    arrived: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

    def receive() -> None:
        with contextlib.suppress(OSError):
            while chunk := source.recv(CHUNK_BYTES):
                arrived.put((time.monotonic() + delay_s, chunk))
        arrived.put((0.0, b""))

    threading.Thread(target=receive, daemon=True).start()
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for due_s, chunk in iter(arrived.get, (0.0, b"")):
            time.sleep(max(0.0, due_s - time.monotonic()))
            target.sendall(chunk)
        target.shutdown(socket.SHUT_WR)
