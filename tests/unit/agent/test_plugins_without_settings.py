"""What the plugins do for a resource that is written by hand, and has none of their optional settings."""

import json
import re
import socket

import pytest

from etcd_agent.errors import RenderError
from tests.unit.agent.support import Service, load_config, make_applier, snapshot

SECRET = 'mode = "0600"\nsensitive = true'
MAIN = "/databases/main"


class Host:
    """A host with one template of a plugin. ``present`` is in its file before the agent runs."""

    def __init__(self, folder, source, settings="", template="", present=None, name="file"):
        self.path, self.revision = folder / name, 1
        if present is not None:
            self.path.write_text(present)
        text = f"""
[resource]
keys = ["/"]
[[template]]
src = "{source}"
dest = "{self.path}"
{template}
[probe]
enabled = false
[health]
retries = 0
[reload]
action = "none"
[plugins.{source.partition(":")[0]}]
{settings}
"""
        config = load_config(folder, {"app": text}, {})
        self.applier, (self.resource,) = make_applier(config, Service())[0], config.resources

    def apply(self, keys):
        self.revision += 1
        values = {key: value if isinstance(value, str) else json.dumps(value) for key, value in keys.items()}
        self.applier.run(self.resource, snapshot(values, self.revision))
        return self.text

    def roll_back(self):
        self.applier.roll_back(self.resource, None)
        return self.text

    @property
    def text(self):
        return self.path.read_text()


def test_a_hosts_file_keeps_the_lines_of_others(tmp_path):
    host = Host(tmp_path, "hosts:hosts.j2", present="192.0.2.9 mine\n")
    for address in ("192.0.2.1", "192.0.2.2"):
        assert re.findall(r"(?m)^[\d.]+", host.apply({"/hosts/db": address})) == ["192.0.2.9", address]
    assert re.findall(r"(?m)^[\d.]+", host.roll_back()) == ["192.0.2.9", "192.0.2.1"]


@pytest.mark.parametrize(("settings", "present"), [("", None), ("managed_block = false", "192.0.2.9 mine\n")])
def test_a_hosts_file_of_the_agent_is_written_whole(tmp_path, settings, present):
    host = Host(tmp_path, "hosts:hosts.j2", settings, present=present)
    for address in ("192.0.2.1", "192.0.2.2"):
        text = host.apply({"/hosts/db": address})
        assert re.findall(r"(?m)^[\d.]+", text) == ["127.0.0.1", address] and "BEGIN" not in text


def test_an_environment_file_keeps_the_lines_of_others(tmp_path):
    present = "SECRET_KEY=mine\nDATABASE_USER=old\n"
    host = Host(tmp_path, "database:env.j2", template=SECRET, present=present)
    host.apply({MAIN: "postgres://blue:1@a/d"})
    assert host.roll_back() == present
    host.apply({MAIN: "postgres://blue:2@a/d"})
    text = host.apply({MAIN: "postgres://green@a/d"})
    assert "SECRET_KEY=mine\n" in text and re.findall("_USER=(.*)", text) == ["green"]
    assert "PASSWORD" not in text


@pytest.mark.parametrize(
    ("settings", "present"), [("", None), ("", "DATABASE_USER=old\n"), ("keep_other_lines = false", "A=1\n")]
)
def test_an_environment_file_of_the_agent_is_written_whole(tmp_path, settings, present):
    host = Host(tmp_path, "database:env.j2", settings, SECRET, present)
    host.apply({MAIN: "postgres://blue:1@a/d"})
    lines = host.apply({MAIN: "postgres://green@a/d"}).splitlines()
    assert all(line.startswith("DATABASE_") and "PASSWORD" not in line for line in lines)


def users_in(text):
    return sorted(re.findall(r'(?m)^"(\w+)" "(\w+)"', text))


def test_a_list_of_users_keeps_those_that_no_key_names(tmp_path):
    present = '"admin" "mine"\n"blue" "old"\n'
    host = Host(tmp_path, "database:userlist.txt.j2", template=SECRET, present=present)
    host.apply({MAIN: "postgres://blue:1@a/d"})
    assert host.roll_back() == present
    for password in "23":
        text = host.apply({MAIN: f"postgres://blue:{password}@a/d", "/clients/blue": password})
        assert users_in(text) == [("admin", "mine"), ("blue", password)]
    assert users_in(host.roll_back()) == [("admin", "mine"), ("blue", "2")]


