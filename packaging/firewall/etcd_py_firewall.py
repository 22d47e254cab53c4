"""The command `etcd-py-firewall`: opens, closes and shows the ports of etcd-py in firewalld.

Every change is made with firewall-cmd, both for the running and for the permanent configuration, and printed.
A setting that exists already is not changed, so a command can be repeated. Exit status 0: done. 1: firewalld
is not available, or refused, or a setting for more ports keeps one open; one line gives the reason.
2: the command line is wrong.
"""

from __future__ import annotations

import ipaddress
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache

import click

from etcd_common import zones

SERVICES = {2379: "etcd-client", 2380: "etcd-server"}
"""What firewalld itself calls the usual ports."""
NOT_RUNNING, NOT_AUTHORIZED = 252, 253
"""Exit statuses of firewall-cmd."""
LIMIT_S = 60


class FirewallError(click.ClickException):
    """firewalld is not available, or refused; the text is one line."""

    def show(self, file: object = None) -> None:
        click.echo(f"etcd-py-firewall: {self.message}", err=True)


@dataclass(frozen=True, slots=True)
class Opening:
    """An element of a zone that allows traffic, in the form of firewall-cmd."""

    kind: str
    """ "service", "port" or "rich-rule". """
    value: str
    text: str
    """For people."""


@dataclass(frozen=True, slots=True)
class Zone:
    """A zone of firewalld, in its running or its permanent configuration."""

    name: str

    def ask(self, *arguments: str, permanent: bool) -> tuple[int, str]:
        lasting = ["--permanent"] if permanent else []
        return firewall_cmd(*lasting, f"--zone={self.name}", *arguments)

    def has(self, opening: Opening, *, permanent: bool) -> bool:
        return self.ask(f"--query-{opening.kind}={opening.value}", permanent=permanent)[0] == 0

    def change(self, verb: str, opening: Opening, *, permanent: bool) -> None:
        """`verb` is "add" or "remove". Raises FirewallError."""
        status, said = self.ask(f"--{verb}-{opening.kind}={opening.value}", permanent=permanent)
        if status:
            raise FirewallError(f"zone {self.name}: {opening.text}: {said}")

    def rules(self, *, permanent: bool) -> list[str]:
        """The rich rules of the zone."""
        return self.ask("--list-rich-rules", permanent=permanent)[1].splitlines()


def firewall_cmd(*arguments: str) -> tuple[int, str]:
    """Run firewall-cmd; returns its exit status and output. Raises FirewallError if firewalld is not
    available."""
    program = shutil.which("firewall-cmd")
    if program is None:
        raise FirewallError("firewalld is not installed: there is no firewall-cmd; nothing was changed")
    try:
        done = subprocess.run(
            [program, *arguments], capture_output=True, text=True, timeout=LIMIT_S, check=False
        )
    except subprocess.TimeoutExpired:
        raise FirewallError(f"firewalld has not answered within {LIMIT_S:g} s; run this again") from None
    said = (done.stderr.strip() or done.stdout.strip()).removeprefix("Error: ")
    if done.returncode == NOT_RUNNING:
        raise FirewallError("firewalld is not running, so it closes no port; nothing was changed")
    if done.returncode == NOT_AUTHORIZED or "Authorization failed" in said:
        raise FirewallError("firewalld refuses this user: expected root; nothing was changed")
    return done.returncode, said


def zone_of(name: str | None) -> Zone:
    """The zone with this name, or that of the interfaces. Raises FirewallError."""
    status, said = firewall_cmd("--state")
    if status:
        raise FirewallError(f"firewalld does not answer: {said}")
    if name is None:
        return zone_of_interfaces()
    known = firewall_cmd("--get-zones")[1].split()
    if name not in known:
        raise FirewallError(f"--zone {name}: firewalld has no such zone; there are {', '.join(known)}")
    return Zone(name)


