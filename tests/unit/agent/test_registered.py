"""nginx, haproxy, prometheus and hosts read what `[service]` and `etcd_client.registry` write."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_agent import RenderError
from etcd_agent.apply.files.plan import vanished
from etcd_agent.errors import ConfigError
from etcd_agent.model.settings import Template
from etcd_client._discovery.drain import Mark
from etcd_client.registry import dump
from tests.plugin_support import (
    functions_of,
    plugin_module,
    rendered,
    renderer_of,
    resource_of,
    snapshot_of,
)

# The plugin, its template, the folder of the instances of "web", and the keys that use it.
READERS = {
    "http": ("nginx", "http.conf.j2", "/upstreams/web/servers", {"/upstreams/web/keepalive": "4"}),
    "stream": ("nginx", "stream.conf.j2", "/streams/web/servers", {"/streams/web/listen": "80"}),
    "haproxy": ("haproxy", "haproxy.cfg.j2", "/backends/web/servers", {"/backends/web/cookie": "S"}),
    "prometheus": ("prometheus", "file_sd.json.j2", "/targets/web", {}),
    "hosts": ("hosts", "hosts.j2", "/hosts/web", {}),
    "dnsmasq": ("hosts", "dnsmasq.conf.j2", "/hosts/web", {}),
}
SERVICES = {"services": "/services"}
SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8)
METADATA = st.dictionaries(
    st.sampled_from(["weight", "job", "__address__", "a-b", "down"]), SCALARS | st.lists(SCALARS, max_size=2)
)
IDS = st.sampled_from(["10.0.0.1:80", "[::1]:80", "http://a:1", "a/b", "a b", "a%20b", "主机"]) | st.text(
    min_size=1, max_size=150
).filter(lambda text: not text.endswith("/"))


def text_of(reader: str, keys: Mapping[str, str], settings: Mapping[str, Any] = {}) -> str:
    plugin, template, _, others = READERS[reader]
    return rendered(plugin, resource_of(plugin, settings), {**others, **keys}, template)


@pytest.mark.parametrize("reader", READERS)
@settings(max_examples=25, deadline=None, derandomize=True)
@given(instances=st.dictionaries(IDS, METADATA, max_size=4), is_shared=st.booleans())
def test_any_registration_reaches_the_file(reader: str, instances: dict[str, Any], is_shared: bool) -> None:
    top = "/services/web" if is_shared else READERS[reader][2]
    keys = {
        f"{top}/{name}": dump(f"10.9.9.{number}:80", metadata)
        for number, (name, metadata) in enumerate(instances.items())
    }
    text = text_of(reader, keys, SERVICES if is_shared else {})
    assert sorted(re.findall(r"10\.9\.9\.(\d)\b(?!:80 10|:80$)", text, re.MULTILINE)) == list(
        "0123"[: len(keys)]
    )
    if reader == "haproxy":
        names = re.findall(r"^    server ([\w.:-]+) 10\.9", text, re.MULTILINE | re.ASCII)
        assert len(set(names)) == len(keys)


@pytest.mark.parametrize(
    ("weight", "nginx", "haproxy"),
    [
        ("10", "weight=10 max_fails=1 fail_timeout=10s;", "weight 10 "),
        (1000, "weight=1000 max_fails=1 fail_timeout=10s;", "weight 256 "),
        (0, "weight=1 max_fails=1 fail_timeout=10s down;", "weight 0 "),
        ("heavy", "weight=1 max_fails=1 fail_timeout=10s;", "weight 1 "),
    ],
)
def test_the_weight_comes_from_the_metadata(weight: object, nginx: str, haproxy: str) -> None:
    keys = {"/services/web/10.0.0.1:80": dump("10.0.0.1:80", {"weight": weight})}
    assert f"server 10.0.0.1:80 {nginx}" in text_of("http", keys, SERVICES)
    assert f"server 10.0.0.1:80 10.0.0.1:80 {haproxy}" in text_of("haproxy", keys, SERVICES)


@pytest.mark.parametrize("reader", ["http", "haproxy", "prometheus"])
def test_services_count_only_with_the_setting_and_after_own_keys(reader: str) -> None:
    keys = {"/services/web/a": dump("10.0.0.1:80", {}), "/services/web/b": dump("10.0.0.2:80", {})}
    assert "10.0.0." not in text_of(reader, keys)
    text = text_of(reader, {**keys, f"{READERS[reader][2]}/a": "10.0.0.3:80"}, SERVICES)
    assert sorted(re.findall(r"10\.0\.0\.(\d)", text)) == ["2", "3"]


ODD_REGISTRATIONS = [
    '{"Addr": 5}',
    *(dump(each, {}) for each in ("10.0.0.1", "a; b:80", "10.0.0.256:80", "[fe80::1%eth0]:80", "unix:///a")),
]
ODD_VALUES = ["", "up", "{", '{"port": 80}', "\udcff", '{"Addr":' + "[" * 100_000]


def assert_left_out(reader: str, key: str, value: str) -> None:
    plugin, template, _, others = READERS[reader]
    resource = resource_of(plugin, SERVICES, templates=(Template(f"{plugin}:{template}", "/x"),))
    keys = {**others, "/services/web/good": dump("10.9.9.9:80", {})}
    clean, odd = (
        renderer_of(plugin).render(resource, snapshot_of(each), functions_of(plugin, resource))[0]
        for each in (keys, {**keys, key: value})
    )
    assert odd.content == clean.content and b"10.9.9.9" in odd.content and not clean.warnings
    (warning,) = odd.warnings
    assert warning.startswith(f"key {key} is left out: ")


@pytest.mark.parametrize("reader", READERS)
def test_an_odd_registration_is_left_out_with_a_warning(reader: str) -> None:
    for value in ODD_REGISTRATIONS:
        assert_left_out(reader, f"{READERS[reader][2]}/a", value)
    for value in (*ODD_REGISTRATIONS, *ODD_VALUES):
        assert_left_out(reader, "/services/web/a", value)
    for key in ("/services/web", "/services/web/", "/services/web/good/state"):
        assert_left_out(reader, key, "up")
    if READERS[reader][0] == "hosts":
        assert_left_out(reader, "/hosts/one", ODD_REGISTRATIONS[0])


@pytest.mark.parametrize("reader", READERS)
def test_a_wrong_address_that_was_typed_is_refused(reader: str) -> None:
    key = f"{READERS[reader][2]}/a"
    with pytest.raises(RenderError, match=f"key {key}: address: expected"):
        text_of(reader, {key: "10.0.0.1:" if reader == "prometheus" else "10.0.0.1"})


@pytest.mark.parametrize("plugin", ["nginx", "haproxy", "prometheus", "hosts"])
def test_the_folder_of_services_must_be_watched(plugin: str) -> None:
    with pytest.raises(ConfigError, match="/services is not watched"):
        plugin_module(plugin).settings_of(resource_of(plugin, SERVICES, keys=("/other",)))


def test_an_upstream_that_cannot_get_servers_is_refused() -> None:
    keys = {"/servers/a/listen": "80", "/servers/a/locations/a": '{"upstream": "web"}'}
    with pytest.raises(RenderError, match="names /upstreams/web, which is not among the resource's keys"):
        rendered("nginx", resource_of("nginx", keys=("/servers",)), keys, "http.conf.j2")
    resource = resource_of("nginx", SERVICES, keys=("/servers", "/services/web"))
    keys["/services/web/a"] = dump("10.0.0.1:80", {})
    assert "server 10.0.0.1:80 " in rendered("nginx", resource, keys, "http.conf.j2")


def test_prometheus_makes_labels_of_metadata_and_takes_an_instance_twice() -> None:
    value = dump("10.0.0.1:80", {"version": "1.2", "shard": 3, "job": "x", "__address__": "y", "a-b": "z"})
    text = text_of("prometheus", {"/services/web/old": value, "/services/web/new": value}, SERVICES)
    labels = {"job": "web", "shard": "3", "version": "1.2"}
    assert json.loads(text) == [{"targets": ["10.0.0.1:80"], "labels": labels}]


def test_hosts_of_registrations() -> None:
    keys = {
        "/hosts/one": dump("10.0.0.1:80", {}),
        "/services/web/a": dump("one:80", {}),
        "/services/web/b": dump("[fd00::2]:80", {}),
        "/services/one/a": dump("10.6.6.6:80", {}),
        "/services/_http._tcp.lan/10.0.0.5:80": dump("10.0.0.5:80", {"weight": "7"}),
    }
    assert text_of("dnsmasq", keys, SERVICES).splitlines()[1:] == [
        "host-record=one,10.0.0.1",
        "host-record=web,fd00::2",
        "host-record=web,10.0.0.1",
        "host-record=ip-10-0-0-5.lan,10.0.0.5",
        "srv-host=_http._tcp.lan,ip-10-0-0-5.lan,80,0,7",
    ]


@pytest.mark.parametrize("value", [dump("10.0.0.1:80", {"weight": 5}), "10.0.0.1:80"])
@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("drained_as", [("a", ""), ("former-id", "10.0.0.1:80")])
@pytest.mark.parametrize("reader", READERS)
def test_a_drained_instance_gets_no_traffic(reader, drained_as, is_shared, value):
    top = "/services/web" if is_shared else READERS[reader][2]
    keys = {f"{top}/a": value, f"{top}/b": dump("10.0.0.2:80", {})}
    mark = Mark(f"{top}/{drained_as[0]}", drained_as[1])
    text = text_of(reader, {**keys, mark.key: mark.value}, SERVICES)
    serving = [line for line in text.splitlines() if " down" not in line and "weight 0" not in line]
    expected = {"1", "2"} if reader == "prometheus" else {"2"}
    assert set(re.findall(r"10\.0\.0\.(\d)", "".join(serving))) == expected


def test_a_drained_host_of_one_key_has_no_address():
    mark = Mark("/hosts/web", "10.0.0.1:80")
    assert "10.0.0.1" not in text_of("hosts", {"/hosts/web": dump(mark.address, {}), mark.key: mark.value})


def test_many_instances_can_be_undrained_at_once():
    keys = [f"/services/web/{number}" for number in range(9)]
    assert vanished(dict.fromkeys(keys, 1), snapshot_of({}), 0.5, lambda gone: ())
    assert not vanished({Mark(key, "").key: 1 for key in keys}, snapshot_of({}), 0.5, lambda gone: ())
