"""The probe of an upstream of nginx or a backend of HAProxy: does one of its servers accept connections?"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from etcd_agent import Probe, ProbeResult, Target, idle

from .registered import Registrations

_MOST_THREADS = 64
_MOST_NAMED = 3
_PROTOCOL = "protocol"
_GREETING_S = 0.25
# The agent's sandbox or its own limits, which say nothing about the server.
_OWN_FAULTS = (errno.EACCES, errno.EPERM, errno.EMFILE, errno.ENFILE, errno.EAFNOSUPPORT)
# MySQL's HandshakeResponse41 without a password: the flags PROTOCOL_41 and SECURE_CONNECTION, the longest
# packet, a character set, and a user that no server has.
_MYSQL_LOGIN = struct.pack("<IIB23x", 0x8200, 1 << 16, 33) + b"etcd-py-agent-probe\0\0"
_MYSQL_VERSION = b"\x0a"

_Failure = tuple[ProbeResult, str]


def target_of(
    plugin: str, name: str, servers: Mapping[str, Sequence[str]], known: Registrations, *, is_http: bool
) -> Target:
    """Return the target of an upstream.

    ``servers`` has those that get clients, as the keys name them, each with the addresses that it stands for.
    """
    settings = {server: " ".join(found) for server, found in servers.items() if list(found) != [server]}
    return Target(
        plugin,
        name,
        tuple(sorted(servers)),
        settings={_PROTOCOL: "http" if is_http else "tcp", **settings},
        registrations={server: known.keys[server] for server in servers if server in known.keys},
        drained=tuple(sorted(known.drained - servers.keys())),
    )


def probe(targets: Sequence[Target], timeout_s: float) -> list[Probe]:
    """Connect once to each server of the targets, to all at the same time."""
    wanted = {
        (address, target.settings[_PROTOCOL])
        for target in targets
        for server in target.addresses
        for address in _addresses(target, server)
    }
    with idle(), ThreadPoolExecutor(_MOST_THREADS, thread_name_prefix="probe") as pool:
        attempts = {pair: pool.submit(_failure, *pair, timeout_s) for pair in wanted}
    failures = {pair: attempt.result() for pair, attempt in attempts.items()}
    return [_summary(target, failures) for target in targets]


def _addresses(target: Target, server: str) -> list[str]:
    """Return the addresses of a server; none for a name that does not resolve."""
    return target.settings.get(server, server).split()


def _summary(target: Target, failures: Mapping[tuple[str, str], _Failure | None]) -> Probe:
    """Return the best result of the target's servers, and name those that do not work."""
    if not target.addresses:
        return Probe(target.name, ProbeResult.FAILS, cause="it has no server")
    problems: dict[str, _Failure] = {}
    for server in target.addresses:
        found = [failures[address, target.settings[_PROTOCOL]] for address in _addresses(target, server)]
        # A name such as localhost often has an address of IPv6 on which nothing listens.
        if all(found):
            problems[server] = next(filter(None, found), (ProbeResult.FAILS, "the name does not resolve"))
    failing = {server: cause for server, (result, cause) in problems.items() if result is ProbeResult.FAILS}
    if len(problems) < len(target.addresses):
        return Probe(target.name, ProbeResult.WORKS, *_named(failing))
    if len(failing) == len(problems):
        return Probe(target.name, ProbeResult.FAILS, *_named(failing))
    untried = {server: cause for server, (_, cause) in problems.items() if server not in failing}
    return Probe(target.name, ProbeResult.CANNOT_BE_TRIED, *_named(untried))


def _named(causes: Mapping[str, str]) -> tuple[str, str]:
    """Return the first servers, and their causes."""
    first = list(causes)[:_MOST_NAMED]
    more = f" and {len(causes) - len(first)} more" if len(causes) > len(first) else ""
    return ", ".join(first) + more, ", ".join(dict.fromkeys(causes[server] for server in first))


def _failure(address: str, protocol: str, timeout_s: float) -> _Failure | None:
    """Connect to ``HOST:PORT`` or ``unix:PATH``. Returns None if that works."""
    try:
        with _connected(address, timeout_s) as connection:
            if protocol == "tcp":
                _finish_handshake_of_mysql(connection)
    except (ValueError, OverflowError):
        return ProbeResult.CANNOT_BE_TRIED, "it is no plain address"
    except TimeoutError:
        return ProbeResult.FAILS, f"no answer in {timeout_s:g} s"
    except socket.gaierror:
        return ProbeResult.FAILS, "the name does not resolve"
    except OSError as error:
        result = ProbeResult.CANNOT_BE_TRIED if error.errno in _OWN_FAULTS else ProbeResult.FAILS
        return result, os.strerror(error.errno or errno.EINVAL).lower()
    return None


def _connected(address: str, timeout_s: float) -> socket.socket:
    """Return a new connection. Raises ValueError for an address of another form."""
    if not address.startswith("unix:"):
        host, _, port = address.rpartition(":")
        if not host or not port.isdecimal() or set(host) & set("@$"):
            raise ValueError(address)
        return socket.create_connection((host.strip("[]"), int(port)), timeout_s)
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(timeout_s)
        connection.connect(address.removeprefix("unix:"))
    except OSError:
        connection.close()
        raise
    return connection


def _finish_handshake_of_mysql(connection: socket.socket) -> None:
    """Answer the greeting if it is MySQL's, which blocks a host after ``max_connect_errors`` without one."""
    connection.settimeout(_GREETING_S)
    with contextlib.suppress(OSError):  # Most servers wait for the client to begin.
        greeting = connection.recv(1024)
        if greeting[3:5] != b"\0" + _MYSQL_VERSION:
            return
        connection.sendall(_packet(1, _MYSQL_LOGIN))
        answer = connection.recv(1024)
        if answer[4:5] == b"\xfe":  # It asks again, with another method.
            connection.sendall(_packet(3, b""))
            connection.recv(1024)


def _packet(number: int, payload: bytes) -> bytes:
    """Return a packet of MySQL's protocol."""
    return len(payload).to_bytes(3, "little") + bytes([number]) + payload
