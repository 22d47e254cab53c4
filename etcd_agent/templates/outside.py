"""The functions that read DNS, files, network interfaces or the clock.

Their results change without a change of a key, so only a resource with an ``interval`` may call them. A name
that does not exist has no addresses, as in confd. A failure of DNS is an error: an empty list would remove
working servers from the file.
"""

from __future__ import annotations

import errno
import fcntl
import ipaddress
import os
import socket
import struct
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from etcd_agent.errors import RenderError
from etcd_agent.templates.moment import Moment
from etcd_client.connection import srv

_SRV_LIMIT_S = 5.0
_GET_INTERFACE_ADDRESS = 0x8915  # SIOCGIFADDR of netdevice(7)


class Record(NamedTuple):
    """An SRV record, with Go's names. ``Target`` ends with a dot."""

    Target: str
    Port: int
    Priority: int
    Weight: int


def needs_interval(name: str) -> str:
    """The error for a call in a resource without an interval."""
    return (
        f'{name} can change without a change of a key: give the resource an interval, such as interval = "1m"'
    )


def _addresses(name: str) -> list[str]:
    try:
        found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except UnicodeError:  # not a possible host name
        return []
    except socket.gaierror as error:
        if error.errno in (socket.EAI_NONAME, socket.EAI_NODATA):
            return []
        raise RenderError(f"lookupIP: {error.strerror}") from error
    return sorted({str(address[0]) for *_, address in found})


def _records(service: str, protocol: str, name: str) -> list[Record]:
    record = f"_{service}._{protocol}.{name}" if service or protocol else name
    try:
        targets = srv.look_up(record.removesuffix("."), _SRV_LIMIT_S)
    except srv.NoTarget:
        return []
    except LookupError as error:
        raise RenderError(f"lookupSRV: {error}") from error
    records = (Record(f"{each.host}.", each.port, each.priority, each.weight) for each in targets)
    return sorted(records, key=lambda each: "".join(map(str, each)))


def _interface_ipv4(name: str) -> str:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        try:
            answer = fcntl.ioctl(any_socket, _GET_INTERFACE_ADDRESS, struct.pack("40s", name.encode()))
        except OSError as error:
            if error.errno in (errno.ENODEV, errno.EADDRNOTAVAIL):
                return ""
            raise RenderError(f"lookupIfaceIPV4: {error.strerror}") from error
    return socket.inet_ntoa(answer[20:24])


def _interface_ipv6(name: str) -> str:
    try:
        with open("/proc/self/net/if_inet6", encoding="utf-8") as file:
            rows = [line.split() for line in file]
    except FileNotFoundError:  # the kernel has no IPv6
        return ""
    # Global addresses have the lowest scope.
    found = sorted((row[3], row[0]) for row in rows if row[-1] == name)
    return str(ipaddress.IPv6Address(int(found[0][1], 16))) if found else ""


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "datetime": lambda: Moment(datetime.now().astimezone()),
    "fileExists": lambda path: os.path.exists(str(path)),
    "lookupIP": _addresses,
    "lookupIPV4": lambda name: [each for each in _addresses(name) if ":" not in each],
    "lookupIPV6": lambda name: [each for each in _addresses(name) if ":" in each],
    "lookupIfaceIPV4": _interface_ipv4,
    "lookupIfaceIPV6": _interface_ipv6,
    "lookupSRV": _records,
}