def zone_of_interfaces() -> Zone:
    """Return the zone that all interfaces are in, or else the default zone. Warns of other active zones."""
    default, active = firewall_cmd("--get-default-zone")[1], firewall_cmd("--get-active-zones")[1]
    bound = zones.bindings(active, "interfaces")
    used = {bound.get(interface, default) for interface in zones.addresses().values()}
    chosen = used.pop() if len(used) == 1 else default
    for origin, zone in (bound | zones.bindings(active, "sources")).items():
        if zone != chosen:
            click.echo(f"warning: traffic from {origin} is in the zone {zone}; see --zone", err=True)
    return Zone(chosen)


def elements(port: int) -> list[tuple[str, str]]:
    """firewalld's names of a port: ("service", "etcd-client"), ("port", "2379/tcp"). The first is used to
    open it."""
    return [*([("service", SERVICES[port])] if port in SERVICES else []), ("port", f"{port}/tcp")]


def spellings(port: int, source: str = "") -> list[Opening]:
    """The elements that open this port and no other, to a source or to everybody."""
    found = []
    for kind, value in elements(port):
        text = f"service {value} ({port}/tcp)" if kind == "service" else f"port {value}"
        if source:
            what = f'service name="{value}"' if kind == "service" else f'port port="{port}" protocol="tcp"'
            family = f"ipv{ipaddress.ip_network(source, strict=False).version}"
            rule = f'rule family="{family}" source address="{source}" {what} accept'
            found.append(Opening("rich-rule", rule, f"{text} from {source}"))
        else:
            found.append(Opening(kind, value, text))
    return found


def source_of(rule: str) -> str:
    """The address, ipset or MAC address to which a rich rule is limited; empty: none."""
    found = re.search(r' source (?:address|ipset|mac)="([^"]*)"', rule)
    return found[1] if found else ""


def sources_of(zone: Zone, port: int) -> set[str]:
    """The sources that rules of `spellings` allow, now or permanently."""
    rules = {rule for permanent in (True, False) for rule in zone.rules(permanent=permanent)}
    sources = {source_of(rule) for rule in rules if re.search(r' source address="[\da-f.:/]+" ', rule)}
    return {source for source in sources if rules & {each.value for each in spellings(port, source)}}


def settings_in(listing: str) -> dict[str, list[str]]:
    """The lines "name: word word" of --list-all or --info-service."""
    return {name: words.split() for name, words in re.findall(r"^ +([a-z-]+):(.*)$", listing, re.MULTILINE)}


def covers(ports: list[str], port: int) -> bool:
    """Whether one of "2379/tcp", "2000-3000/tcp" and so on has this port."""
    spans = filter(None, (re.fullmatch(r"(\d+)(?:-(\d+))?/tcp", each) for each in ports))
    return any(int(span[1]) <= port <= int(span[2] or span[1]) for span in spans)


@cache
def service_settings(name: str) -> dict[str, list[str]]:
    return settings_in(firewall_cmd(f"--info-service={name}")[1])


def has_port(settings: dict[str, list[str]], port: int) -> bool:
    """Whether the ports, protocols or included services of a service have this port."""
    return (
        covers(settings.get("ports", []), port)
        or "tcp" in settings.get("protocols", [])
        or any(has_port(service_settings(name), port) for name in settings.get("includes", []))
    )


def admits(rule: str, port: int) -> bool:
    """Whether a rich rule accepts connections to this port; one without an element accepts all."""
    rule = re.sub(r'prefix="[^"]*"', "", rule)
    if not re.search(r" accept\b", rule):
        return False
    if service := re.search(r' service name="([^"]*)"', rule):
        return service[1] == SERVICES.get(port) or has_port(service_settings(service[1]), port)
    if ports := re.search(r' port port="([^"]*)" protocol="(\w+)"', rule):
        return covers([f"{ports[1]}/{ports[2]}"], port)
    return not re.search(r' (protocol value="(?!tcp")|icmp-type )', rule)


