"""Names and addresses, read from keys and checked: for a hosts file and for dnsmasq's configuration. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from etcd_agent import View, syntax
from etcd_client._discovery import drain

from ..common.key_reader import HOST, host_port, shown
from ..common.registered import Instance, Instances

PLUGIN = "hosts"
_SERVICE = re.compile(r"_[A-Za-z0-9-]{1,15}\._(?:tcp|udp)(?:\.[A-Za-z0-9-]{1,63})*")


@dataclass(frozen=True, slots=True)
class Host:
    """``elsewhere``: names under which instances have registered, and which the keys give no addresses."""

    name: str
    addresses: tuple[str, ...]
    aliases: tuple[str, ...] = ()
    elsewhere: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Service:
    """One SRV record. With ``address``, the target is a name that is made for that address."""

    name: str
    target: str
    port: int
    priority: int
    weight: int
    address: str = ""


@dataclass(frozen=True, slots=True)
class Zone:
    """Everything that the templates write."""

    hosts: tuple[Host, ...]
    cnames: tuple[tuple[str, str], ...]
    domains: tuple[tuple[str, tuple[str, ...]], ...]
    services: tuple[Service, ...]


def build(view: View) -> Zone:
    """The zone of the keys. RenderError names the first wrong key."""
    reader = _Reader(view, PLUGIN)
    hosts = [reader.host(name) for name in reader.children("/hosts", without=drain.FOLDER)]
    owners: dict[str, str] = {}
    for host in hosts:
        for name in (host.name, *host.aliases):
            if owners.setdefault(name.lower(), host.name) != host.name:
                reader.fail(f"/hosts/{host.name}", f"{name} is a name of {owners[name.lower()]} already")
    # A host of the keys keeps its name: a program that registers must not take it, nor stop the resource.
    taken = {*owners, "localhost"}
    for name in filter(_is_name, reader.services()):
        if name.lower() not in taken and not name.startswith("_"):
            taken.add(name.lower())
            hosts.append(reader.instances(name, ""))
    services = [each for name in reader.service_names() for each in reader.records(name)]
    hosts += {each.target: Host(each.target, (each.address,)) for each in services if each.address}.values()
    own = {name: host.addresses for host in hosts for name in (host.name, *host.aliases) if host.addresses}
    return Zone(
        tuple(_with_own_addresses(host, own) for host in hosts),
        tuple((name, reader.cname(name)) for name in reader.children("/cnames")),
        tuple((name, reader.domain(name)) for name in reader.children("/domains")),
        tuple(services),
    )


def _with_own_addresses(host: Host, own: Mapping[str, tuple[str, ...]]) -> Host:
    addresses = (*host.addresses, *(each for name in host.elsewhere for each in own.get(name, ())))
    elsewhere = tuple(name for name in host.elsewhere if name not in own)
    return replace(host, addresses=tuple(dict.fromkeys(addresses)), elsewhere=elsewhere)


class _Reader(Instances):
    def host(self, name: str) -> Host:
        key = f"/hosts/{name}"
        self._name(key, name)
        if not self.exists(key):
            return self.instances(name, key)
        self.leaf(key)
        if self.is_registration(key):
            mark = drain.Mark(key, "").key
            is_drained = self._view.resource.covers(mark) and self.exists(mark)
            return self._host_of(name, () if is_drained else self.registered(key))
        fields = self.fields(key, "addresses")
        self.names(key, fields, ("addresses", "aliases"))
        return Host(
            name.lower(),
            self.field(key, fields, "addresses", _addresses),
            self.field(key, fields, "aliases", _aliases, ()),
        )

    def instances(self, name: str, top: str) -> Host:
        """A name for the addresses of all instances below ``top``, and of the service of this name."""
        return self._host_of(name, self.of(top, name).values())

    def _host_of(self, name: str, instances: Iterable[Instance]) -> Host:
        found: dict[str, None] = {}
        for each in instances:
            self.names(each.key, each.fields, ("address",))
            if not each.is_drained:
                found[self._address(each)[0].lower()] = None
        addresses = tuple(each for each in found if not _is_name(each))
        return Host(name.lower(), addresses, elsewhere=tuple(filter(_is_name, found)))

    def _address(self, instance: Instance) -> tuple[str, int]:
        host, _, port = self.field(instance.key, instance.fields, "address", host_port).rpartition(":")
        return host.strip("[]"), int(port)

    def cname(self, name: str) -> str:
        key = f"/cnames/{name}"
        self.leaf(key)
        self._name(key, name)
        return self.text(key, _host_name, "")

    def domain(self, name: str) -> tuple[str, ...]:
        key = f"/domains/{name}"
        self.leaf(key)
        self._name(key, name)
        return self.text(key, _addresses, ())

    def service_names(self) -> list[str]:
        """The names of services, which start with an underscore and so cannot be read by ``children``."""
        if not self._view.resource.covers("/services"):
            return []
        names = self._view.ls("/services")
        if self.folder == "/services":  # it has the registered services as well
            names = [name for name in names if name.startswith("_")]
        for name in names:
            if not _SERVICE.fullmatch(name):
                self.fail(f"/services/{name}", 'expected a name such as "_http._tcp.example.com"')
        return names

    def records(self, name: str) -> list[Service]:
        found = []
        for instance in self.of(f"/services/{name}").values():
            if instance.is_drained:
                continue  # A record of weight 0 still gets some requests.
            key, fields = instance.key, instance.weighted(65_535)
            self.names(key, fields, ("address", "priority", "weight"))
            target, port = self._address(instance)
            address = "" if _is_name(target) else target
            if address and instance.metadata is None:
                self.fail(key, f"address: expected the name of a host and a port, not {shown(target)}")
            if address:  # the target of a record must be a name
                target = ".".join(
                    [f"ip-{re.sub('[^0-9a-f]', '-', address)}".rstrip("-"), *name.split(".")[2:]]
                )
            priority = self.field(key, fields, "priority", _number, 0)
            weight = self.field(key, fields, "weight", _number, 1)
            found.append(Service(name, target, port, priority, weight, address))
        return found

    def _name(self, key: str, name: str) -> None:
        if not _is_name(name):
            self.fail(key, "expected the name of a host")


def _is_name(text: str) -> bool:
    return bool(HOST.fullmatch(text)) and not re.fullmatch(r"[0-9.]+", text)


def _words(value: Any) -> list[Any]:
    if isinstance(value, str) and value.lstrip().startswith("["):
        try:
            value = json.loads(value)
        except (ValueError, RecursionError):
            raise ValueError(f"expected words or a JSON list, not {shown(value)}") from None
    return value if isinstance(value, list) else str(value).split()


def _addresses(value: Any) -> tuple[str, ...]:
    """IP addresses, as words or as a list; in the order given."""
    found = []
    for word in _words(value):
        try:
            found.append(str(syntax.ip_address(str(word))))
        except ValueError as error:
            raise ValueError(f"expected IP addresses, not {shown(word)}") from error
    if not found:
        raise ValueError("expected at least one IP address")
    return tuple(dict.fromkeys(found))


def _aliases(value: Any) -> tuple[str, ...]:
    return tuple(dict.fromkeys(_host_name(word) for word in _words(value)))


def _host_name(value: Any) -> str:
    if not isinstance(value, str) or not _is_name(value):
        raise ValueError(f"expected the name of a host, not {shown(value)}")
    return value.lower()


def _number(value: Any) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= 65_535:
        raise ValueError(f"expected an integer from 0 to 65535, not {shown(value)}")
    return value


def hosts_in(text: str) -> dict[str, list[str]]:
    """The names and addresses in a hosts file of this plugin, without localhost."""
    found: dict[str, list[str]] = {}
    for line in text.splitlines():
        address, *names = line.partition("#")[0].split() or [""]
        for name in names:
            if not name.startswith(("localhost", "ip6-")):
                found.setdefault(name, []).append(address)
    return found
