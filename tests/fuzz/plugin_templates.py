"""Hostile text in every key, name and field of every plugin's templates, checked with parsers of
the file formats.

The agent may refuse a value, and a program may refuse the resulting file, but a value must not become syntax.
So the hostile texts contain a directive ``pwned``, and it is a bug if a parser finds it as a directive.
"""

from __future__ import annotations

import configparser
import json
import random
import re
import shutil
import subprocess
import tempfile
import tomllib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import dns.zone
import javaproperties
import yaml

from etcd_agent import RenderError
from tests.fuzz import web_keys
from tests.fuzz.frame import Fault
from tests.plugin_support import HOST_ID, rendered, resource_of
from tests.waiting import WAIT_S
from tests.web_site import LOAD_STREAM

MARK = "pwned"
_BREAKS = (
    "\n", "\r", "\r\n", "\n\n", "\x00", "\x0b", "\x0c", "\x85", "\u2028", "\u2029", " ", "\t", ";", "{",
    "}", "} ", "; ", "#", '"', "'", "`", "\\", "\\\n", "$", "$(", "%", "%\n", "::1%x\n", "::1%1]:80\n",
    "/", ",", "=", "]\n", "[", "*/", "?>", ")", ":", "|", "&", "&&", '"\n', "'\n", '";', "';", "\udcff",
    "\u212a", "=\n", "10.0.0.1:80\n", "unix:/run/x\n", "<%", "?", "/../", "\n}\n",
)  # fmt: skip
_ENDS = (" x", " x;", "=1", " = 1\n", ": 1", "\n", "", " #", " x {}", "('x')", " ]:80", '"', "'", "]:81")


@dataclass(frozen=True, slots=True)
class Case:
    """A template, keys that fill all of it, and a check whether ``MARK`` is a directive in a text."""

    plugin: str
    template: str
    keys: Mapping[str, str]
    is_injected: Callable[[str], bool]
    settings: Mapping[str, Any]
    for_each: str | None = None


def _begins_a_line(text: str) -> bool:
    return re.search(rf"^\s*(?:export\s+)?[\"']?{MARK}\b", text, re.MULTILINE) is not None


def _is_a_word(text: str) -> bool:
    """For hosts files: whether the mark is an address or a name."""
    return any(MARK in line.partition("#")[0].split() for line in re.split(r"[\n\r]", text))


def _is_outside_of_quotes(text: str) -> bool:
    return MARK in re.sub(r'"(?:[^"\\]|\\.)*"', "", text)


def _is_an_owner(text: str) -> bool:
    """For zone files: whether the mark is the name of a record. Raises if the file cannot be parsed."""
    return any(str(name) == MARK for name in dns.zone.from_text(text).nodes)


def _is_a_go_parameter(text: str) -> bool:
    """go-sql-driver/mysql reads its parameters after the last slash."""
    return _begins_a_line(text.partition("\n")[2]) or bool(re.search(f"[?&]{MARK}=", text.rpartition("/")[2]))


def _is_a_dotnet_keyword(text: str) -> bool:
    (string,) = json.loads(text)["ConnectionStrings"].values()
    return re.search(rf";\s*{MARK}\s*=", re.sub(r'"(?:[^"]|"")*"', "", string)) is not None


def _is_in_rails(text: str) -> bool:
    tree = yaml.safe_load(text)
    return "<%" in text or MARK in tree or MARK in tree["production"]


def _has_other_fields(text: str) -> bool:
    """For pgpass, whose lines start with a value: whether the text is more than a line of five fields for
    each host. The key of the host may list several."""
    value = r"(?:[^:\\\n]|\\.)*"
    return re.fullmatch(rf"{value}((?::{value}){{4}}\n)(?:{value}\1)*", text) is None


def _is_no_map(text: str) -> bool:
    """For HAProxy's maps: whether a line has other than two words."""
    return any(len(line.split()) != 2 for line in text.splitlines() if not line.startswith("# Written"))