def ways_in(zone: Zone, port: int, *, permanent: bool) -> Iterator[tuple[str, str]]:
    """(source, setting) of all that opens a port in a zone; an empty source is everybody."""
    yield from (("", each.text) for each in spellings(port) if zone.has(each, permanent=permanent))
    settings = settings_in(zone.ask("--list-all", permanent=permanent)[1])
    if settings.get("target") == ["ACCEPT"]:
        yield "", "the zone's target ACCEPT"
    if "tcp" in settings.get("protocols", []):
        yield "", "protocol tcp"
    yield from (("", f"port {each}") for each in settings.get("ports", []) if covers([each], port))
    for name in settings.get("services", []):
        if has_port(service_settings(name), port):
            yield "", f"service {name}"
    yield from ((source_of(rule), rule) for rule in zone.rules(permanent=permanent) if admits(rule, port))


def close(zone: Zone, port: int, source: str = "", *, is_quiet: bool = False) -> None:
    """Remove all `spellings`. is_quiet: print nothing if there is none."""
    usual, *others = spellings(port, source)
    present = [each for each in (usual, *others) if any(zone.has(each, permanent=p) for p in (True, False))]
    for opening in present or ([] if is_quiet else [usual]):
        switch(zone, "remove", opening)


def check_closed(zone: Zone, ports: list[int], is_meant: Callable[[str], bool]) -> None:
    """Raises FirewallError if a port is still open to a source that `is_meant`."""
    left = {
        f"{port}/tcp is still open to {source or 'everybody'} by {setting}": None
        for port in ports
        for permanent in (False, True)
        for source, setting in ways_in(zone, port, permanent=permanent)
        if is_meant(source)
    }
    if left:
        raise FirewallError(f"zone {zone.name}: {'; '.join(left)}; change that with firewall-cmd")


def reaches(allowed: str, source: str) -> bool:
    """Whether what is open to `allowed` is open to a part of `source`. That is unknown for an ipset."""
    try:
        one, other = (ipaddress.ip_network(each, strict=False) for each in (allowed, source))
    except ValueError:
        return not allowed
    return one.version == other.version and one.overlaps(other)


def switch(zone: Zone, verb: str, opening: Opening) -> None:
    """Add or remove it, first in the permanent configuration, so that no port is open only until a
    restart."""
    wanted = verb == "add"
    changed = [
        "permanently" if permanent else "now"
        for permanent in (True, False)
        if zone.has(opening, permanent=permanent) != wanted
    ]
    for permanent in (True, False):
        if ("permanently" if permanent else "now") in changed:
            zone.change(verb, opening, permanent=permanent)
    word = "open" if wanted else "closed"
    done = f"{word} {' and '.join(reversed(changed))}" if changed else f"{word} already"
    click.echo(f"zone {zone.name}: {opening.text}: {done}")


def warn_if_local(port: int) -> None:
    """Say so if a program listens on the port, but only on loopback, which no firewall lets others reach."""
    if program := shutil.which("ss"):
        command = [program, "--no-header", "--listening", "--tcp", "--numeric", f"sport = :{port}"]
        listing = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False).stdout
        addresses = [line.split()[3] for line in listing.splitlines()]
        if addresses and all(address.startswith(("127.", "[::1]")) for address in addresses):
            click.echo(
                f"warning: the member listens only on {', '.join(addresses)}, so other hosts still cannot "
                "reach it; `etcd-py setup` gives it an address, TLS and users",
                err=True,
            )


class Source(click.ParamType[str]):
    """An address or a network, IPv4 or IPv6."""

    name = "ADDRESS"

    def convert(self, value: str, param: click.Parameter | None, context: click.Context | None) -> str:
        try:
            if "%" in value:  # a scope: ipaddress accepts any text in it, and firewalld does not support it
                raise ValueError(value)
            network = ipaddress.ip_network(value, strict=False)
        except ValueError:
            self.fail(f"expected an address such as 10.0.0.2 or 10.0.0.0/24, not {value!r}", param, context)
        return str(network.network_address) if network.num_addresses == 1 else str(network)


