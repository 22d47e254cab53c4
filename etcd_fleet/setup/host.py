"""Runs the host's programs for `setup` and `join`: systemctl and firewall-cmd."""

from __future__ import annotations

import ipaddress
import os
import shutil
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from etcd_common import zones
from etcd_fleet.setup import SetupError

_LIMIT_S = 300
Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def run(*command: str, stdin: str = "", user: str | None = None) -> str:
    """Return the output of a program. Raises SetupError if it fails."""
    try:
        done = subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=_LIMIT_S,
            cwd="/",
            check=False,
            user=user,
            group=user,
            extra_groups=[] if user else None,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SetupError(f"{command[0]}: {error}") from None
    if done.returncode:
        raise SetupError(f"{' '.join(command)}: {' '.join((done.stderr or done.stdout).split())}")
    return done.stdout.strip()


def unit_property(unit: str, name: str) -> str:
    return run("systemctl", "show", "--property", name, "--value", unit)


def require_unit(unit: str) -> None:
    """Raise SetupError unless this process can configure and start the packaged unit."""
    if os.geteuid() != 0:
        raise SetupError("this command changes the host: run it as root")
    if not os.path.isdir("/run/systemd/system") or unit_property(unit, "LoadState") != "loaded":
        raise SetupError(f"systemd has no unit {unit}: expected an installation from the packages")


def networks(sources: Iterable[str]) -> list[Network]:
    """Parse addresses and networks. Raises SetupError."""
    found = []
    for source in sources:
        try:
            if "%" in source:  # ipaddress accepts any text as a scope.
                raise ValueError
            found.append(ipaddress.ip_network(source, strict=False))
        except ValueError:
            raise SetupError(f"{source!r}: expected an address such as 10.0.0.4 or 10.0.0.0/24") from None
    return found


def firewall_zones(own_addresses: Sequence[str] = ()) -> list[str]:
    """Return the zones through which neighbours reach these addresses, or any; none without firewalld."""
    if not shutil.which("firewall-cmd") or unit_property("firewalld", "ActiveState") != "active":
        return []
    default, active = run("firewall-cmd", "--get-default-zone"), run("firewall-cmd", "--get-active-zones")
    found = set()
    for address, interface in zones.addresses().items():
        if own_addresses and str(address.ip) not in own_addresses:
            continue
        found.add(zones.bindings(active, "interfaces").get(interface, default))
        for source, zone in zones.bindings(active, "sources").items():
            with suppress(ValueError):  # An ipset or a MAC address.
                if address.ip in ipaddress.ip_network(source, strict=False):
                    found.add(zone)
    return sorted(found) or [default]


def open_services(zone_names: Iterable[str], services: Iterable[str]) -> None:
    _add(zone_names, [f"--add-service={service}" for service in services])


def open_port(zone_names: Sequence[str], port: int, sources: Iterable[Network]) -> None:
    """Open a port to each source: in these zones, and in those to which its addresses are bound."""
    rule = '--add-rich-rule=rule family="ipv{}" source address="{}" port port="{}" protocol="tcp" accept'
    for source in sources if zone_names else ():
        _add(sorted({*zone_names, *_zones_of(source)}), [rule.format(source.version, source, port)])


def _zones_of(source: Network) -> Iterator[str]:
    """Yield the zones with an address of the source. Its traffic never reaches the zone of the interface."""
    for bound, zone in zones.bindings(run("firewall-cmd", "--get-active-zones"), "sources").items():
        with suppress(ValueError):  # An ipset or a MAC address.
            network = ipaddress.ip_network(bound, strict=False)
            if source.network_address in network or network.network_address in source:
                yield zone


def _add(zone_names: Iterable[str], options: Sequence[str]) -> None:
    """Change the permanent and the running rules; a reload would drop the temporary rules of others."""
    for zone in zone_names if options else ():
        run("firewall-cmd", "--permanent", f"--zone={zone}", *options)
        run("firewall-cmd", f"--zone={zone}", *options)


def metrics_address(sources: Sequence[Network], port: int) -> str:
    """Return where to serve metrics. They have no TLS, so on loopback unless another host may read them."""
    if any(source.version == 6 for source in sources):
        return f"[::]:{port}"
    return f"{'0.0.0.0' if sources else '127.0.0.1'}:{port}"
