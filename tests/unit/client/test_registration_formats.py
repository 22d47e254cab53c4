"""The values that other frameworks register."""

from __future__ import annotations

import json
import re
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_client._discovery.drain import marks_in
from etcd_client._discovery.formats import is_override
from etcd_client.registry import Endpoint, NoEndpoint, Service, dump, find, parse
from tests import markdown
from tests.unit.client.fakes import A, FakeTransport, Stream, created, fake_client, kv, ok, put_events
from tests.waiting import WAIT_S


def test_the_formats_of_the_manual():
    section = markdown.section(markdown.read("docs/how-to/services.md"), "Services of other frameworks")
    values = re.findall(r"`([^`]+)` \|$", section, re.MULTILINE)
    assert [parse("a", value).address for value in values] == ["10.0.0.7:80"] * 6
    assert not any(map(is_override, values))


@pytest.mark.parametrize(
    ("document", "address", "metadata"),
    [
        (
            {"endpoints": ["grpc://[::1]:9?isSecure=false"], "metadata": None},
            "[::1]:9",
            {"endpoints": ["grpc://[::1]:9?isSecure=false"]},
        ),
        (
            {
                "version": "2",
                "endpoints": [{"name": "Call"}],
                "nodes": [{"address": "a", "port": 1, "metadata": {"k": "v"}}],
            },
            "a:1",
            {"version": "2", "k": "v"},
        ),
        ({"network": "tcp", "address": "a:1", "weight": 0, "tags": {"k": "v"}}, "a:1", {"k": "v"}),
        ({"Host": "::1", "Port": 1, "weight": 5}, "[::1]:1", {"weight": 5}),
        ({"host": "a.example.", "port": 1, "weight": 0}, "a.example:1", {}),
    ],
)
def test_variants(document, address, metadata):
    assert parse("a", f"\ufeff{json.dumps(document)}\r\n") == Endpoint("a", address, metadata)


DATABASE = '{"host": "db", "port": 5432, "user": "shop", "password": "secret"}'
SETTINGS = [
    DATABASE,
    '{"Host": "db", "Port": 25, "From": "shop@example.com"}',
    '{"network": "tcp", "address": "db:6379", "password": "secret"}',
    '{"name": "search", "endpoints": ["https://db:9200"], "index": "shop"}',
    '{"name": "cache", "nodes": [{"address": "db:6379", "db": 0}]}',
    '{"endpoints": ["redis://db:6379"]}',
    '{"host": "db", "port": 5432, "zone": "a", "dbname": "shop"}',
    '{"HOST": "db", "PORT": 5432, "ENGINE": "django.db.backends.postgresql"}',
    '{"host": "db", "port": 5432, "DB_USER": "shop"}',
    '{"host": "db", "port": 5432, "passwordFile": "/run/secret"}',
    '{"host": "db", "port": 5432, "ssl-mode": "require"}',
    '{"host": "db", "port": 5432, "auth": {"userName": "secret"}}',
    '{"host": "db", "port": 5432, "url": "jdbc:postgresql://db/secret"}',
    '{"name": "cache", "nodes": [{"address": "db:6379"}], "password": "secret"}',
]


@pytest.mark.parametrize("value", SETTINGS)
def test_a_login_or_a_database_makes_a_setting_unless_it_has_a_lease(value):
    with pytest.raises(ValueError, match="a setting") as caught:
        parse("a", value)
    assert "secret" not in str(caught.value)
    assert parse("a", value, has_lease=True).host == "db"


@pytest.mark.parametrize(
    "value",
    [
        '{"Addr": "a:1", "owner": "shop"}',
        '{"host": "a", "port": 1, "priority": 1, "text": "", "mail": false, "TTL": 9, "targetstrip": 1,'
        ' "group": "g"}',
        '{"id": "1", "name": "web", "version": "", "metadata": null, "endpoints": ["grpc://a:1"]}',
        '{"Addr": "a:1", "user": "shop"}',
        '{"name": "cache", "metadata": {"user": "shop"}, "endpoints": ["redis://a:1"]}',
        '{"network": "tcp", "address": "a:1", "tags": {"db": "shop"}}',
    ],
)
def test_the_further_fields_of_a_format_make_no_setting(value):
    assert parse("a", value).address == "a:1"


