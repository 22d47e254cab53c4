"""`etcd-py setup` opens its ports in the zones through which other hosts arrive."""

import socket
from ipaddress import ip_interface

import pytest

from etcd_client.certificates.cluster import Member
from etcd_common import zones
from etcd_fleet.setup import host
from etcd_server.setup import unit

ACTIVE = "internal\n  interfaces: eth0\nwork\n  sources: 10.0.5.0/24 fd00::/64 ipset:lab\n"


@pytest.fixture
def added(tmp_path, monkeypatch):
    """The zones and options of the running rules that are added on a host whose member runs."""
    (tmp_path / "conf").write_text(f"ETCD_DATA_DIR={tmp_path}/data\n")
    (tmp_path / "unit").write_text(f"[Service]\nEnvironmentFile=-{tmp_path}/conf\n")
    properties = {"FragmentPath": f"{tmp_path}/unit", "DropInPaths": ""}
    added = []

    def firewall_cmd(_, first, *more):
        if first.startswith("--zone="):
            added.extend((first.removeprefix("--zone="), option) for option in more)
        return {"--get-default-zone": "public", "--get-active-zones": ACTIVE}.get(first)

    monkeypatch.setattr(host, "run", firewall_cmd)
    monkeypatch.setattr(host, "unit_property", lambda _, name: properties.get(name, "active"))
    monkeypatch.setattr(host.shutil, "which", lambda name: name)
    monkeypatch.setattr(zones, "addresses", lambda: {ip_interface("127.0.0.7/32"): "eth0"})
    return added


@pytest.mark.parametrize(
    ("name", "answers", "zone"),
    [
        ("m1", ["127.0.1.1"], "internal"),
        ("m1", ["fe80::1", "127.0.0.7"], "internal"),
        ("127.0.0.1", ["127.0.0.1"], "public"),
    ],
)
def test_the_zone_of_the_hosts_own_name(added, monkeypatch, name, answers, zone):
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: [(0, 0, 0, "", (each, 0)) for each in answers])
    unit.inspect(Member("m1", (name,)), [], firewall=True).open_ports()
    assert added == [(zone, "--add-service=etcd-client"), (zone, "--add-service=etcd-server")]


@pytest.mark.parametrize(
    ("source", "is_bound"),
    [("10.0.5.4", True), ("10.0.0.0/16", True), ("fd00::4", True), ("10.0.6.4", False)],
)
def test_the_metrics_are_opened_in_the_zone_of_their_reader(added, source, is_bound):
    unit.inspect(Member("m1", ("127.0.0.7",)), [source], firewall=True).open_ports()
    assert [zone for zone, option in added if "2381" in option] == ["internal", "work"][: 1 + is_bound]
