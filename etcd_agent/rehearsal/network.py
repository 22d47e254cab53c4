"""The two networks of a rehearsal: that of the server, and behind its gateway one that has every address.

With a single network, a backend on port 80 would be the server itself. Neither has a way to the host.
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

from etcd_agent.rehearsal import kernel

GATEWAY = "198.18.0.2"
VISITORS = {
    socket.AF_INET: ipaddress.ip_network("198.19.0.0/16"),
    socket.AF_INET6: ipaddress.ip_network("2001:db8:1::/112"),
}
_LINKS = (("198.18.0.1", GATEWAY, "0.0.0.0/0"), ("2001:db8::1", "2001:db8::2", "::/0"))
_DEVICE = "rehearsal"
# The numbers of rtnetlink(7).
_NEW_LINK, _NEW_ADDRESS, _NEW_ROUTE = 16, 20, 24
_REQUEST_WITH_ACK, _CREATE = 0x5, 0x400
_MAIN_TABLE, _LOCAL_TABLE = 254, 255
_UNICAST, _LOCAL = 1, 2
_GLOBAL_SCOPE, _LINK_SCOPE, _HOST_SCOPE = 0, 253, 254
_NO_DUPLICATE_DETECTION = 2


class Network:
    """Creates the two linked network namespaces of a rehearsal, and moves this process into the server's.

    The other one stands for the outside world, with the visitors and backends. Raises OSError.
    """

    def __init__(self) -> None:
        self._outside, self._inside = _new_namespace(), _new_namespace()
        name = _attribute(3, f"{_DEVICE}\0".encode())
        peer = _link(0) + name + _attribute(28, struct.pack("I", self._outside))
        kind = _attribute(1, b"veth\0") + _attribute(2, _attribute(1, peer))
        _send(_NEW_LINK, _link(0) + name + _attribute(18, kind), _CREATE)
        _switch_on(_DEVICE)
        with self.outside():
            _switch_on(_DEVICE)
        for family, link in zip(VISITORS, _LINKS, strict=True):
            try:
                self._connect(family, *link)
            except OSError:
                if family is socket.AF_INET:  # A host may lack IPv6.
                    raise
        Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").write_text("0")

    def _connect(self, family: socket.AddressFamily, server: str, gateway: str, everywhere: str) -> None:
        with self.outside():
            _add_address(gateway)
            _add_route(server, _DEVICE, _LOCAL_TABLE, _UNICAST, _LINK_SCOPE)
            own(everywhere)
        _add_address(server)
        _add_route(gateway, _DEVICE, _MAIN_TABLE, _UNICAST, _LINK_SCOPE)
        _add_route(everywhere, _DEVICE, _MAIN_TABLE, _UNICAST, _GLOBAL_SCOPE, gateway)
        own(str(VISITORS[family]))
        Path(f"/proc/sys/net/ipv{4 if family is socket.AF_INET else 6}/ip_nonlocal_bind").write_text("1")

    @contextlib.contextmanager
    def outside(self) -> Iterator[None]:
        """Run the ``with`` block in the network namespace that stands for the outside world, then switch
        back.

        Sockets created in the block stay in that namespace, so the rehearsed server sees them as remote
        machines.
        """
        kernel.call("setns", self._outside, kernel.NEW_NETWORK)
        try:
            yield
        finally:
            kernel.call("setns", self._inside, kernel.NEW_NETWORK)


def own(addresses: str) -> None:
    """Add a local route, so that the current network namespace treats an IP address or range as its own."""
    _add_route(addresses, "lo", _LOCAL_TABLE, _LOCAL, _HOST_SCOPE)


def _new_namespace() -> int:
    kernel.call("unshare", kernel.NEW_NETWORK)
    _switch_on("lo")
    return os.open("/proc/self/ns/net", os.O_RDONLY)


def _switch_on(device: str) -> None:
    _send(_NEW_LINK, _link(socket.if_nametoindex(device), flags=1))


def _link(index: int, flags: int = 0) -> bytes:
    return struct.pack("BxHiII", socket.AF_UNSPEC, 0, index, flags, flags)


def _add_address(text: str) -> None:
    address, index = ipaddress.ip_address(text), socket.if_nametoindex(_DEVICE)
    head = struct.pack("BBBBI", _family(text), address.max_prefixlen, _NO_DUPLICATE_DETECTION, 0, index)
    _send(_NEW_ADDRESS, head + _attribute(1, address.packed) + _attribute(2, address.packed), _CREATE)


def _add_route(text: str, device: str, table: int, kind: int, scope: int, gateway: str = "") -> None:
    target = ipaddress.ip_network(text)
    message = struct.pack("BBxxBBBBI", _family(text), target.prefixlen, table, 4, scope, kind, 0)
    message += _attribute(1, target.network_address.packed)
    message += _attribute(4, struct.pack("I", socket.if_nametoindex(device)))
    message += _attribute(5, ipaddress.ip_address(gateway).packed) if gateway else b""
    _send(_NEW_ROUTE, message, _CREATE)


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def _send(kind: int, message: bytes, flags: int = 0) -> None:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as link:
        link.send(struct.pack("IHHII", 16 + len(message), kind, _REQUEST_WITH_ACK | flags, 1, 0) + message)
        if error := -struct.unpack_from("i", link.recv(4096), 16)[0]:
            raise OSError(error, f"its network: {os.strerror(error)}")
