"""Hostile HTTP/1.1: existing and unknown pages and paths, and damaged requests."""

from __future__ import annotations

import random
import socket
from collections import deque

from tests.waiting import WAIT_S

PATIENCE_S = 0.01
AT_ONCE = 16
METHODS = ("GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH", "CONNECT", "TRACE", "PRI", "get", "X")
PATHS = (
    "/console", "/console/", "/console/session", "/console/audit", "/console/%2e%2e/files.py",
    "/console/ask/undo",
    "/console/ask/mask",
    "*", "/", "", "//", "/health", "/livez", "/livez/serializable_read", "/readyz", "/readyz/data_corruption",
    "/readyz/", "/version", "/metrics", "/revisions", "/members", "/members/hashkv", "/leases",
    "/leases/internal", "/members/promote/1", "/members/promote/" + "9" * 5000, "/v2/members",
    "/v2/members/", "/v2/members/leader", "/v2/members/a", "/v2/members/" + "f" * 5000, "/v2/machines",
    "/new", "/new?size=%ff", "/discovery/", f"/discovery/{0:032}/a?prevExist=false",
    "/v2/keys/a", "/v3/kv/range", "/v3/watch", "/v3/kv/put", "/v3/", "/v3beta/kv/txn",
    "/etcdserverpb.KV/Range", "/etcd-py/link/1", "/etcd-py/snapshot/1", "http://a/health", "http://a", "a",
    "a:1", "/%", "/%ff", "/%00", "/health%3fa", "/é",
)  # fmt: skip
QUERIES = (
    "",
    "?",
    "?verbose",
    "?exclude=NOSPACE",
    "?exclude",
    "?serializable=true",
    "?a=%ff&a",
    "?" + "a&" * 3000,
)
HEADERS = (
    "Host: a", "Host:", "Host: [::1]:1", "Host: [", "Content-Length: 5", "Content-Length: -1",
    "Content-Length: " + "9" * 30,
    "Transfer-Encoding: chunked", "Transfer-Encoding: x", "Expect: 100-continue", "Connection: close",
    "Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMAAABkAAQCAAAAAAIAAAAA",
    "Upgrade: websocket", "Content-Type: application/json", "Content-Type: application/grpc",
    "Content-Type: ;",
    "Grpc-Timeout: 1m", "Grpc-Timeout: 99999999H", "Grpc-Timeout: x", "Grpc-Metadata-hasleader: true",
    "Grpc-Metadata-: ", "Authorization: x", "Origin: a", "X-Etcd-Cluster-ID: x",
    "X-Server-Version: " + "9" * 5000,
    "TE: trailers", "A: " + "b" * 9000, ": a", "é: é", "A : b",
)  # fmt: skip
# All URLs are invalid, because an added member could take the quorum away.
BODIES = (
    b"", b"{}", b"{} {}", b"[]", b"null", b'{"peerURLs":["http://a"]}', b'{"peerURLs":["\\ud800"]}',
    b'{"peerURLs":["unix://\\ud800"]}', b'{"peerURLs":[null,1]}', b'{"key":"YQ=="}', b'{"key":"\\ud800"}',
    b"\x08\x05", b"\n\x02\x08\x05", b"\n\x04\x08\x05\x10\x01", b'{"revision":1}', b'{"at":1}',
    b'{"of":[1,9]}',
    b"[" * 3000, b'{"a":' * 3000, b"5\r\nhello\r\n0\r\n\r\n", b"ffffffffffffffff\r\n", b"\xff", b"9" * 5000,
)  # fmt: skip


def damaged(draw: random.Random, text: bytes) -> bytes:
    """The bytes with a few of them changed, removed, duplicated or added."""
    changed = bytearray(text)
    for _ in range(draw.randrange(1, 5)):
        at = draw.randrange(len(changed) + 1)
        match draw.randrange(4):
            case 0 if at < len(changed):
                changed[at] = draw.randrange(256)
            case 1:
                del changed[at : at + draw.randrange(1, 20)]
            case 2:
                changed[at:at] = changed[at : at + draw.randrange(1, 50)]
            case _:
                changed[at:at] = draw.randbytes(draw.randrange(1, 5))
    return bytes(changed)


def request(draw: random.Random) -> bytes:
    """One request; usually with the correct length of its body."""
    body = draw.choice(BODIES)
    target = draw.choice(PATHS) + draw.choice(QUERIES)
    headers = draw.sample(HEADERS, draw.randrange(0, 4))
    if draw.random() < 0.8:
        headers = ["Host: a", f"Content-Length: {len(body)}", "Content-Type: application/json", *headers]
    head = f"{draw.choice(METHODS)} {target} HTTP/{draw.choice(('1.1', '1.1', '1.1', '1.0', '2.0'))}"
    text = "\r\n".join([head, *headers, "", ""]).encode() + body
    return damaged(draw, text) if draw.random() < 0.3 else text


def requests(draw: random.Random) -> bytes:
    """Everything that one client writes on its connection."""
    return b"".join(request(draw) for _ in range(draw.choice((1, 1, 1, 3))))


class Connections:
    """Clients that write everything at once, and disconnect after a number of others have connected."""

    def __init__(self, port: int, at_once: int = AT_ONCE) -> None:
        self._port = port
        self._at_once = at_once
        self._open: deque[socket.socket] = deque()

    def give(self, text: bytes) -> None:
        """Write on a new connection, and close its sending side. The server may close it at once, or
        not read everything."""
        connection = socket.create_connection(("127.0.0.1", self._port), WAIT_S)
        connection.settimeout(PATIENCE_S)
        self._open.append(connection)
        try:
            connection.sendall(text)
            connection.shutdown(socket.SHUT_WR)
        except (TimeoutError, OSError):
            connection.close()
        if len(self._open) > self._at_once:
            self._leave(self._open.popleft())

    def _leave(self, connection: socket.socket) -> None:
        """Read the available data, then close the connection."""
        with connection:
            try:
                while connection.recv(1 << 16):
                    continue
            except (TimeoutError, OSError):
                return

    def close(self) -> None:
        while self._open:
            self._open.popleft().close()


def exchange(port: int, text: bytes) -> None:
    """Write on a connection, read for a moment, and close it."""
    Connections(port, at_once=0).give(text)