def options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options of all commands."""
    port = click.IntRange(1, 65535)
    for each in (
        click.option(
            "--peer-port", type=port, default=2380, metavar="PORT", help="of members  [default: 2380]"
        ),
        click.option(
            "--client-port", type=port, default=2379, metavar="PORT", help="of clients  [default: 2379]"
        ),
        click.option("--zone", metavar="ZONE", help="a zone of firewalld  [default: that of the interfaces]"),
    ):
        command = each(command)
    return command


def only_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that select only one of the ports."""
    peer = click.option("--peer/--no-peer", default=True, help="the other members' port, or not")
    client = click.option("--client/--no-client", default=True, help="the clients' port, or not")
    return client(peer(command))


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def cli() -> None:
    """Opens, closes and shows the ports of etcd-py in firewalld, now and permanently.

    The usual ports are firewalld's services etcd-client (2379/tcp) and etcd-server (2380/tcp); others are
    opened as ports. No package opens a port by itself.

    \b
    Examples:
      etcd-py-firewall open --source 10.0.0.2 --source 10.0.0.3
      etcd-py-firewall close --no-peer

    \b
    Exit status:
      0  done, or nothing to do
      1  firewalld is not available, or refused; or a port stays open by another setting
      2  the command line is wrong
    """


@cli.command("open")
@options
@only_options
@click.option(
    "--source",
    "sources",
    type=Source(),
    multiple=True,
    help="let only this address or network, given once for each, reach the other members' port",
)
def open_ports(
    zone: str | None, client_port: int, peer_port: int, client: bool, peer: bool, sources: tuple[str, ...]
) -> None:
    """Open the ports, to everybody, or the other members' port to some addresses."""
    where = zone_of(zone)
    if client:
        switch(where, "add", spellings(client_port)[0])
        warn_if_local(client_port)
    if peer:
        for source in sources or [""]:
            switch(where, "add", spellings(peer_port, source)[0])
    if peer and sources:
        close(where, peer_port, is_quiet=True)
        check_closed(where, [peer_port], lambda allowed: not allowed)


@cli.command("close")
@options
@only_options
@click.option(
    "--source", "sources", type=Source(), multiple=True, help="close to this address or network only"
)
def close_ports(
    zone: str | None, client_port: int, peer_port: int, client: bool, peer: bool, sources: tuple[str, ...]
) -> None:
    """Close the ports; with --source only the other members' port to these addresses."""
    where = zone_of(zone)
    if sources:
        for source in sources:
            close(where, peer_port, source)
        check_closed(where, [peer_port], lambda allowed: any(reaches(allowed, each) for each in sources))
        return
    ports = [port for port, is_meant in ((client_port, client), (peer_port, peer)) if is_meant]
    for port in ports:
        for source in ["", *sorted(sources_of(where, port))]:
            close(where, port, source)
    check_closed(where, ports, lambda allowed: True)


@cli.command()
@options
def status(zone: str | None, client_port: int, peer_port: int) -> None:
    """Show what is open, now and permanently."""
    where = zone_of(zone)
    for port in (client_port, peer_port):
        states = [_state(where, port, permanent=permanent) for permanent in (False, True)]
        shown = states[0] if states[0] == states[1] else f"{states[0]} now, {states[1]} permanently"
        click.echo(f"zone {where.name}: {spellings(port)[0].text}: {shown}")


def _state(zone: Zone, port: int, *, permanent: bool) -> str:
    sources = dict.fromkeys(source for source, _ in ways_in(zone, port, permanent=permanent))
    return "open" if "" in sources else f"open to {', '.join(sources)}" if sources else "closed"


def main() -> None:
    """Run the command."""
    cli()


if __name__ == "__main__":
    sys.exit(main())  # type: ignore[func-returns-value]
