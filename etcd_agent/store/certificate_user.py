"""Lets the agent be the user that the common name of its certificate names, which only gRPC can do."""

from __future__ import annotations

import threading
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from etcd_agent.model.settings import Credentials
from etcd_client.admin.gateway import methods
from etcd_client.connection.session import REFUSED_NAME
from etcd_client.connection.tls import LiveVerifier, Tls
from etcd_client.connection.transport import Answer, OtherProtocol, Request, Response

if TYPE_CHECKING:
    from etcd_fleet.grpc.calls import GrpcTransport

_PATHS = frozenset(method.path for method in methods().values())


def user_of(credentials: Credentials) -> str | None:
    """Return the name by which the store knows this login, if any."""
    if credentials.username or not credentials.client_cert:
        return credentials.username
    from etcd_client.certificates import fields  # A slow import.

    with suppress(OSError, LookupError, ValueError):  # The connection explains an unusable certificate.
        return (
            fields.parse(fields.blocks_of(Path(credentials.client_cert).read_bytes())[0]).common_name or None
        )
    return None


class CertificateTransport:
    """Uses the JSON gateway, and gRPC for each member whose gateway refuses the certificate or is turned off.

    Such a member has done nothing, so a write can be sent again too. Thread-safe.
    """

    has_pages = True

    def __init__(self, tls: Tls) -> None:
        """Raises ValueError for files that cannot be used."""
        from etcd_client.connection.over_requests import RequestsTransport  # A slow import.

        self._tls = tls
        self._json = RequestsTransport(tls)
        self._verifier = LiveVerifier(tls)
        self._lock = threading.Lock()
        self._grpc: GrpcTransport | None = None
        self._grpc_members: set[str] = set()

    def send(self, request: Request) -> Response:
        url = urlsplit(request.url)
        if url.path not in _PATHS:
            return self._json.send(request)
        if url.netloc in self._grpc_members:
            with suppress(OtherProtocol):
                return self._over_grpc(request)
            self._grpc_members.discard(url.netloc)
        response = self._json.send(request)
        if response.status not in (400, 404):
            return response
        with closing(response):
            refusal = response.read()
        # The second text is that of Go's server without a gateway; a gateway words an unknown call otherwise.
        if refusal.startswith((REFUSED_NAME.encode(), b"404 page not found")):
            with suppress(OtherProtocol):
                answer = self._over_grpc(request)
                self._grpc_members.add(url.netloc)
                return answer
        return Answer(response.status, refusal)

    def disconnect(self, endpoint: str) -> None:
        """As ``RequestsTransport.disconnect``."""
        self._json.disconnect(endpoint)
        if self._grpc is not None:
            self._grpc.disconnect(endpoint)

    def close(self) -> None:
        self._json.close()
        if self._grpc is not None:
            self._grpc.close()

    def _over_grpc(self, request: Request) -> Response:
        with self._lock:
            if self._grpc is None:  # Other agents spare the memory of protobuf and h2.
                from etcd_fleet.grpc.calls import GrpcTransport
                from etcd_fleet.grpc.connection import Options

                self._grpc = GrpcTransport(self._tls, self._verifier, Options())
        return self._grpc.send(request)
