"""Keys to DNS zones; the real Unbound, NSD and dnsmasq check them and answer queries."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import dns.exception
import dns.message
import dns.query
import dns.rcode
import pytest

from etcd_agent import Applied, CheckError, RenderError
from etcd_agent.model.settings import Resource, Template
from tests.plugin_support import SECTIONS, Readme, plugin_module, rendered, resource_of
from tests.servers import free_ports
from tests.service_support import install, needs, reloads, running
from tests.waiting import WAIT_S, wait_until

pytestmark = needs(*(f"/usr/sbin/{name}" for name in ("unbound", "nsd", "dnsmasq")))
DKIM = 'v=DKIM1; n="a\\b (ü)"; p=' + "A" * 300
REVERSE_6 = "1" + ".0" * 23

# Zone -> its records; a question, and the answer.
KINDS: dict[str, tuple[dict[str, Any], str, list[str]]] = {
    "office.test": ({"nas/A": "10.0.0.5", "nas/AAAA": "fd00::5"}, "nas AAAA", ["fd00::5"]),
    "site.example": (
        {
            "@/A": "192.0.2.1\n192.0.2.2",
            "www/CNAME": "@",
            "@/NS": "ns.example.net.",
            "@/CAA": '0 issue "ca.test"',
        },
        "www A",
        ["192.0.2.1", "192.0.2.2", "site.example."],
    ),
    "alias.example": ({"www/CNAME": "nas.office.test."}, "www A", ["10.0.0.5", "nas.office.test."]),
    "mail.example": (
        {"@/MX": ["10 mx", "20 mx.example.net."], "mx/A": "192.0.2.3", "@/TXT": "v=spf1 mx -all"},
        "@ MX",
        ["10 mx.mail.example.", "20 mx.example.net."],
    ),
    "signed-mail.example": (
        {"a._domainkey/TXT": DKIM},
        "a._domainkey TXT",
        ['"v=DKIM1; n=\\"a\\\\b (\\195\\188)\\"; p=' + "A" * 230 + '" "' + "A" * 70 + '"'],
    ),
    "cluster.internal": (
        {"api/A": "10.0.0.9", "*.apps/A": {"values": ["10.0.0.10"], "ttl": 30}},
        "shop.apps A",
        ["10.0.0.10"],
    ),
    "directory.test": (
        {"_ldap._tcp/SRV": "0 100 389 dc", "dc/A": "10.0.0.2"},
        "_ldap._tcp SRV",
        ["0 100 389 dc.directory.test."],
    ),
    "0.0.10.in-addr.arpa": ({"7/PTR": "printer.office.test."}, "7 PTR", ["printer.office.test."]),
    "8.b.d.0.1.0.0.2.ip6.arpa": ({f"{REVERSE_6}/PTR": "a.test."}, f"{REVERSE_6} PTR", ["a.test."]),
    "phones.example": (
        {"@/NAPTR": '10 0 "s" "SIP+D2U" "" _sip._udp'},
        "@ NAPTR",
        ['10 0 "s" "SIP+D2U" "" _sip._udp.phones.example.'],
    ),
    "keys.example": (
        {
            "@/SSHFP": "4 2 " + "ab" * 32,
            "_443._tcp/TLSA": "3 1 1 " + "cd" * 32,
            "@/HTTPS": '1 . alpn="h2,h3"',
            "_dns/SVCB": "1 . port=853",
        },
        "@ HTTPS",
        ['1 . alpn="h2,h3"'],
    ),
}
KEYS = {
    f"/zones/{zone}/records/{key}": value for zone, kind in KINDS.items() for key, value in kind[0].items()
}

KEYS |= {
    "/zones/mail.example/records/long/TXT": ["short", 'a, "b" #\\n ' + "A" * 754],
    "/zones/alias.example/records/shop/CNAME": "a.b.apps.cluster.internal.",
}
# These names exist, so the answer is not NXDOMAIN.
WITHOUT_DATA = (
    "shop.apps.cluster.internal",
    "apps.cluster.internal",
    "_tcp.directory.test",
    "phones.example",
)


def write(folder: Path, server: str, keys: dict[str, Any], /, **settings: Any) -> Resource:
    zones = Template("zones:zone.j2", f"{folder}/db.{{{{ item.name }}}}", for_each="/zones/*")
    own = Template(f"zones:{server}.conf.j2", f"{folder}/conf")
    return install(
        "zones", {"unbound": [zones, own], "dnsmasq": [own], "nsd": [zones]}[server], keys, settings
    )


def command(folder: Path, server: str, port: int) -> list[str]:
    """The command that runs the server with the plugin's files."""
    if server == "dnsmasq":
        own = [
            "--no-resolv",
            "--no-hosts",
            "--bind-interfaces",
            "--listen-address=127.0.0.1",
            f"--port={port}",
        ]
        return ["/usr/sbin/dnsmasq", "--no-daemon", "-C", f"{folder}/conf", *own]
    main = f'server:\n port: {port}\n interface: 127.0.0.1\n username: ""\n chroot: ""\n pidfile: ""\n'
    if server == "unbound":
        main += f' directory: "{folder}"\n use-syslog: no\ninclude: "{folder}/conf"\n'
        main += f'forward-zone:\n name: "."\n forward-addr: 127.0.0.1@{free_ports(1)[0]}\n'
    else:
        main += f' zonesdir: "{folder}"\n xfrdir: "{folder}"\n'
        main += ' database: ""\n xfrdfile: ""\n zonelistfile: "list"\n'
        main += "remote-control:\n control-enable: no\n"
        main += "".join(f"zone:\n name: {zone}\n zonefile: db.{zone}\n" for zone in KINDS)
    (folder / "main").write_text(main)
    return [f"/usr/sbin/{server}", "-d", "-c", f"{folder}/main"]