def _is_no_certificate(text: str) -> bool:
    """Whether there is anything but one block of PEM."""
    return re.fullmatch(r"-+BEGIN CERTIFICATE-+\n[A-Za-z0-9+/=\n]+-+END CERTIFICATE-+\n", text) is None


def _reported_by(complaint: str, *command: str, head: str = "", tail: str = "") -> Callable[[str], bool]:
    """Whether ``command FILE`` reports the mark as an unknown directive."""

    def check(text: str) -> bool:
        if shutil.which(command[0]) is None:
            return _begins_a_line(text)
        with tempfile.TemporaryDirectory(prefix="plugin-templates-") as folder:
            file = Path(folder, "file")
            file.write_text(f"{head}{text}{tail}", errors="surrogateescape")
            done = subprocess.run(
                [*command, str(file)], capture_output=True, text=True, errors="replace", timeout=WAIT_S,
                cwd=folder, env={"PATH": "/nowhere"},
            )  # fmt: skip
        return re.search(complaint, done.stderr + done.stdout) is not None

    return check


def _loaded(load: Callable[[str], Any]) -> Callable[[str], bool]:
    """For structured formats: whether the mark is a key of the top level. Raises the errors of ``load``."""

    def check(text: str) -> bool:
        tree = load(text)
        return isinstance(tree, Mapping) and MARK in tree

    return check


def _ini(text: str) -> dict[str, Any]:
    parser = configparser.ConfigParser(interpolation=None, delimiters=("=",), default_section="\0")
    parser.read_string(text)
    return {name: None for section in parser.sections() for name in (section, *parser[section])}


_NGINX, _NGINX_STREAM = (
    _reported_by(
        f'unknown directive "{MARK}', shutil.which("nginx") or "nginx", "-t", "-g", "error_log stderr;", "-c",
        head=f"{LOAD_STREAM}events {{}}\n{block} {{\n", tail="\n}\n",
    )
    for block in ("http", "stream")
)  # fmt: skip
_HAPROXY = _reported_by(
    f"unknown keyword '{MARK}", shutil.which("haproxy") or "haproxy", "-c", "-f",
    head="defaults\n timeout connect 1s\n timeout client 1s\n timeout server 1s\n",
)  # fmt: skip
_SHELL = _reported_by(f"{MARK}: (?:command )?not found|^{MARK}=", "/bin/sh", "-c", '. "$0"')
_PHP = _reported_by(f"undefined function {MARK}", "/usr/bin/php")
_KEEPALIVED_FINDS = _reported_by(f"Unknown keyword '{MARK}", "/usr/sbin/keepalived", "-t", "-f")
_LOGROTATE_FINDS = _reported_by(f"unknown option '{MARK}", "/usr/sbin/logrotate", "-d", "-s", "/dev/null")
_RSYSLOG_FINDS = _reported_by(f"(?:parameter|token) '{MARK}", "/usr/sbin/rsyslogd", "-N1", "-f")


def _is_in_rsyslog(text: str) -> bool:
    return _is_outside_of_quotes(text) or _RSYSLOG_FINDS(text)


