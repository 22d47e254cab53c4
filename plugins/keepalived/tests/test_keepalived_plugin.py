"""Keys to keepalived.conf; the real keepalived checks it and moves an address between network namespaces."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_agent import CheckError, RenderError
from etcd_agent.errors import ConfigError
from etcd_agent.model.settings import Resource, Template
from tests.namespaces.isolation import why_not
from tests.plugin_support import SECTIONS, Readme, plugin_module, rendered, resource_of
from tests.service_support import install, needs, reloads, running
from tests.waiting import WAIT_S, wait_until

KEEPALIVED = "/usr/sbin/keepalived"
pytestmark = needs(KEEPALIVED)
WEB = {"interface": "eth0", "virtual_router_id": 51, "virtual_ipaddress": "10.0.0.100/24"}
SERVERS = {f"/services/web/servers/{number}": {"address": f"10.0.1.{number}:80"} for number in (1, 2)}
UNICAST = {
    "/instances/web/hosts/lb1": {"address": "10.0.0.1", "priority": 150},
    "/instances/web/hosts/lb2": {"address": "10.0.0.2", "priority": 100},
}

# Keys, and words that the file has.
KINDS: dict[str, tuple[dict[str, Any], str]] = {
    "pair with a password": (
        {"/instances/web": {**WEB, "state": "MASTER", "priority": 101}, "/instances/web/auth_pass": "1111"},
        "authentication { auth_type PASS auth_pass 1111 }",
    ),
    "unicast in a cloud": (
        {"/instances/web": WEB, **UNICAST},
        "unicast_src_ip 10.0.0.1 unicast_peer { 10.0.0.2 }",
    ),
    "check of a proxy": (
        {
            "/instances/web": {**WEB, "track_script": "proxy"},
            "/scripts/proxy": {
                "script": "ok",
                "interval": 3,
                "timeout": 2,
                "weight": -2,
                "fall": 10,
                "rise": 2,
            },
        },
        'vrrp_script proxy { script "/usr/bin/true a" interval 3 timeout 2 weight -2',
    ),
    "database without failback": (
        {"/instances/db": {**WEB, "state": "BACKUP", "nopreempt": True, "notify": "ok"}},
        'nopreempt virtual_ipaddress { 10.0.0.100/24 } notify "/usr/bin/true a"',
    ),
    "two active addresses": (
        {
            "/instances/a": {**WEB, "priority": 150, "preempt_delay": 30, "nopreempt": False},
            "/instances/b": {**WEB, "virtual_router_id": 52, "virtual_ipaddress": "10.0.0.101"},
        },
        "preempt_delay 30",
    ),
    "router with two sides": (
        {
            "/instances/inside": WEB,
            "/groups/router": {"group": "inside outside", "notify": "ok"},
            "/instances/outside": {**WEB, "interface": "eth1", "virtual_ipaddress": "192.0.2.1/24"},
        },
        "vrrp_sync_group router { group { inside outside }",
    ),
    "IPv6 with fast advertisements": (
        {
            "/global": {"vrrp_version": 3, "vrrp_garp_master_refresh": 60},
            "/instances/six": {
                **WEB,
                "advert_int": 0.5,
                "virtual_ipaddress": ["fe80::1/64", "fd00::1/64"],
                "track_interface": "eth1",
            },
        },
        "advert_int 0.5 virtual_ipaddress { fe80::1/64 fd00::1/64 } track_interface { eth1 }",
    ),
    "direct routing": (
        {
            "/instances/web": WEB,
            **SERVERS,
            "/services/web": {
                "address": "10.0.0.100:80",
                "lb_kind": "DR",
                "check": "tcp",
                "persistence_timeout": 50,
            },
        },
        "real_server 10.0.1.2 80 { weight 1 TCP_CHECK { } }",
    ),
    "NAT with a sorry server": (
        {
            **SERVERS,
            "/services/web": {
                "address": "10.0.0.100:80",
                "check": "/health?full=1",
                "delay_loop": 6,
                "sorry_server": "10.0.1.9:80",
            },
        },
        "HTTP_GET { url { path /health?full=1 } }",
    ),
    "DNS by UDP": (
        {
            "/services/dns": {"address": "[fd00::53]:53", "protocol": "UDP", "lb_algo": "rr"},
            "/services/dns/servers/a": {"address": "[fd00::1]:53", "weight": 3},
            "/services/empty/address": "10.0.0.1:1",
        },
        "virtual_server fd00::53 53 { protocol UDP lb_algo rr lb_kind NAT real_server fd00::1 53 { weight 3",
    ),
}


def inside(pid: int, *command: str) -> list[str]:
    return ["nsenter", f"--net=/proc/{pid}/ns/net", *command]


@pytest.fixture(scope="module")
def hosts() -> Iterator[dict[str, int]]:
    """A process in the network namespace of each host. Their interfaces eth0 and eth1 are connected."""
    if reason := why_not():
        pytest.skip(f"no network namespaces here: {reason}")
    hold = ("unshare", "--net", "sleep", "infinity")
    with running(*hold) as one, running(*hold) as two:
        pids = {"lb1": one.pid, "lb2": two.pid}
        wait_until(
            lambda: all(Path(f"/proc/{pid}/comm").read_text() == "sleep\n" for pid in pids.values()),
            "unshare",
        )
        links = "".join(
            f"link add {name} type veth peer name {name} netns {two.pid}\n" for name in ("eth0", "eth1")
        )
        for number, pid in enumerate(pids.values(), 1):
            batch = (
                f"{links if number == 1 else ''}address add 10.0.0.{number}/24 dev eth0\nlink set eth0 up\n"
            )
            subprocess.run(
                inside(pid, "ip", "-batch", "-"), input=batch, text=True, check=True, timeout=WAIT_S
            )
        yield pids


def write(
    folder: Path, hosts: dict[str, int], keys: dict[str, Any], host: str = "lb1", **extra: str
) -> Resource:
    program = folder / "keepalived"
    program.write_text(f'#!/bin/sh\nexec {" ".join(inside(hosts[host], KEEPALIVED))} "$@"\n')
    program.chmod(0o755)
    lines = {"/global": "script_user root", **extra}
    settings = {"program": str(program), "scripts": {"ok": "/usr/bin/true a"}, "extra": lines}
    return install(
        "keepalived", [Template("keepalived:keepalived.conf.j2", f"{folder}/{host}")], keys, settings, host
    )


@pytest.mark.parametrize("kind", KINDS)
def test_keepalived_accepts(kind: str, hosts: dict[str, int], tmp_path: Path) -> None:
    keys, expected = KINDS[kind]
    write(tmp_path, hosts, keys)
    assert expected in " ".join((tmp_path / "lb1").read_text().split())


def test_a_reload_moves_the_address(hosts: dict[str, int], tmp_path: Path) -> None:
    def holders() -> list[str]:
        return [
            host
            for host, pid in hosts.items()
            if "10.0.0.100" in Path(f"/proc/{pid}/net/fib_trie").read_text()
        ]

    keys = {"/global/vrrp_version": 3, "/instances/web": {**WEB, "advert_int": 0.1}, **UNICAST}
    with contextlib.ExitStack() as stack:
        daemons = {}
        for host, pid in hosts.items():
            write(tmp_path, hosts, keys, host)
            file = f"{tmp_path}/{host}"
            options = (
                "--dont-fork",
                "--vrrp",
                "--log-console",
                "--no-syslog",
                "-p",
                f"{file}.1",
                "-r",
                f"{file}.2",
            )
            daemons[host] = stack.enter_context(running(*inside(pid, KEEPALIVED, "-f", file, *options)))
        wait_until(lambda: holders() == ["lb1"], "lb1 has the address")
        # keepalived handles SIGHUP only after it has started its child.
        wait_until((tmp_path / "lb2.2").exists, "lb2 has started")
        resource = write(tmp_path, hosts, {**keys, "/instances/web/hosts/lb2/priority": 200}, "lb2")
        calls = reloads("keepalived", resource, tmp_path, f"kill -HUP {daemons['lb2'].pid}")
        assert calls == ["try-reload-or-restart -- keepalived.service"]
        wait_until(lambda: holders() == ["lb2"], "lb2 has the address")


def test_the_check_and_extra_lines(hosts: dict[str, int], tmp_path: Path) -> None:
    keys = KINDS["direct routing"][0] | KINDS["router with two sides"][0] | KINDS["check of a proxy"][0]
    keys["/instances/web"] = {
        **keys["/instances/web"],
        "virtual_router_id": 9,
        "virtual_ipaddress": "10.0.0.9",
    }
    extra = {
        "/": "$HOPS=3",
        "/scripts/*": "init_fail",
        "/groups/*": "smtp_alert no",
        "/instances/web": "garp_master_delay $HOPS",
        "/services/*": "quorum 1",
        "/services/*/servers/1": "inhibit_on_failure",
    }
    write(tmp_path, hosts, keys, "lb1", **extra)
    assert all((tmp_path / "lb1").read_text().count(line) == 1 for line in extra.values())
    with pytest.raises(CheckError, match="Unknown keyword 'garp'"):
        write(tmp_path, hosts, keys, "lb1", **{"/instances/web": "garp 1"})
    with pytest.raises(CheckError, match=r"interface eth7 .* doesn't exist"):
        write(tmp_path, hosts, {"/instances/web": {**WEB, "interface": "eth7"}})


def text_of(keys: dict[str, Any]) -> str:
    values = {key: json.dumps(value) for key, value in keys.items()}
    return rendered("keepalived", resource_of("keepalived"), values, "keepalived.conf.j2")


def test_the_instances_of_other_hosts_are_left_out() -> None:
    text = text_of({"/instances/web": WEB, "/instances/web/hosts/lb9": {}, "/groups/all": {"group": "web"}})
    assert "vrrp_" not in text


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"/instances/web": {"virtual_router_id": 1}}, "the field 'interface' is missing"),
        ({"/instances/web": {**WEB, "notify": "/bin/sh"}}, "expected a name in the plugin's setting scripts"),
        ({"/instances/web": {**WEB, "auth_pass": "much too long"}}, "expected at most 8 letters and digits$"),
        ({"/instances/web": {**WEB, "virtual_ipaddress": "10.0.0.1/33"}}, "virtual_ipaddress: "),
        ({"/instances/web": WEB, **UNICAST, "/instances/web/hosts/lb3": {}}, "an address for every host"),
        ({"/services/web": {"address": "example.com:80"}}, "address: "),
    ],
)
def test_wrong_keys(keys: dict[str, Any], message: str) -> None:
    with pytest.raises(RenderError, match=message):
        text_of(keys)


def test_the_manual_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    readme, module = Readme("keepalived"), plugin_module("keepalived")
    assert readme.sections == SECTIONS
    text = readme.render(tmp_path, monkeypatch, head='host.id = "lb2"')["/etc/keepalived/keepalived.conf"]
    assert "priority 100\n" in text and "unicast_src_ip 10.0.0.2\n" in text and 'haproxy.service"\n' in text
    with pytest.raises(ConfigError, match="expected one command without double quotes"):
        module.settings_of(resource_of("keepalived", {"scripts": {"a": 'sh -c "b"'}}))


@pytest.mark.parametrize("listed", ["lb1.corp.example", "LB1"])
def test_another_spelling_of_the_host_is_refused(listed: str) -> None:
    with pytest.raises(RenderError, match="this host's ID is lb1"):
        text_of({"/instances/web": WEB, f"/instances/web/hosts/{listed}/priority": 1})
