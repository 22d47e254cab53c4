"""Ten configurations of the usual kinds for each of hosts, systemd, prometheus and files, read by the real
program or by the parser of the format."""

from __future__ import annotations

import configparser
import json
import shutil
import subprocess
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import dns.message
import dns.query
import pytest
import yaml

from tests.plugin_support import ended, rendered, resource_of
from tests.servers import free_ports
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S, wait_until
from tests.web_site import flat

DNSMASQ = "/usr/sbin/dnsmasq"


def needs(program: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(shutil.which(program) is None, reason=f"{program} is not installed")


def text_of(source: str, keys: dict[str, Any], **settings: Any) -> str:
    plugin, template = source.split(":")
    return rendered(plugin, resource_of(plugin, settings), flat(keys), template)


def output_of(*command: str, **options: Any) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


# The template, the keys, an extra line, a question, and its answer.
ZONES: dict[str, tuple[str, dict[str, Any], str, str, str]] = {
    "cluster": ("hosts", {"/hosts/": {"n1": "10.0.0.1", "n2": "10.0.0.2"}}, "", "n2 A", "10.0.0.2"),
    "dual stack": ("hosts", {"/hosts/a.test": "10.0.0.1 fd00::1"}, "", "a.test AAAA", "fd00::1"),
    "aliases": ("hosts", {"/hosts/a": {"addresses": "10.0.0.1", "aliases": "git"}}, "", "git A", "10.0.0.1"),
    "own name": ("hosts", {}, "127.0.1.1 own.test", "own.test A", "127.0.1.1"),
    "reverse": ("dnsmasq", {"/hosts/a.test": "10.0.0.1"}, "", "1.0.0.10.in-addr.arpa PTR", "a.test."),
    "cname": ("dnsmasq", {"/hosts/a.test": "10.0.0.1", "/cnames/db": "a.test"}, "", "db A", "10.0.0.1"),
    "wildcard": ("dnsmasq", {"/domains/apps.test": "10.0.0.9"}, "", "any.apps.test A", "10.0.0.9"),
    "block list": ("dnsmasq", {"/domains/ads.test": "0.0.0.0 ::"}, "", "x.ads.test AAAA", "::"),
    "service": ("dnsmasq", {"/services/_ldap._tcp/a": "a.test:389"}, "", "_ldap._tcp SRV", "0 1 389 a.test."),
    "mail": ("dnsmasq", {"/hosts/a.test": "10.0.0.1"}, "mx-host=test,a.test,5", "test MX", "5 a.test."),
}  # fmt: skip


@needs(DNSMASQ)
@pytest.mark.parametrize("name", ZONES)
def test_dnsmasq_answers(name: str, tmp_path: Path) -> None:
    kind, keys, extra, question, wanted = ZONES[name]
    source = "hosts:hosts.j2" if kind == "hosts" else "hosts:dnsmasq.conf.j2"
    write_tree(tmp_path, {"hosts": "", "dnsmasq": "", kind: text_of(source, keys, extra={f"/{kind}": extra})})
    (port,) = free_ports(1)
    files = [f"--conf-file={tmp_path}/dnsmasq", f"--addn-hosts={tmp_path}/hosts", f"--port={port}"]
    process = subprocess.Popen([DNSMASQ, "-d", "-R", "-h", "-z", "-a", "127.0.0.1", *files])

    def answers() -> set[str]:
        try:
            answer = dns.query.tcp(dns.message.make_query(*question.split()), "127.0.0.1", WAIT_S, port)
        except ConnectionError:
            return set()
        return {str(item) for records in answer.answer for item in records}

    try:
        wait_until(lambda: wanted in answers(), lambda: str(answers()))
    finally:
        ended([process])


DROP_INS: dict[str, dict[str, Any]] = {
    "proxy.service": {"/Service/Environment": ['"HTTP_PROXY=http://proxy:3128"', "NO_PROXY=localhost,.test"]},
    "command.service": {"/Service/ExecStart": ["", "/bin/sh -c 'exec sleep $${TIME}'"]},
    "limits.service": {"/Service/": {"LimitNOFILE": 65536, "MemoryMax": "2G", "CPUQuota": "150%"}},
    "restart.service": {"/Service/": {"Restart": "always", "RestartSec": "5s"}, "/Unit/StartLimitBurst": 9},
    "order.service": {"/Unit/": {"After": "network-online.target", "RequiresMountsFor": "/srv"}},
    "hardened.service": {
        "/Service/": {"ProtectSystem": "strict", "PrivateTmp": "yes", "SystemCallFilter": "~@mount"},
    },
    "user.service": {"/Service/": {"DynamicUser": "yes", "AmbientCapabilities": "CAP_NET_BIND_SERVICE"}},
    "logs.service": {"/Service/": {"StandardOutput": "append:/var/log/a.log", "SyslogIdentifier": "%N"}},
    "logs.timer": {"/Timer/": {"OnCalendar": ["", "Mon *-*-* 03:00"], "RandomizedDelaySec": "1h"}},
    "user.socket": {"/Socket/": {"ListenStream": ["", "[::1]:2222"], "FreeBind": "yes"}},
}  # fmt: skip
UNITS = {
    "service": "[Service]\nExecStart=/bin/true\n",
    "timer": "[Timer]\nOnCalendar=daily\n",
    "socket": "[Socket]\nListenStream=22\n",
}


@needs("systemd-analyze")
def test_systemd_accepts_the_drop_ins(tmp_path: Path) -> None:
    for unit, keys in {**DROP_INS, "wrong.service": {"/Service/MemoryMax": "much"}}.items():
        drop_in = text_of("systemd:drop-in.conf.j2", keys, unit=unit)
        write_tree(tmp_path, {unit: UNITS[unit.partition(".")[2]], f"{unit}.d/keys.conf": drop_in})
    command = (str(shutil.which("systemd-analyze")), "verify", "--man=no", *DROP_INS, "wrong.service")
    said = output_of(*command, env={"SYSTEMD_UNIT_PATH": f"{tmp_path}:"})
    named = [line for line in said.splitlines() if str(tmp_path) in line]
    assert named and all("wrong.service.d" in line for line in named), said


TARGETS: dict[str, Any] = {
    "node": "10.0.0.1:9100",
    "ipv6": "[fd00::1]:9100",
    "racks": {"address": "a.test:9100", "labels": {"rack": "r1", "zone": "eu"}},
    "pool": {"targets": ["a.test:8080", "b.test:8080"]},
    "spring": {"address": "a.test:8080", "labels": {"__metrics_path__": "/actuator/prometheus"}},
    "etcd": {"address": "a.test:2379", "labels": {"__scheme__": "https"}},
    "blackbox": {"address": "probe.test:9115", "labels": {"__param_target": "https://example.com/?a=b"}},
    "snmp": {"address": "snmp.test:9116", "labels": {"__param_module": "if_mib", "instance": "switch 1"}},
    "slow": {"address": "a.test:9187", "labels": {"__scrape_interval__": "5m", "__scrape_timeout__": "1m"}},
    "texts": {"address": "a.test:80", "labels": {"team": 'Büro "A": #1', "on": "no", "version": "1.10"}},
}


@needs("promtool")
def test_promtool_accepts_the_targets(tmp_path: Path) -> None:
    keys = {f"/targets/{job}/a": value for job, value in TARGETS.items()}
    files = {f"all.{kind}": text_of(f"prometheus:file_sd.{kind}.j2", keys) for kind in ("json", "yml")}
    jobs = [{"job_name": name, "file_sd_configs": [{"files": [name]}]} for name in files]
    write_tree(tmp_path, {**files, "prometheus.yml": yaml.safe_dump({"scrape_configs": jobs})})
    said = output_of("promtool", "check", "config", f"{tmp_path}/prometheus.yml")
    assert "SUCCESS" in said and "WARNING" not in said
    groups = json.loads(files["all.json"])
    assert groups == yaml.safe_load(files["all.yml"])
    assert {group["labels"]["job"] for group in groups} == set(TARGETS)


def ini(text: str) -> dict[str, dict[str, str]]:
    parser = configparser.ConfigParser(interpolation=None)
    parser.read_string(text)
    return {section: dict(parser[section]) for section in parser.sections()}


def shell(text: str) -> dict[str, str]:
    lines = output_of("/bin/sh", "-ac", f"{text}\n/usr/bin/env", env={}).splitlines()
    return {
        name: value for name, _, value in (line.partition("=") for line in lines) if name.startswith("APP_")
    }


PARSERS: dict[str, Callable[[str], Any]] = {
    "json": json.loads, "yaml": yaml.safe_load, "toml": tomllib.loads, "ini": ini, "env": shell,
}  # fmt: skip
# The format, the keys, and what its parser must find.
TREES: dict[str, tuple[str, dict[str, Any], Any]] = {
    "docker": ("json", {"/log-opts/max-file": '"3"'}, {"log-opts": {"max-file": "3"}}),
    "dotnet": ("json", {"/Log/Level/System.Net": "Warning"}, {"Log": {"Level": {"System.Net": "Warning"}}}),
    "spring": ("yaml", {"/server/": {"port": 8080, "ssl": "off"}}, {"server": {"port": 8080, "ssl": "off"}}),
    "traefik": ("yaml", {"/servers/0/url": "http://a:80"}, {"servers": [{"url": "http://a:80"}]}),
    "containerd": ("toml", {"/plugins/io.cri/cgroup": True}, {"plugins": {"io.cri": {"cgroup": True}}}),
    "telegraf": ("toml", {"/outputs/0/urls": ["udp://a:1"]}, {"outputs": [{"urls": ["udp://a:1"]}]}),
    "grafana": ("ini", {"/auth/ldap/enabled": True}, {"auth.ldap": {"enabled": "true"}}),
    "uwsgi": ("ini", {"/uwsgi/logformat": "%(addr) %(uri)"}, {"uwsgi": {"logformat": "%(addr) %(uri)"}}),
    "rails": ("env", {"/db/url": "postgres://u:p$w@a/b?c&d"}, {"APP_DB_URL": "postgres://u:p$w@a/b?c&d"}),
    "java": ("env", {"/opts": "-Xmx2g -Dname='a b'"}, {"APP_OPTS": "-Xmx2g -Dname='a b'"}),
}  # fmt: skip


@pytest.mark.parametrize("name", TREES)
def test_the_parser_finds_the_values(name: str) -> None:
    kind, keys, wanted = TREES[name]
    assert PARSERS[kind](text_of(f"files:{kind}.j2", keys, lists=True, env_prefix="APP_")) == wanted