def answer(port: int, zone: str, question: str) -> list[str]:
    """The data of the answer, or its code if it is empty; nothing if the server does not answer."""
    name, kind = question.split()
    query = dns.message.make_query(zone if name == "@" else f"{name}.{zone}", kind)
    try:
        reply = dns.query.tcp(query, "127.0.0.1", timeout=WAIT_S, port=port)
    except (OSError, EOFError):
        return []
    return sorted(str(item) for each in reply.answer for item in each) or [dns.rcode.to_text(reply.rcode())]


@pytest.mark.parametrize("server", ["unbound", "nsd", "dnsmasq"])
def test_the_server_answers(server: str, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    observed = write(tmp_path, server, KEYS, server=f"127.0.0.1:{port}")
    applied = Applied(1, tuple(map(str, tmp_path.iterdir())), ())
    health = plugin_module("zones").agent_health
    with running(*command(tmp_path, server, port)) as process:
        wait_until(lambda: answer(port, "office.test", "nas A") == ["10.0.0.5"], f"{server} answers")
        for zone, (_, question, expected) in KINDS.items():
            assert answer(port, zone, question) == expected, zone
        assert answer(port, "office.test", "none A") == ["NXDOMAIN"]
        for name in WITHOUT_DATA:
            assert answer(port, name, "@ AAAA") == ["NOERROR"], name
        assert answer(port, "alias.example", "shop A") == ["10.0.0.10", "a.b.apps.cluster.internal."]
        long_text = r'"a, \"b\" #\\n ' + '" "'.join(["A" * 244, "A" * 255, "A" * 255]) + '"'
        assert answer(port, "mail.example", "long TXT") == [long_text, '"short"']
        wait_until(lambda: health(observed, applied) is None, lambda: str(health(observed, applied)))
        resource = write(tmp_path, server, {**KEYS, "/zones/office.test/records/nas/A": "10.0.0.6"})
        assert "does not serve it" in str(health(observed, applied))
        if server == "unbound":
            calls = reloads("zones", resource, tmp_path, f"kill -HUP {process.pid}")
            assert calls == ["try-reload-or-restart -- unbound.service"]
            wait_until(lambda: answer(port, "office.test", "nas A") == ["10.0.0.6"], "the new address")
        else:
            assert (
                reloads("zones", resource, tmp_path)
                == {"nsd": [], "dnsmasq": ["try-restart -- dnsmasq.service"]}[server]
            )


@pytest.mark.parametrize(
    ("server", "place", "good", "message"),
    [
        ("unbound", "/zones/*", 'a HINFO "b" "c"', "db.a.test"),
        ("unbound", "/unbound", "prefetch: yes", "unknown keyword 'wrong'"),
        ("unbound", "/unbound/*", "for-upstream: no", "unknown keyword 'wrong'"),
        ("nsd", "/zones/a.test", 'a HINFO "b" "c"', "db.a.test"),
        ("dnsmasq", "/dnsmasq", "local-ttl=5", "bad option at line"),
    ],
)
def test_the_check_and_extra_lines(server: str, place: str, good: str, message: str, tmp_path: Path) -> None:
    keys = {"/zones/a.test/ttl": 60}
    write(tmp_path, server, keys, extra={place: good})
    assert sum(good in path.read_text() for path in tmp_path.iterdir()) == 1
    with pytest.raises(CheckError, match=message):
        write(tmp_path, server, keys, extra={place: "wrong"})


def test_a_delegation(tmp_path: Path) -> None:
    records = {"sub/NS": "ns.sub", "ns.sub/A": "10.0.0.1", "sub/DS": "1 13 2 " + "ab" * 32}
    write(tmp_path, "nsd", {f"/zones/a.test/records/{key}": value for key, value in records.items()})
    assert "\nsub.a.test. 300 IN NS ns.sub.a.test.\n" in (tmp_path / "db.a.test").read_text()


def soa(keys: dict[str, str], **settings: Any) -> list[str]:
    values = {f"/zones/a.test/{key}": value for key, value in keys.items()}
    return (
        rendered("zones", resource_of("zones", settings), values, "zone.j2", "/zones/*")
        .splitlines()[2]
        .split()
    )


def test_the_serial_changes_with_the_zone() -> None:
    one, two = {"records/a/A": "10.0.0.1"}, {"records/a/A": "10.0.0.1", "records/b/A": "10.0.0.2"}
    changed = [soa(one), soa(two), soa({**one, "retry": "1"}), soa(one, extra={"/zones/*": "c A 10.0.0.3"})]
    assert len({each[6] for each in changed}) == 4 and soa(one) == changed[0]
    given = {
        "serial": "2030010100",
        "ttl": "60",
        "contact": "me.b.test.",
        "records/@/NS": "ns",
        "minimum": "5",
    }
    assert " ".join(soa(given)) == "a.test. 60 IN SOA ns.a.test. me.b.test. 2030010100 7200 900 1209600 5"


@pytest.mark.parametrize(
    ("key", "value", "message"),
    [
        ("records/a/A", "10.0.0.256", "expected the data of a record of type A"),
        ("records/a/A", "10.0.0.1 ; comment", "expected the data of a record"),
        ("records/a/A", "10.0.0.1\n$INCLUDE /etc/shadow", "expected the data of a record"),
        ("records/a/AAA", "::1", "did you mean .*/AAAA"),
        ("records", "{}", "expected keys NAME/TYPE below it"),
        ("records/a", "10.0.0.1", "unknown key"),
        ("records/bank.example./A", "10.0.0.1", "relative to the zone"),
        ("records/@/CNAME", "b", "a name with a CNAME can have no other record"),
        ("records/*/MX", "1 b", "wildcards only for addresses"),
        ("records/sub/NS", "b", "dnsmasq has no delegations"),
        pytest.param("records/k/TXT", "A" * 1010, "/records/k/TXT: too long for dnsmasq", id="long TXT"),
        pytest.param("records/@/TLSA", "3 0 0 " + "ab" * 600, "/records/@/TLSA: too long", id="long TLSA"),
        ("tll", "60", "unknown field 'tll'"),
    ],
)
def test_wrong_keys(key: str, value: str, message: str, tmp_path: Path) -> None:
    with pytest.raises(RenderError, match=f"key /zones/a.test.*{message}"):
        write(tmp_path, "dnsmasq", {f"/zones/a.test/{key}": value})


def test_a_resource_can_follow_some_of_the_zones() -> None:
    keys = {"/zones/a.test/ttl": "1", "/zones/b.test/ttl": "1"}
    text = rendered("zones", resource_of("zones", keys=("/zones/a.test",)), keys, "unbound.conf.j2")
    assert '"a.test."' in text and "b.test" not in text


def test_templates_that_do_not_fit_together() -> None:
    zones = Template("zones:zone.j2", "/a/db.{{item.name}}", for_each="/zones/*")
    for templates, message in (
        ((Template("zones:zone.j2", "/a/zone"),), "expected for_each"),
        ((Template("zones:unbound.conf.j2", "/a"),), "add that template"),
        ((Template("zones:dnsmasq.conf.j2", "/a"), zones), "a resource is for one server"),
    ):
        assert message in str(
            plugin_module("zones").agent_check_settings(resource_of("zones", templates=templates))
        )


def test_the_manual_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    readme = Readme("zones")
    assert readme.sections == SECTIONS
    files = readme.render(tmp_path, monkeypatch)
    assert "\n*.apps.corp.example. 30 IN A 10.0.0.8\n" in files["/etc/coredns/zones/db.corp.example"]
    assert '"/etc/unbound/zones/db.0.0.10.in-addr.arpa"' in files["/etc/unbound/unbound.conf.d/etcd.conf"]
    assert (
        "\ncname=www.corp.example,web.corp.example,300\n" in files["/etc/dnsmasq.d/etcd-py-agent-zones.conf"]
    )


def test_a_wildcard_for_an_old_dnsmasq(tmp_path: Path) -> None:
    program = tmp_path / "dnsmasq"
    program.write_text("#!/bin/sh\necho Dnsmasq version 2.85\n")
    program.chmod(0o755)
    write(tmp_path, "dnsmasq", {"/zones/a.test/records/*.apps/A": "10.0.0.8"}, program=str(program))
    assert "\naddress=/apps.a.test/10.0.0.8\n" in (tmp_path / "conf").read_text()