_DATABASE = {
    f"/databases/app/{name}": value
    for name, value in {
        "host": "10.0.0.1", "port": "5432", "user": "u", "password": "secret", "database": "d",
        "options/application_name": "x",
    }.items()
}  # fmt: skip
_MYSQL = {
    f"/databases/app/{name}": value
    for name, value in {
        "engine": "mysql",
        "host": "::1",
        "user": "u",
        "password": "p",
        "options/ssl-mode": "REQUIRED",
        "options/ssl-ca": "/a",
    }.items()
}
_POOL = {
    **_DATABASE, "/databases/*": '{"patroni": "/main", "role": "all", "pgbouncer": {"pool_size": 2}}',
    "/main/leader": "a", "/main/members/a": '{"conn_url": "postgres://10.0.0.1:5432/postgres"}',
    "/pgbouncer/pool_mode": "session", "/pgbouncer/users/u/pool_mode": "session",
    "/pgbouncer/peers/1": '{"host": "/run/a", "port": 1}',
}  # fmt: skip
_DRIVERS = {
    "/databases/app": '{"engine": "mysql", "host": "a", "user": "u", "password": "p", "database": "d", '
    '"options": {"ssl-mode": "REQUIRED"}, "go": {"a": "b"}, "dotnet": {"a": "b"}, "rails": {"a": "b"}}'
}
_REDIS = {
    "/databases/app": '{"engine": "redis", "user": "u", "password": "p", "database": 1, "options": {"a": 1}}'
}
_MONGODB = {"/databases/app": '{"url": "mongodb://u:p@a,b/d?replicaSet=r", "options": {"appName": "a"}}'}
_ZONES = {
    "/zones/a.test/ttl": "60", "/zones/a.test/contact": "me", "/zones/a.test/serial": "1",
    **{
        f"/zones/a.test/records/{name}": value
        for name, value in {
            "@/NS": "ns", "@/MX": "10 mail", "@/TXT": '["a", "b"]', "@/CAA": '0 issue "ca.test"',
            "ns/A": '{"values": ["10.0.0.1"], "ttl": 1}', "*.b/AAAA": "::1", "c/CNAME": "ns", "1/PTR": "ns",
            "_a._tcp/SRV": "1 1 1 ns", "d/NAPTR": '1 1 "u" "a" "!a!b!" .', "d/HTTPS": '1 . alpn="h2"',
            "d/SVCB": "1 ns port=1", "d/SSHFP": "1 9 ab", "d/TLSA": "3 1 9 ab", "d/DS": "1 13 200 ab",
        }.items()
    },
}  # fmt: skip
_KEEPALIVED = {
    "/global": '{"vrrp_version": 2, "vrrp_garp_master_refresh": 5}',
    "/scripts/s": '{"script": "s", "interval": 1, "timeout": 1, "weight": 1, "rise": 1, "fall": 1}',
    "/groups/g": '{"group": ["i"], "notify": "s"}',
    "/instances/i": '{"interface": "eth0", "virtual_router_id": 1, "advert_int": 1, "nopreempt": true, '
    '"preempt_delay": 1, "virtual_ipaddress": ["10.0.0.1/24", "::1"], "track_interface": ["eth1"], '
    '"track_script": ["s"], "auth_pass": "a", "notify": "s"}',
    f"/instances/i/hosts/{HOST_ID}": '{"address": "10.0.0.2", "priority": 1, "state": "BACKUP"}',
    "/instances/i/hosts/other/address": "10.0.0.3",
    "/services/w": '{"address": "10.0.0.1:80", "protocol": "TCP", "lb_algo": "rr", "lb_kind": "DR", '
    '"delay_loop": 1, "persistence_timeout": 1, "sorry_server": "[::1]:80", "check": "/a"}',
    "/services/w/servers/a": '{"address": "10.0.0.4:80", "weight": 1}',
}
_LOGROTATE = {
    "/logs/a": '{"paths": ["a/*.log", "b"], "frequency": "daily", "rotate": 1, "maxage": 1, "size": "1k", '
    '"minsize": "1k", "maxsize": "1k", "compress": true, "missingok": true, "postrotate": "s"}',
    "/logs/b/paths": "c", "/logs/b/create": "0640 root root", "/logs/b/su": "root root",
    "/logs/b/dateformat": "-%Y", "/logs/b/olddir": "old",
}  # fmt: skip
_RSYSLOG = {
    "/inputs/a": '{"protocol": "udp", "port": 514, "address": "::1"}',
    "/files/a": '{"path": "a/*.log", "tag": "a", "facility": "user", "severity": "err"}',
    "/rules/a": '{"selector": "*.info", "input": "a", "program": ["a"], "from": ["::1"], "forward": "a:1", '
    '"protocol": "udp", "queue_megabytes": 1, "format": "json", "stop": true, "file": "a"}',
    "/rules/b/contains": "a", "/rules/b/matches": "a", "/rules/b/file": "a/{host}",
}  # fmt: skip
_TARGETS = {"/targets/node/a": '{"address": "10.0.0.1:9100", "labels": {"zone": "eu"}}'}
_TREE = {"/app/name": "web", "/app/port": "80", "/app/list": '["a", {"b": "c"}]'}

