"""Functions of IP addresses and networks, version 4 and 6. They take and return texts. Pure.

An address may have a prefix length, and a network may have host bits: ``10.0.0.7/24`` is both.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from etcd_agent.errors import RenderError

_Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface


def _parsed(text: str) -> _Interface:
    try:
        return ipaddress.ip_interface(str(text))
    except ValueError:
        raise RenderError("expected an IP address or a network, such as 10.0.0.1 or 10.0.0.0/24") from None


def _version(text: str) -> int | None:
    """4 or 6 for an address without a prefix length."""
    try:
        return ipaddress.ip_address(str(text)).version
    except ValueError:
        return None


def _is_network(text: str) -> bool:
    try:
        return "/" in text and bool(_parsed(text))
    except RenderError:
        return False


def _in_network(text: str, *networks: str) -> bool:
    inner = _parsed(text).network
    return any(
        inner[0] in outer and inner[-1] in outer for outer in (_parsed(each).network for each in networks)
    )


def _host(text: str, number: int) -> str:
    network = _parsed(text).network
    if not -network.num_addresses <= number < network.num_addresses:
        raise RenderError(f"cidrHost: the network has only {network.num_addresses} addresses")
    return str(network[number])


def _subnet(text: str, new_bits: int, number: int) -> str:
    network = _parsed(text).network
    free_bits = network.max_prefixlen - network.prefixlen
    if not 0 <= new_bits <= free_bits or not 0 <= number < 2**new_bits:
        raise RenderError(
            f"cidrSubnet: expected at most {free_bits} new bits, and a number that fits in them"
        )
    return f"{network[number << (free_bits - new_bits)]}/{network.prefixlen + new_bits}"


def _sorted(texts: Iterable[str]) -> list[str]:
    return sorted(texts, key=lambda text: (_parsed(text).version, int(_parsed(text).ip), text))


def _split_host_port(text: str) -> list[str]:
    host, _, port = text.rpartition(":")
    if not port.isdecimal() or ":" not in text or (":" in host and not host.startswith("[")):
        raise RenderError("splitHostPort: expected HOST:PORT or [ADDRESS]:PORT")
    return [host.strip("[]"), port]


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "cidrHost": _host,
    "cidrNetmask": lambda text: str(_parsed(text).netmask),
    "cidrNetwork": lambda text: str(_parsed(text).network),
    "cidrPrefixLength": lambda text: _parsed(text).network.prefixlen,
    "cidrSubnet": _subnet,
    "inNetwork": _in_network,
    "ipAddress": lambda text: str(_parsed(text).ip),
    "isIP": lambda text: _version(text) is not None,
    "isIPv4": lambda text: _version(text) == 4,
    "isIPv6": lambda text: _version(text) == 6,
    "isNetwork": _is_network,
    "joinHostPort": lambda host, port: f"[{host}]:{port}" if ":" in host else f"{host}:{port}",
    "reversePointer": lambda text: _parsed(text).ip.reverse_pointer,
    "sortIPs": _sorted,
    "splitHostPort": _split_host_port,
}
