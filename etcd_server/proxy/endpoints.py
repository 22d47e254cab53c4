"""The members behind a proxy: where their addresses come from, and which of them gets a connection."""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Iterable, Sequence
from random import Random
from typing import NamedTuple
from urllib.parse import urlsplit

from etcd_client._tls.verifier import Verifier
from etcd_client.connection.srv import Srv
from etcd_server.config import flag_values
from etcd_server.config.settings import ConfigError
from etcd_server.proxy.flags import Values

CONNECT_LIMIT_S = 5.0
"""For a connection to a member, and for an answer of DNS."""
_PROBE_INTERVAL_S, _PROBES = 10, 3


class Endpoint(NamedTuple):
    """A host and a port. priority, weight: as in an SRV record."""

    host: str
    port: int
    is_tls: bool = False
    priority: int = 0
    weight: int = 0

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def endpoint(text: str, *, is_tls: bool = False) -> Endpoint:
    """The endpoint of a URL or of HOST:PORT. is_tls: for a text without a scheme. Raises ValueError."""
    url = flag_values.url(text.removesuffix("/"))
    host = "" if flag_values.is_socket_path(url) else flag_values.host(url)
    if not host:
        raise ValueError(f"expected HOST:PORT, or a URL with http or https: {text}")
    host.encode("idna")  # raises for a name that cannot be looked up
    return Endpoint(host, urlsplit(url).port or 0, flag_values.is_tls(url) if "://" in text else is_tls)


def listen_address(values: Values, flag: str) -> Endpoint:
    """The address in a flag; ":PORT" means all IPv4 addresses. Raises ConfigError."""
    text = values[flag]
    try:
        return endpoint(f"0.0.0.0{text}" if text.startswith(":") else text)
    except ValueError:
        raise ConfigError(f'invalid value "{text}" for --{flag}: expected HOST:PORT') from None


def srv_of(values: Values) -> Srv | None:
    """The records that the flags name, if any."""
    domain = values["discovery-srv"]
    return Srv(domain, values["discovery-srv-name"], values["insecure-discovery"]) if domain else None


def find(values: Values, *, is_tls: bool = False) -> list[Endpoint]:
    """The members that the flags name, at least one. Waits for DNS. Raises ConfigError.

    is_tls: for endpoints without a scheme.
    """
    srv = srv_of(values)
    try:
        if srv is None:
            found = [endpoint(text, is_tls=is_tls) for text in values["endpoints"]]
        else:
            found = [
                Endpoint(each.host, each.port, flag_values.is_tls(url), each.priority, each.weight)
                for url, each in srv.targets(CONNECT_LIMIT_S).items()
            ]
    except (LookupError, ValueError) as error:
        raise ConfigError(f"--{'endpoints' if srv is None else 'discovery-srv'}: {error}") from None
    if not found:
        raise ConfigError("--endpoints: expected at least one member")
    refuse_loop(listen_address(values, "listen-addr"), found)
    return found


def refuse_loop(own: Endpoint, members: Iterable[Endpoint]) -> None:
    """Raises ConfigError if a member is the proxy itself, which would connect to itself without end."""
    for member in members:
        if member.port != own.port:
            continue
        listening, targets = _addresses(own.host), _addresses(member.host)
        is_everywhere = any(ipaddress.ip_address(each).is_unspecified for each in listening)
        if listening & targets or (is_everywhere and any(map(_is_local, targets))):
            raise ConfigError(f"the endpoint {member} is the proxy's own address {own}; expected a member")


def _addresses(host: str) -> set[str]:
    try:
        return {str(each[4][0]) for each in socket.getaddrinfo(host, None)}
    except OSError:
        return set()


def _is_local(address: str) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
            probe.bind((address, 0))
    except OSError:
        return False
    return True


def in_order(members: Sequence[Endpoint], turn: int, random: Random) -> list[Endpoint]:
    """The members in the order in which to try them for the connection number `turn`.

    The lowest priority comes first. Within one, members with a weight are drawn in proportion to it
    (RFC 2782), and those without follow, each of them first in turn.
    """
    ordered: list[Endpoint] = []
    for priority in sorted({each.priority for each in members}):
        equals = [each for each in members if each.priority == priority]
        weighted = [each for each in equals if each.weight]
        plain = [each for each in equals if not each.weight]
        first = turn % len(plain) if plain else 0
        ordered += sorted(weighted, key=lambda each: random.expovariate(each.weight))
        ordered += plain[first:] + plain[:first]
    return ordered


def trusting(flag: str, ca_file: str, *, insecure: bool = False) -> Verifier:
    """Return a verifier of members that trusts this file, or the host's CAs. Raises ConfigError."""
    try:
        return Verifier(ca_file or None, insecure=insecure)
    except ValueError as error:
        raise ConfigError(f"--{flag}: cannot load {str(error).removeprefix('CA file ')}") from None


def probe_when_idle(connection: socket.socket) -> None:
    """Let TCP end an idle connection within 40 s after the host at its other end has disappeared."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _PROBE_INTERVAL_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _PROBE_INTERVAL_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, _PROBES)


def reason(error: Exception) -> str:
    """Why a connection has failed, for the log."""
    return str(error) or f"no answer in {CONNECT_LIMIT_S:g} s"