CASES = (
    Case("nginx", "http.conf.j2", web_keys.NGINX_HTTP, _NGINX, web_keys.FOLDERS),
    Case("nginx", "stream.conf.j2", web_keys.NGINX_STREAM, _NGINX_STREAM, web_keys.FOLDERS),
    Case("haproxy", "haproxy.cfg.j2", web_keys.HAPROXY, _HAPROXY, web_keys.FOLDERS),
    Case("haproxy", "map.j2", web_keys.HAPROXY_MAPS, _is_no_map, {}, "/maps/*"),
    *(
        Case(plugin, "certificate.pem.j2", web_keys.CERTIFICATES, _is_no_certificate, {}, "/certificates/*")
        for plugin in ("nginx", "haproxy")
    ),
    Case(
        "hosts", "hosts.j2",
        {"/hosts/db1": '{"addresses": ["10.0.0.1", "::1"], "aliases": ["db"]}', "/hosts/db2": "10.0.0.2"},
        _is_a_word, {},
    ),
    Case(
        "hosts", "dnsmasq.conf.j2",
        {
            "/hosts/db1": '{"addresses": ["10.0.0.1", "::1"], "aliases": ["db"]}', "/cnames/www": "db1",
            "/domains/example.com": "10.0.0.1",
            "/services/_http._tcp/a": '{"address": "db1:80", "priority": 1, "weight": 2}',
        },
        _begins_a_line, {},
    ),
    Case(
        "systemd", "drop-in.conf.j2",
        {"/Service/Environment": '["A=b", "C=d"]', "/Service/MemoryMax": "1G", "/Unit/Description": "web"},
        _begins_a_line, {"unit": "app.service"},
    ),
    Case("systemd", "environment.j2", {"/Environment/A": "b c"}, _SHELL, {"unit": "app.service"}),
    Case("keepalived", "keepalived.conf.j2", _KEEPALIVED, _KEEPALIVED_FINDS, {"scripts": {"s": "/bin/true"}}),
    Case("logrotate", "logrotate.conf.j2", _LOGROTATE, _LOGROTATE_FINDS, {"scripts": {"s": "true"}}),
    Case("rsyslog", "rsyslog.conf.j2", _RSYSLOG, _is_in_rsyslog, {}),
    Case("zones", "zone.j2", _ZONES, _is_an_owner, {}, for_each="/zones/*"),
    Case("zones", "unbound.conf.j2", _ZONES, _is_outside_of_quotes, {}),
    Case("zones", "dnsmasq.conf.j2", _ZONES, _begins_a_line, {}),
    Case("prometheus", "file_sd.json.j2", _TARGETS, _loaded(json.loads), {}),
    Case("prometheus", "file_sd.yml.j2", _TARGETS, _loaded(yaml.safe_load), {}),
    Case("files", "json.j2", _TREE, _loaded(json.loads), {}),
    Case("files", "yaml.j2", _TREE, _loaded(yaml.safe_load), {}),
    Case("files", "toml.j2", _TREE, _loaded(tomllib.loads), {}),
    Case("files", "properties.j2", _TREE, _loaded(javaproperties.loads), {}),
    Case("files", "ini.j2", _TREE, _loaded(_ini), {}),
    Case("files", "env.j2", _TREE, _SHELL, {}),
    *(
        Case("database", template, _DATABASE, check, {"name": "app"})
        for template, check in (
            ("libpq.uri.j2", _begins_a_line), ("libpq.env.j2", _SHELL), ("pgpass.j2", _has_other_fields),
            ("sqlalchemy.url.j2", _begins_a_line),
            ("jdbc.properties.j2", _begins_a_line), ("django.py.j2", _begins_a_line), ("env.j2", _SHELL),
            ("json.j2", _loaded(json.loads)),
        )
    ),
    Case("database", "my.cnf.j2", _MYSQL, _begins_a_line, {"name": "app"}),
    Case("database", "pgbouncer.ini.j2", _POOL, _begins_a_line, {}),
    Case("database", "mysql.url.j2", _MYSQL, _begins_a_line, {}),
    Case("database", "redis.url.j2", _REDIS, _begins_a_line, {}),
    Case("database", "mongodb.url.j2", _MONGODB, _begins_a_line, {}),
    Case("database", "spring.properties.j2", _DATABASE, _begins_a_line, {}),
    Case("database", "spring.yaml.j2", _DATABASE, _begins_a_line, {}),
    Case("database", "go.dsn.j2", _DRIVERS, _is_a_go_parameter, {}),
    Case("database", "dotnet.json.j2", _DRIVERS, _is_a_dotnet_keyword, {}),
    Case("database", "rails.yml.j2", _DRIVERS, _is_in_rails, {}),
    Case("database", "php.j2", _MYSQL, _PHP, {"name": "app"}),
)  # fmt: skip


