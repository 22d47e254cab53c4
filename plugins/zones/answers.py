"""Compares the answers of a DNS server with the plugin's files. Uses dnspython, which is slow to import."""

from __future__ import annotations

import re
from collections.abc import Iterator

import dns.rdata

from ..common import dns_query

_ZONE_RECORD = re.compile(r"^([^\s*;]+)\. \d+ IN (SOA|NS|A|AAAA) ([^;\n]+)$", re.MULTILINE)
_DNSMASQ_SOA = re.compile(r"^dns-rr=([^,]+),6,([0-9a-f]+)$", re.MULTILINE)
_DNSMASQ_ADDRESS = re.compile(r"^host-record=([^,]+),([0-9a-f.:]+),\d+$", re.MULTILINE)


def problem(server: str, text: str, timeout_s: float) -> str | None:
    """Return why the server does not have the zones of this file, or None.

    The default serial covers all records. Addresses are asked too, because a given serial may be unchanged.
    """
    records = list(_records(text))
    starts = {(name, kind): {data} for name, kind, data in records if kind == "SOA"}
    delegated = tuple(f".{name}" for name, kind, _ in records if kind == "NS" and (name, "SOA") not in starts)
    addresses: dict[tuple[str, str], set[str]] = {}
    for name, kind, data in records:
        if kind in ("A", "AAAA") and not f".{name}".endswith(delegated):
            addresses.setdefault((name, kind), set()).add(dns.rdata.from_text("IN", kind, data).to_text())
    # dnsmasq adds the addresses of /etc/hosts.
    return dns_query.problem(server, starts, timeout_s) or dns_query.problem(
        server, addresses, timeout_s, allows_more=True
    )


def _records(text: str) -> Iterator[tuple[str, str, str]]:
    """Yield the name, type and data of records in a zone file, or in dnsmasq's configuration."""
    yield from _ZONE_RECORD.findall(text)
    for name, hexadecimal in _DNSMASQ_SOA.findall(text):
        wire = bytes.fromhex(hexadecimal)
        yield name, "SOA", dns.rdata.from_wire("IN", "SOA", wire, 0, len(wire)).to_text()
    for name, address in _DNSMASQ_ADDRESS.findall(text):
        yield name, "AAAA" if ":" in address else "A", address
