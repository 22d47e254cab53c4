"""The addresses from which Python's requests to other members come.

The rule is that of the links, and `wire/src/net/source.rs` gives its reasons: the member's own addresses
first, and last the one that the kernel chooses.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from ipaddress import ip_address
from urllib.parse import urlsplit


def sources_toward(url: str, own_urls: Iterable[str]) -> list[str | None]:
    """Return the local addresses to try in turn, at least one. None lets the kernel choose."""
    own = [address for own_url in own_urls for address in _resolve(own_url)]
    targets = _resolve(url) if own else []
    sources: list[str | None] = [
        address for address in dict.fromkeys(own) if any(_reaches(address, target) for target in targets)
    ]
    chosen = {_route("", target) for target in targets} - {None}
    return sources if sources and chosen <= set(sources) else [*sources, None]


def _resolve(url: str) -> list[str]:
    """Return the addresses of a URL's host; none if the lookup fails. The attempt to connect reports that."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https"):
        return []
    try:
        return [str(found[4][0]) for found in socket.getaddrinfo(parts.hostname, 0, type=socket.SOCK_STREAM)]
    except (OSError, UnicodeError):
        return []


def _reaches(address: str, target: str) -> bool:
    """Whether a connection to the target can come from this address."""
    is_same_side = ip_address(address).is_loopback == ip_address(target).is_loopback
    return is_same_side and _route(address, target) == address


def _route(source: str, target: str) -> str | None:
    """Return the local address that a connection would have; None if it is impossible. Nothing is sent."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in target else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((source, 0))
            probe.connect((target, 1))
            return str(probe.getsockname()[0])
    except OSError:
        return None
