"""Where a server is, and which name its certificate must have."""

from __future__ import annotations

import socket
from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import urlsplit

Dial = Callable[[], socket.socket]
"""Opens a TCP connection with a time limit."""


@dataclass(frozen=True, slots=True)
class Server:
    """server_name: what its certificate must be for, instead of the host."""

    host: str
    port: int
    server_name: str | None = None

    @classmethod
    def at(cls, url: str, server_name: str | None) -> Server:
        parts = urlsplit(url)
        return cls(parts.hostname or "", parts.port or 443, server_name)

    @property
    def name(self) -> str:
        """The name to verify, without the brackets and zone of an address or the last dot of a domain."""
        return (self.server_name or self.host).strip("[]").partition("%")[0].rstrip(".")

    def dialer(self, timeout_s: float) -> Dial:
        return lambda: socket.create_connection((self.host, self.port), timeout_s)
