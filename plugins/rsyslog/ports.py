"""Finds new inputs whose port is in use. rsyslogd would only log that, and run without them."""

from __future__ import annotations

import errno
import re
import socket

_INPUT = re.compile(rb'^input\(type="im(tcp|udp)" name="[^"]*" port="(\d+)"(?: address="([^"]*)")?', re.M)
_KINDS = {b"tcp": socket.SOCK_STREAM, b"udp": socket.SOCK_DGRAM}


def taken(content: bytes, present: bytes) -> list[str]:
    """Return the ports, such as "udp port 514", that new inputs in an rsyslog file need but that are already
    in use.

    An input is new if ``content`` has it and the ``present`` file does not.
    """
    own = {(protocol, port) for protocol, port, _ in _INPUT.findall(present)}
    return [
        f"{protocol.decode()} port {int(port)}"
        for protocol, port, address in _INPUT.findall(content)
        if (protocol, port) not in own and _is_in_use(_KINDS[protocol], address.decode(), int(port))
    ]


def _is_in_use(kind: socket.SocketKind, address: str, port: int) -> bool:
    """Whether another socket has this port, found by trying to bind it. Without an address, all addresses are
    tried.
    """
    for host in [address] if address else ["0.0.0.0", "::"]:
        try:
            with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, kind) as trial:
                # A closed connection of TCP may linger, and is no obstacle.
                trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
                trial.bind((host, port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return True
    return False
