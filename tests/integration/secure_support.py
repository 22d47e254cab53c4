"""Servers with TLS and users, for tests of their clients."""

from __future__ import annotations

import http.client
from base64 import b64encode
from collections.abc import Sequence
from pathlib import Path

from etcd_client import Client
from etcd_client.types import prefix_range_end
from tests.servers import RealEtcd, Server, etcd_py_command
from tests.waiting import WAIT_S


class SecureEtcd(RealEtcd):
    """An etcd or etcd-py that uses TLS for clients if `flags` say so; ready when its port accepts."""

    def __init__(
        self,
        version: str,
        folder: Path,
        *,
        name: str = "m1",
        flags: Sequence[str] = (),
        https: bool = False,
    ) -> None:
        if version == "etcd-py":
            Server.__init__(self, etcd_py_command() or [], folder, name=name, flags=flags)
        else:
            super().__init__(version, folder, name=name, flags=flags)
        if https:
            self.url = self.url.replace("http:", "https:")
            self._command += ["--listen-client-urls", self.url, "--advertise-client-urls", self.url]

    def _healthy(self) -> bool:
        return "ready to serve client requests" in self.log_path.read_text() and self._accepts()

    def _accepts(self) -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", self.client_port, timeout=WAIT_S)
        try:
            connection.connect()
        except OSError:
            return False
        connection.close()
        return True


def ask(server: Server, path: str, body: dict[str, object], **options: object) -> None:
    """Make one administrative call with the HTTP session of the client library."""
    with Client(server.url, **options) as client:  # type: ignore[arg-type]
        client._session.call(path, body, repeatable=True)


def protect(server: Server, *prefixes: str, **options: object) -> None:
    """Create the users root and app (with `prefixes`, by default `/app/`), and enable authentication."""
    for user in ("root", "app"):
        ask(server, "/v3/auth/user/add", {"name": user, "password": f"{user}'s password"}, **options)
        ask(server, "/v3/auth/role/add", {"name": user}, **options)
        ask(server, "/v3/auth/user/grant", {"user": user, "name": user, "role": user}, **options)
    for prefix in prefixes or ("/app/",):
        end = prefix_range_end(prefix)
        keys = {"key": b64encode(prefix.encode()).decode(), "range_end": b64encode(end).decode()}
        permission = {"permType": "READWRITE", **keys}
        ask(server, "/v3/auth/role/grant", {"name": "app", "perm": permission}, **options)
    ask(server, "/v3/auth/enable", {}, **options)
