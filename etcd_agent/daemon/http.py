"""``/metrics /healthz /readyz /status`` on a loopback address or a unix socket, and the control socket.

Both are the standard library's HTTP server in a thread of its own. The control socket is in the state
directory (0700) and also accepts the orders of ``etcd-py-agent apply``, ``rollback`` and ``accept-cluster``.
No endpoint contains a value from the store. Other hosts can reach only ``/metrics``, on its own address.
"""

from __future__ import annotations

import http.server
import json
import logging
import os
import socket
import socketserver
import sys
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from etcd_agent.daemon.control_client import reachable
from etcd_agent.errors import AgentError, ConfigError

logger = logging.getLogger(__name__)

MAX_CONNECTIONS = 32
"""Of one TCP address; each has a thread."""
_LIMIT_S = 5.0
_TEXT = "text/plain; charset=utf-8"


@dataclass(frozen=True, slots=True)
class Page:
    """An HTTP response."""

    body: bytes
    status: int = HTTPStatus.OK
    content_type: str = _TEXT


Pages = Mapping[str, Callable[[], Page]]
Orders = Mapping[str, Callable[[Mapping[str, str]], Mapping[str, Any]]]


class Listener:
    """Serves ``pages`` (and ``orders``, by POST) until ``close``."""

    def __init__(
        self, listen: str, pages: Pages, orders: Orders | None = None, setting: str = "listen"
    ) -> None:
        """``listen``: HOST:PORT or unix:PATH, from ``setting``. Raises ConfigError if it is not usable."""
        handler = _handler(pages, orders or {})
        self._path = listen.removeprefix("unix:") if listen.startswith("unix:") else ""
        try:
            if self._path:
                self._server: socketserver.TCPServer = _UnixServer(self._path, handler)
            else:
                parts = urlsplit(f"//{listen}")
                address = (parts.hostname or "", parts.port or 0)
                self._server = _Server(address, handler, ipv6=":" in address[0])
        except OSError as error:
            raise ConfigError(f"http.{setting} {listen}: cannot be listened on: {error.strerror}") from error
        self.port: int = 0 if self._path else self._server.socket.getsockname()[1]
        threading.Thread(target=self._server.serve_forever, name="pages", daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        if self._path and os.path.exists(self._path):
            os.unlink(self._path)


class _Server(socketserver.ThreadingMixIn, socketserver.TCPServer):
    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, address: tuple[str, int], handler: Any, *, ipv6: bool) -> None:
        if ipv6:
            self.address_family = socket.AF_INET6
        self._free = threading.Semaphore(MAX_CONNECTIONS)
        super().__init__(address, handler)

    def verify_request(self, request: Any, client_address: Any) -> bool:
        return self._free.acquire(blocking=False)

    def process_request_thread(self, request: Any, client_address: Any) -> None:
        try:
            super().process_request_thread(request, client_address)
        finally:
            self._free.release()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Log a broken request at debug level only, so that strangers cannot fill the log."""
        logger.debug("HTTP: a request failed: %r", sys.exception())


class _UnixServer(socketserver.ThreadingMixIn, socketserver.UnixStreamServer):
    daemon_threads = True

    def server_bind(self) -> None:
        """Bind the socket with mode 0600, replacing one that a killed agent left.

        The path may be longer than a socket address allows.
        """
        path = str(self.server_address)
        if os.path.exists(path):
            os.unlink(path)
        with reachable(path) as address:
            self.socket.bind(address)
            _make_private(address)


def _make_private(path: str) -> None:
    """Set mode 0600 on the socket itself: another user may have replaced it by a link."""
    descriptor = os.open(path, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        os.chmod(f"/proc/self/fd/{descriptor}", 0o600)
    finally:
        os.close(descriptor)


def _handler(pages: Pages, orders: Orders) -> type[http.server.BaseHTTPRequestHandler]:
    class Handler(http.server.BaseHTTPRequestHandler):
        timeout = _LIMIT_S
        server_version = "etcd-py-agent"
        sys_version = ""

        def do_GET(self) -> None:
            page = pages.get(urlsplit(self.path).path)
            self._answer(page() if page else Page(b"not found\n", HTTPStatus.NOT_FOUND))

        def do_POST(self) -> None:
            parts = urlsplit(self.path)
            order = orders.get(parts.path)
            if order is None:
                self._answer(Page(b"not found\n", HTTPStatus.NOT_FOUND))
                return
            try:
                answer = dict(order(dict(parse_qsl(parts.query))))
            except AgentError as error:
                answer = {"error": str(error), "exit_status": error.exit_status}
            self._answer(Page(json.dumps(answer).encode(), content_type="application/json"))

        def _answer(self, page: Page) -> None:
            self.send_response(page.status)
            self.send_header("Content-Type", page.content_type)
            self.send_header("Content-Length", str(len(page.body)))
            self.send_header("Connection", "close")
            self.end_headers()
            self.wfile.write(page.body)

        def address_string(self) -> str:
            return "-"

        def log_message(self, format: str, *arguments: object) -> None:
            logger.debug("HTTP endpoints: " + format, *arguments)

    return Handler