def hostile(choose: random.Random, harmless: str) -> str:
    """A text that tries to end its value and to start a directive."""
    inside = f"{choose.choice(_BREAKS)}{MARK}{choose.choice(_ENDS)}{choose.choice(('', *_BREAKS))}"
    at = choose.randint(0, len(harmless))
    return choose.choice(
        (inside, harmless + inside, harmless[:at] + inside + harmless[at:], inside + harmless)
    )


def spoiled(choose: random.Random, keys: Mapping[str, str]) -> dict[str, str]:
    """The keys with one hostile text: in a value, in a text of a JSON value, or in a name."""
    key = choose.choice(sorted(keys))
    kind = choose.choice(("value", "inside", "inside", "name"))
    if kind == "name":
        parts = key.split("/")
        at = choose.randrange(1, len(parts))
        parts[at] = hostile(choose, parts[at])
        return {("/".join(parts) if each == key else each): value for each, value in keys.items()}
    value = keys[key]
    if kind == "inside" and value.startswith(("{", '["', "[{")):
        return {**keys, key: json.dumps(_spoiled_inside(choose, json.loads(value)))}
    return {**keys, key: hostile(choose, value)}


def _spoiled_inside(choose: random.Random, value: Any) -> Any:
    if isinstance(value, dict):
        name = choose.choice(sorted(value))
        if choose.random() < 0.1:
            return {**value, hostile(choose, name): value[name]}
        return {**value, name: _spoiled_inside(choose, value[name])}
    if isinstance(value, list):
        at = choose.randrange(len(value))
        return [*value[:at], _spoiled_inside(choose, value[at]), *value[at + 1 :]]
    return hostile(choose, str(value))


def attempt(case: Case, keys: Mapping[str, str]) -> str | None:
    """Render the template; returns the text if a value became syntax, else None."""
    resource = resource_of(case.plugin, case.settings, keys=("",))
    try:
        text = rendered(case.plugin, resource, keys, case.template, case.for_each)
    except RenderError:
        return None
    return text if MARK in text and case.is_injected(text) else None


class PluginTemplates:
    """All templates one after another, for a long run."""

    def __init__(self, folder: Path) -> None:
        """It writes no files."""

    def start(self) -> None:
        """The templates are rendered in this process."""

    def feed(self, draw: random.Random) -> tuple[str, object]:
        case = draw.choice(CASES)
        keys = spoiled(draw, case.keys)
        if (text := attempt(case, keys)) is not None:
            raise Fault(f"{case.plugin}:{case.template}: a value became structure: {keys}\n{text}")
        return case.plugin, keys

    def check(self) -> None:
        """Nothing to do: every input is checked at once."""

    def numbers(self) -> Mapping[str, float]:
        return {}

    def stop(self) -> None:
        """Nothing was started."""