ODD = {MAIN: {"url": "postgres://u@a/d", "password": "pa${ss}word"}}
PREFERRED = {"url": "mysql://u:p@a/d?ssl-mode=PREFERRED"}
UNKNOWN, WITH_TLS = ({"url": f"postgres://u:p@a/d?{option}"} for option in ("retries=3", "sslmode=require"))


@pytest.mark.parametrize(
    ("source", "keys", "reason", "cure"),
    [
        ("database:env.j2", ODD, "env_reader", 'env_reader = "shell"'),
        ("files:env.j2", {"/password": "pa${ss}word"}, "env_reader", 'env_reader = "shell"'),
        ("files:yaml.j2", {"/version": "!!plain 1.10"}, "mapping", 'mapping = "json"'),
        ("database:php.j2", {MAIN: PREFERRED}, "without TLS", {"php": {"ssl-mode": "REQUIRED"}}),
        ("database:django.py.j2", {MAIN: UNKNOWN}, "not known", {"django": {"retries": "3"}}),
        ("database:pgbouncer.ini.j2", {MAIN: WITH_TLS}, "no effect", {"pgbouncer": {"sslmode": ""}}),
    ],
)
def test_what_a_reader_would_get_wrong_is_refused(tmp_path, source, keys, reason, cure):
    host = Host(tmp_path, source, template=SECRET)
    with pytest.raises(RenderError, match=reason):
        host.apply(keys)
    assert not host.path.exists()
    if isinstance(cure, str):
        assert Host(tmp_path, source, cure, SECRET).apply(keys)
    else:
        assert host.apply({MAIN: keys[MAIN] | cure})


@pytest.mark.parametrize(("protocol", "kind"), [("tcp", socket.SOCK_STREAM), ("udp", socket.SOCK_DGRAM)])
def test_a_new_input_of_rsyslog_needs_a_free_port(tmp_path, protocol, kind):
    host = Host(tmp_path, "rsyslog:rsyslog.conf.j2", 'program = "/bin/true"')

    def listening(port):
        listener = socket.socket(socket.AF_INET, kind)
        listener.bind(("127.0.0.1", port))
        if protocol == "tcp":
            listener.listen()
        return listener

    with listening(0) as other:
        port = other.getsockname()[1]
        keys = {"/inputs/in": {"protocol": protocol, "address": "127.0.0.1", "port": port}}
        with pytest.raises(RenderError, match=f"{protocol} port {port} is in use"):
            host.apply(keys)
    host.apply(keys)
    with listening(port):  # as rsyslogd does now
        assert "app.log" in host.apply({**keys, "/rules/app/file": "app.log"})


@pytest.fixture
def zones(tmp_path):
    template = 'for_each = "/zones/*"'
    host = Host(tmp_path, "zones:zone.j2", 'program = "/bin/true"', template, name="db.{{ item.name }}")
    host.path = tmp_path / "db.example"
    return host


def serial_of(text):
    return int(re.search(r"SOA \S+ \S+ (\d+)", text)[1])


def test_the_serial_of_a_zone_grows_with_each_change_and_rollback(zones):
    def apply(number):
        return serial_of(zones.apply({"/zones/example/records/web/A": f"192.0.2.{number}"}))

    first = apply(1)
    assert [apply(number) - first for number in (1, 2, 2, 3)] == [0, 1, 1, 2]
    restored = zones.roll_back()
    assert "192.0.2.2" in restored and serial_of(restored) == first + 3
    assert [apply(number) - first for number in (2, 4)] == [3, 4]


def test_a_changed_zone_needs_a_new_serial(zones):
    def apply(number, serial):
        keys = {"/zones/example/records/web/A": f"192.0.2.{number}", "/zones/example/serial": serial}
        return serial_of(zones.apply(keys))

    assert apply(1, 7) == 7
    with pytest.raises(RenderError, match="raise the serial"):
        apply(2, 7)
    assert apply(2, 8) == 8
    assert serial_of(zones.roll_back()) == 7
