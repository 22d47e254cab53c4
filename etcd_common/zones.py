"""Which zones of firewalld the traffic to this host passes."""

from __future__ import annotations

import re
import subprocess
from ipaddress import IPv4Interface, IPv6Interface, ip_interface

_LIMIT_S = 30


def addresses() -> dict[IPv4Interface | IPv6Interface, str]:
    """Return the interface of each address that other hosts can reach; nothing without the program `ip`."""
    command = ["ip", "-oneline", "address", "show", "up", "scope", "global"]
    try:
        listing = subprocess.run(command, capture_output=True, text=True, timeout=_LIMIT_S, check=True).stdout
    except (OSError, subprocess.SubprocessError):
        return {}
    found = re.findall(r"^\d+: (\S+) +inet6? (\S+)", listing, re.MULTILINE)
    return {ip_interface(address): name for name, address in found}


def bindings(listing: str, kind: str) -> dict[str, str]:
    """Return the zone of each of the "interfaces" or "sources" in `firewall-cmd --get-active-zones`."""
    found: dict[str, str] = {}
    zone = ""
    for line in filter(str.strip, listing.splitlines()):
        first, *rest = line.split()
        if not line.startswith(" "):
            zone = first
        elif first == f"{kind}:":
            found |= dict.fromkeys(rest, zone)
    return found