@pytest.mark.parametrize(
    "form",
    [
        '{"host": "a", "port": 1, %s}',
        '{"network": "tcp", "address": "a:1", %s}',
        '{"endpoints": ["http://a:1"], %s}',
        '{"nodes": [{"address": "a:1"}, {"address": "b:1"}], %s}',
        '{"name": "web", "nodes": [{"address": "a:1", %s}]}',
    ],
)
def test_an_instance_without_a_lease_may_have_further_fields(form):
    further = (
        '"zone": "a", "role": "primary", "owner": "ann", "index": 2, "pool": "blue", "from": "ansible",'
        ' "user_agent": "x", "max_users": 9, "bypass": true, "engine": "docker", "schema": "https",'
        ' "auth": "none", "url": "http://a:1/@me", "labels": {"user": "ann"}, "ssl": true, "timeout": 3'
    )
    assert parse("a", form % further).address == "a:1"


def test_an_override_may_have_further_fields():
    assert is_override('{"endpoints": ["http://a:1"], "metadata": {"weight": "0"}, "reason": "repair"}')


STORED = [
    kv("/shop/database", DATABASE, 2),
    kv("/shop/dns", '{"host": "a", "port": 1}', 2),
    kv("/shop/leased", '{"host": "b", "port": 1, "zone": "eu"}', 2) | {"lease": "7"},
    kv("/shop/own", dump("c:1", {}), 2),
    kv("/shop/plain", "d:1", 2),
]


@pytest.mark.parametrize(("other_formats", "hosts"), [(True, "abcd"), (False, "cd")])
def test_a_service_leaves_settings_out(other_formats, hosts):
    def hosts_of(endpoints):
        return "".join(endpoint.host for endpoint in endpoints)

    changes = put_events(("/shop/plain", DATABASE, 6), ("/shop/z", "z:1", 6))
    script = [ok(kvs=STORED), ok(kvs=STORED), Stream(created(5), changes, end=Stream.hold)]
    client = fake_client(FakeTransport(a=script), A)
    assert hosts_of(find(client, "/shop/", other_formats=other_formats)) == hosts
    with Service(client, "/shop/", other_formats=other_formats) as shop:
        assert shop.wait_for(lambda endpoints: "z" in hosts_of(endpoints), WAIT_S)
        assert hosts_of(shop.endpoints) == hosts.replace("d", "z")


def test_a_mix_of_formats_is_told_once(caplog):
    own, other = kv("/mix/own", dump("a:1", {}), 2), kv("/mix/cache", '{"host": "b", "port": 1}', 2)
    for stored, warnings in (([other], 0), ([other, own], 1), ([other, own], 1)):
        find(fake_client(FakeTransport(a=[ok(kvs=stored)]), A), "/mix/")
        assert caplog.text.count("other_formats=False") == warnings


def test_longer_names_and_the_weight_zero_can_be_asked_for():
    stored = ok(kvs=[kv("/shard1/a", dump("a:1", {"weight": 0}), 2)])
    client = fake_client(FakeTransport(a=[stored] * 3 + [Stream(created(5), end=Stream.hold)]), A)
    assert not find(client, "/shard")
    [endpoint] = find(client, "/shard", exact_prefix=True)
    with Service(client, "/shard", exact_prefix=True) as shards:
        assert shards.pick(any_weight=True) == endpoint
        with pytest.raises(NoEndpoint, match="any_weight=True"):
            shards.pick()


FIELDS = st.sampled_from(
    [
        "Addr",
        "Metadata",
        "nodes",
        "address",
        "port",
        "endpoints",
        "network",
        "tags",
        "weight",
        "host",
        "drained",
    ]
)
VALUES = st.recursive(
    st.sampled_from([None, True, 0, 80, 1e99, "", "a", "a:1", "http://a:1", "http://["]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(FIELDS, inner, max_size=3),
    max_leaves=4,
)


@settings(max_examples=200, deadline=None, derandomize=True)
@given(st.dictionaries(FIELDS, VALUES).map(json.dumps) | st.text())
def test_any_value_is_an_endpoint_or_a_value_error(text):
    with suppress(ValueError):
        endpoint = parse("a", text)
        assert endpoint.host and 0 < endpoint.port < 65536 and isinstance(endpoint.metadata, dict)
    assert [mark.instance for mark in marks_in([("web/_drained/a", text)])] == ["web/a"]
