"""The blocks of keepalived.conf for one host, read from keys and checked. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Mapping
from typing import Any

from etcd_agent import View, warn

from ..common.extra_lines import Lines
from ..common.key_reader import NAME, boolean, choice, host_port, integer, matching, several, shown
from ..common.records import Fields, Record, Records, pattern, script


def _address(value: Any) -> str:
    if not isinstance(value, str) or "%" in value:
        raise ValueError(f"expected an IP address without a scope, not {shown(value)}")
    return str(ipaddress.ip_address(value))


def _with_prefix(value: str) -> str:
    address, slash, _ = value.partition("/")
    return _address(address) + (f"/{ipaddress.ip_interface(value).network.prefixlen}" if slash else "")


def _endpoint(value: Any) -> tuple[str, str]:
    address, _, port = host_port(value).rpartition(":")
    return _address(address.strip("[]")), port


def _interval(value: Any) -> str:
    return pattern(r"[0-9]{1,3}(?:\.[0-9]{1,2})?", "seconds, such as 1 or 0.5")(str(value))


_NAMES = several(matching(NAME, "a name"))
_INTERFACE = pattern("[A-Za-z0-9][A-Za-z0-9_.-]{0,14}", "the name of an interface")
_SECONDS, _COUNT = integer(1, 86_400), integer(1, 1000)
_GLOBAL: Fields = {"vrrp_version": integer(2, 3), "vrrp_garp_master_refresh": _SECONDS}
_SCRIPT: Fields = {
    "interval": _SECONDS, "timeout": _SECONDS, "weight": integer(-253, 253), "rise": _COUNT, "fall": _COUNT,
}  # fmt: skip
_OF_A_HOST: Fields = {
    "interface": _INTERFACE,
    "priority": integer(1, 255),
    "state": choice(("MASTER", "BACKUP")),
}
_INSTANCE: Fields = {
    **_OF_A_HOST, "virtual_router_id": integer(1, 255), "advert_int": _interval, "nopreempt": boolean,
    "preempt_delay": integer(0, 1000), "virtual_ipaddress": several(_with_prefix),
    "track_interface": several(_INTERFACE), "track_script": _NAMES,
    "auth_pass": lambda value: _password(str(value)),
}  # fmt: skip
_SERVICE: Fields = {
    "address": _endpoint, "protocol": choice(("TCP", "UDP", "SCTP")),
    "lb_algo": choice(("rr", "wrr", "lc", "wlc", "sh", "mh", "dh", "sed", "nq")),
    "lb_kind": choice(("NAT", "DR", "TUN")), "delay_loop": _SECONDS, "persistence_timeout": _SECONDS,
    "sorry_server": _endpoint, "check": pattern("tcp|/[A-Za-z0-9%&+./:=?_-]*", "tcp, or a path for HTTP"),
}  # fmt: skip
_SERVER: Fields = {"address": _endpoint, "weight": integer(0, 65_535)}


def _password(text: str) -> str:
    if not (len(text) <= 8 and text.isascii() and text.isalnum()):
        raise ValueError("expected at most 8 letters and digits")
    return text


def build(view: View, host_id: str, scripts: Mapping[str, Lines]) -> Record:
    """``global``, ``scripts``, ``groups``, ``instances`` and ``services``. RenderError for a wrong key."""
    reader = Records(view)
    notify = {"notify": script(scripts)}
    checks = reader.all("/scripts", {"script": script(scripts), **_SCRIPT}, ("script",))
    shared = reader.all("/instances", {**_INSTANCE, **notify}, ("virtual_router_id",), ("hosts",))
    instances = {name: own for name in shared if (own := _on_host(reader, name, shared[name], host_id))}
    _check_host_id(reader, shared.keys() - instances.keys(), host_id, has_instances=bool(instances))
    groups = reader.all("/groups", {"group": _NAMES, **notify}, ("group",))
    services = reader.all("/services", _SERVICE, ("address",), ("servers",))
    for name, each in services.items():
        servers = reader.all(f"/services/{name}/servers", _SERVER, ("address",))
        services[name] = {"protocol": "TCP", "lb_algo": "wrr", "lb_kind": "NAT", **each, "servers": servers}
    return {
        "global": reader.record("/global", _GLOBAL),
        "scripts": checks,
        "groups": {name: each for name, each in groups.items() if not _elsewhere(each, shared, instances)},
        "instances": instances,
        "services": {name: each for name, each in services.items() if each["servers"]},
    }


def _check_host_id(reader: Records, elsewhere: Collection[str], host_id: str, *, has_instances: bool) -> None:
    """Keep a host from losing its addresses unnoticed. ``elsewhere``: the instances that do not list it."""
    for name in sorted(elsewhere):
        for listed in reader.children(f"/instances/{name}/hosts"):
            shorter, longer = sorted((f"{listed.lower()}.", f"{host_id.lower()}."), key=len)
            if longer.startswith(shorter):
                doubt = f"this host's ID is {host_id}; if {listed} means it, rename the key or set host.id"
                if not has_instances:
                    reader.fail(f"/instances/{name}/hosts/{listed}", doubt)
                warn(f"the instance {name} is left out: {doubt}")
    if elsewhere and not has_instances:
        warn(f"no instance lists {host_id} among its hosts, so this host has no virtual address")


def _on_host(reader: Records, name: str, shared: Record, host_id: str) -> Record | None:
    """The instance with the fields of this host; None if it lists only other hosts."""
    key = f"/instances/{name}"
    hosts = reader.all(f"{key}/hosts", {**_OF_A_HOST, "address": _address})
    if hosts and host_id not in hosts:
        return None
    instance = {**shared, **hosts.get(host_id, {})}
    if "interface" not in instance:
        reader.fail(key, "the field 'interface' is missing")
    if len({"address" in host for host in hosts.values()}) > 1:
        reader.fail(f"{key}/hosts", "expected an address for every host (unicast) or for none (multicast)")
    if own := instance.pop("address", None):
        peers = [host["address"] for other, host in hosts.items() if other != host_id]
        instance |= {"unicast_src_ip": own, "unicast_peer": peers} if peers else {}
    return instance


def _elsewhere(group: Record, shared: Mapping[str, Record], instances: Mapping[str, Record]) -> bool:
    """Whether all instances of the group are those of other hosts."""
    return all(name in shared and name not in instances for name in group["group"])
