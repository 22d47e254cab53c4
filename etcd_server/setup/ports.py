"""Finds out whether a member could listen on its ports, also while it is still running on some of them."""

from __future__ import annotations

import errno
import ipaddress
import os
import socket
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from etcd_fleet.setup import SetupError

_LISTENING = "0A"
"""The state TCP_LISTEN in /proc/net/tcp."""


def check_free(urls: Iterable[str], own_process_id: int) -> None:
    """Raise SetupError unless each URL has an address of this host, and a port that no other process uses.

    own_process_id: of the running member, which will give its ports up; 0 if there is none.
    """
    own = _files_of(own_process_id)
    for url in map(urlsplit, urls):
        if url.scheme not in ("http", "https") or not url.hostname or not url.port:
            continue
        address = "127.0.0.1" if url.hostname == "localhost" else url.hostname
        if can_listen(address, url.port):
            continue
        in_the_way = _sockets_at(address, url.port)
        if not (in_the_way and in_the_way <= own):
            raise SetupError(f"another program listens on port {url.port} of {address}: stop it")


def can_listen(address: str, port: int) -> bool:
    """Whether the port is free. Raises SetupError if the address is not one of this host."""
    try:
        socket.create_server(
            (address, port), family=socket.AF_INET6 if ":" in address else socket.AF_INET
        ).close()
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            return False
        raise SetupError(f"{address} is not an address of this host; `ip address` shows them") from None
    return True


def _files_of(process_id: int) -> set[str]:
    """Return what a process has open, such as "socket:[123]"; nothing if there is no such process."""
    found = set()
    for link in Path(f"/proc/{process_id}/fd").glob("*"):
        with suppress(OSError):  # It has been closed since.
            found.add(os.readlink(link))
    return found


def _sockets_at(address: str, port: int) -> set[str]:
    """Return the listening sockets that are in the way of a further one, named as in `_files_of`."""
    wanted = ipaddress.ip_address(address)
    return {
        name
        for name, bound, bound_port in _listeners()
        if bound_port == port and (bound == wanted or bound.is_unspecified or wanted.is_unspecified)
    }


def _listeners() -> Iterator[tuple[str, ipaddress.IPv4Address | ipaddress.IPv6Address, int]]:
    """Yield the name, the address and the port of each listening socket."""
    for table in filter(Path.exists, (Path("/proc/net/tcp"), Path("/proc/net/tcp6"))):
        for line in table.read_text().splitlines()[1:]:
            _, local, _, state, _, _, _, _, _, inode, *_ = line.split()
            if state == _LISTENING:
                digits, _, port = local.partition(":")
                # The kernel prints each four bytes of an address as a number in the processor's byte order.
                words = (int(digits[at : at + 8], 16) for at in range(0, len(digits), 8))
                packed = b"".join(word.to_bytes(4, sys.byteorder) for word in words)
                yield f"socket:[{inode}]", ipaddress.ip_address(packed), int(port, 16)
