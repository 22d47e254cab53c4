"""A token of v2 discovery: a directory of the v2 API at any URL, with `_config/size` and a key per member."""

from __future__ import annotations

import json
import time
from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from urllib.parse import urlencode

from etcd_client.connection.over_requests import RequestsTransport
from etcd_client.connection.tls import Tls
from etcd_client.connection.transport import IdleTimeout, Request, Response, TransportError
from etcd_client.v2.keys import Node
from etcd_server.config.discovery import Discovery
from etcd_server.startup.discovery.rendezvous import Listing, Outage, Refusal, Registration

LARGEST_ANSWER_BYTES = 1024 * 1024
LEAST_WAIT_S = 0.1
"""A service that ends each watch at once is not asked more often than this."""
_NOT_FOUND, _EXISTS, _TOO_MANY = 404, 412, 429


class RegistryV2:
    """The token at --discovery. Raises ValueError if a file of TLS cannot be used."""

    def __init__(self, settings: Discovery) -> None:
        self._settings = settings
        certificate = (settings.cert, settings.key) if settings.cert else None
        tls = Tls(settings.cacert or None, certificate, None, settings.insecure_skip_tls_verify)
        self._transport = RequestsTransport(tls, proxy=settings.proxy)
        self._headers = {"Content-Type": "application/x-www-form-urlencoded"}
        if settings.user:
            credentials = b64encode(f"{settings.user}:{settings.password}".encode()).decode()
            self._headers["Authorization"] = f"Basic {credentials}"

    def close(self) -> None:
        self._transport.close()

    def read(self) -> Listing:
        size, _ = self._get("/_config/size")
        directory, index = self._get("") if size is not None else (None, 0)
        if size is None or directory is None:
            return Listing(None)
        nodes = sorted(directory.nodes, key=lambda node: node.created_index)
        members = [Registration(node.key.rpartition("/")[2], node.value) for node in nodes]
        return Listing(size.value, [each for each in members if each.member_id != "_config"], index)

    def register(self, own: Registration) -> None:
        with self._open("PUT", f"/{own.member_id}?prevExist=false", {"value": own.peers}) as response:
            if response.status == _NOT_FOUND:
                raise Refusal("token not found: it has just expired; 'etcd-pyctl discovery new' creates one")
            if response.status != _EXISTS:
                node_of(response.status, _body(response))

    def wait(self, index: int) -> None:
        limit_s = self._settings.keepalive_time_s + self._settings.keepalive_timeout_s
        began_s = time.monotonic()
        try:
            with self._open("GET", f"?wait=true&recursive=true&waitIndex={index + 1}", {}, limit_s) as answer:
                content = _body(answer)
                # 400: the index is too old. The next listing has a new one.
                if answer.status not in (200, 400, _NOT_FOUND):
                    node_of(answer.status, content)
        except Outage as outage:
            if not isinstance(outage.__cause__, IdleTimeout):
                raise
        time.sleep(max(0.0, began_s + LEAST_WAIT_S - time.monotonic()))

    def _get(self, path: str) -> tuple[Node | None, int]:
        """A node, or None if it is missing, and the index of the store."""
        with self._open("GET", f"{path}?quorum=true", {}) as response:
            content, index = _body(response), response.header("X-Etcd-Index")
            if response.status == _NOT_FOUND and b'"errorCode"' in content:
                return None, 0
            return node_of(response.status, content), int(index) if index.isdecimal() else 0

    @contextmanager
    def _open(
        self, method: str, target: str, form: Mapping[str, str], limit_s: float = 0.0
    ) -> Iterator[Response]:
        """The answer to a request for a path below the token. Raises Outage."""
        settings = self._settings
        scheme, _, rest = settings.url.rstrip("/").partition(":")
        request = Request(
            url=f"{scheme.lower()}:{rest}{target}",
            body=urlencode(form).encode(),
            connect_timeout_s=settings.dial_timeout_s,
            read_timeout_s=limit_s or settings.request_timeout_s,
            headers=self._headers,
            method=method,
        )
        try:
            with closing(self._transport.send(request)) as response:
                yield response
        except TransportError as error:
            raise Outage(str(error)) from error


def _body(response: Response) -> bytes:
    content = b""
    for chunk in response.chunks():
        content += chunk
        if len(content) > LARGEST_ANSWER_BYTES:
            raise Refusal(f"bad discovery endpoint: its answer has more than {LARGEST_ANSWER_BYTES} bytes")
    return content


def node_of(status: int, content: bytes) -> Node:
    """The node in an answer of the v2 API. Raises Outage or Refusal for any other answer."""
    said = f"status {status}, {content.strip()[:100].decode(errors='replace')!r}"
    if status >= 500 or status == _TOO_MANY:
        raise Outage(said)
    if status in (401, 403):
        raise Refusal(f"permission denied: {said}; check --discovery-user")
    try:
        node = Node.of(json.loads(content)["node"])
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        node = None
    if node is None or status >= 300 or not all(map(_is_sound, (node, *node.nodes))):
        raise Refusal(f"bad discovery endpoint: expected an answer of the v2 API, got {said}")
    return node


def _is_sound(node: Node) -> bool:
    return (type(node.key), type(node.value), type(node.created_index)) == (str, str, int)
