"""The firewall command never calls an open port closed, and lets no other text than addresses into rules.

firewalld is replaced by sets here; `booted/test_three_machines.py` uses the real one.
"""

from __future__ import annotations

import sys

import pytest
from click.testing import CliRunner

from tests.markdown import ROOT

sys.path.insert(0, str(ROOT / "packaging/firewall"))

import etcd_py_firewall


@pytest.mark.parametrize(
    "source",
    ['fe80::1%x" service name="ssh', "fe80::1%eth0", "10.0.0.0/33", "", "::1\n", '10.0.0.1"'],
)
def test_only_addresses_and_networks_are_sources(source: str) -> None:
    result = CliRunner().invoke(etcd_py_firewall.cli, ["open", "--source", source])
    assert result.exit_code == 2
    assert "expected an address such as 10.0.0.2 or 10.0.0.0/24" in result.output


SERVICES = {"etcd-client": "ports: 2379/tcp", "own": "ports: 80/tcp 2380/tcp", "outer": "includes: own"}


class Firewalld:
    """One zone. Each configuration is a set of (kind, value)."""

    def __init__(self, *now):
        self.now, self.lasting = set(now), set()

    def __call__(self, *arguments):
        zone = self.lasting if "--permanent" in arguments else self.now
        option, _, value = arguments[-1].partition("=")
        verb, _, kind = option[2:].partition("-")

        def values(wanted):
            return [each for its_kind, each in sorted(zone) if its_kind == wanted]

        if verb in ("add", "remove"):
            (zone.add if verb == "add" else zone.remove)((kind, value))
        listing = [f"  {name}s: {' '.join(values(name))}" for name in ("service", "port", "protocol")]
        return int(verb == "query" and (kind, value) not in zone), {
            "--get-default-zone": "public",
            "--list-rich-rules": "\n".join(values("rich-rule")),
            "--list-all": "\n".join(["public", f"  target: {''.join(values('target'))}", *listing]),
            "--info-service": f"{value}\n  {SERVICES.get(value, 'ports:')}",
        }.get(option, "")


def run(firewalld, monkeypatch, *words):
    monkeypatch.setattr(etcd_py_firewall, "firewall_cmd", firewalld)
    return CliRunner().invoke(etcd_py_firewall.cli, words)


def from_source(what):
    return "rich-rule", f'rule family="ipv4" source address="10.0.0.0/24" {what}'


def test_ports_that_were_opened_by_hand_are_closed(monkeypatch):
    by_hand = from_source('port port="2380" protocol="tcp" accept')
    firewalld = Firewalld(("port", "2379/tcp"), ("port", "2380/tcp"), ("port", "22/tcp"), by_hand)
    assert run(firewalld, monkeypatch, "open", "--no-client", "--source", "10.0.1.1").exit_code == 0
    assert "(2380/tcp): open to 10.0.0.0/24, 10.0.1.1 now" in run(firewalld, monkeypatch, "status").output
    assert run(firewalld, monkeypatch, "close").exit_code == 0
    assert (firewalld.now, firewalld.lasting) == ({("port", "22/tcp")}, set())


@pytest.mark.parametrize(
    "setting",
    [
        ("port", "2380-2390/tcp"),
        ("service", "own"),
        ("service", "outer"),
        ("protocol", "tcp"),
        ("target", "ACCEPT"),
        ("rich-rule", 'rule service name="etcd-server" log prefix="x" accept limit value="1/s"'),
        ("rich-rule", 'rule family="ipv4" source NOT address="10.9.9.9" accept'),
    ],
)
def test_a_wider_setting_is_named_and_kept(monkeypatch, setting):
    firewalld = Firewalld(setting)
    assert "(2380/tcp): open now, closed permanently" in run(firewalld, monkeypatch, "status").output
    for words in (["close"], ["close", "--source", "10.0.0.2"], ["open", "--source", "10.0.0.2"]):
        result = run(firewalld, monkeypatch, *words)
        assert result.exit_code == 1
        assert "2380/tcp is still open to everybody by " in result.output
        assert setting[1] in result.output
    assert setting in firewalld.now


def test_a_source_within_an_open_network_is_not_closed(monkeypatch):
    firewalld = Firewalld(from_source("accept"))
    assert run(firewalld, monkeypatch, "close", "--source", "10.0.1.2").exit_code == 0
    assert "still open to 10.0.0.0/24" in run(firewalld, monkeypatch, "close", "--source", "10.0.0.2").output


def test_settings_for_other_traffic_do_not_count(monkeypatch):
    firewalld = Firewalld(
        ("port", "2379/udp"),
        ("port", "2381-3000/tcp"),
        ("service", "ssh"),
        from_source('service name="etcd-server" log prefix="do not accept" drop'),
        from_source('protocol value="icmp" accept'),
    )
    assert run(firewalld, monkeypatch, "close").exit_code == 0
    assert run(firewalld, monkeypatch, "status").output.count(": closed\n") == 2


@pytest.mark.parametrize(("interfaces", "zone"), [(["eth0"], "internal"), (["eth0", "eth1"], "public")])
def test_the_zone_is_that_of_the_interfaces(monkeypatch, interfaces, zone):
    plain = Firewalld()

    def firewalld(*words):
        return (0, "internal\n  interfaces: eth0") if words == ("--get-active-zones",) else plain(*words)

    monkeypatch.setattr(etcd_py_firewall.zones, "addresses", lambda: dict(enumerate(interfaces)))
    result = run(firewalld, monkeypatch, "open")
    assert result.stdout.startswith(f"zone {zone}: ")
    assert ("eth0 is in the zone internal" in result.stderr) == (zone == "public")


def test_a_firewalld_that_hangs_is_named(tmp_path, monkeypatch):
    (tmp_path / "firewall-cmd").write_text("#!/bin/sh\nexec /bin/sleep 60\n")
    (tmp_path / "firewall-cmd").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(etcd_py_firewall, "LIMIT_S", 0.1)
    with pytest.raises(etcd_py_firewall.FirewallError, match="has not answered"):
        etcd_py_firewall.firewall_cmd("--state")
