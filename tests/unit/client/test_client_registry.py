"""The format of an endpoint's value, and the choice of endpoints, without a network."""

from __future__ import annotations

import json
from random import Random
from typing import Any

import pytest

from etcd_client import Client
from etcd_client.registry import Endpoint, NoEndpoint, Service, check_address, dump, find, parse
from tests.unit.client.fakes import A, FakeTransport, Stream, created, delete_event, kv, ok, put_events
from tests.waiting import WAIT_S

PREFIX = "/services/web/"


def test_the_value_is_that_of_etcds_own_naming_package() -> None:
    assert json.loads(dump("h:1", {"weight": 3})) == {"Op": 0, "Addr": "h:1", "Metadata": {"weight": 3}}
    assert json.loads(dump("h:1", {})) == {"Op": 0, "Addr": "h:1", "Metadata": None}
    assert parse("a", dump("h:1", {"weight": 3})) == Endpoint("a", "h:1", {"weight": 3})
    assert parse("a", " 10.0.0.1:80\n") == Endpoint("a", "10.0.0.1:80")


@pytest.mark.parametrize(
    "value", ["", "x", "h:", "h:0", "h:65536", ":80", "::1:80", "{", '{"Addr": 1}', "{}", "h:\uff18"]
)
def test_invalid_endpoints(value: str) -> None:
    with pytest.raises(ValueError):
        parse("a", value)


def test_host_and_port() -> None:
    assert (Endpoint("a", "[::1]:80").host, Endpoint("a", "[::1]:80").port) == ("::1", 80)
    assert Endpoint("a", "web.example:443").host == "web.example"
    assert check_address("[fe80::1]:8080") == "[fe80::1]:8080"


def service_of(*frames: Any, kvs: list[Any]) -> tuple[Service, Client]:
    stream = Stream(created(5), *frames, end=Stream.hold)
    client = Client(A, transport=FakeTransport(a=[ok(kvs=kvs), stream]), random=Random(1))
    return Service(client, PREFIX), client


def test_endpoints_are_followed_and_picked_in_turn(caplog: pytest.LogCaptureFixture) -> None:
    here = [kv(f"{PREFIX}a", "h:1", 3), kv(f"{PREFIX}b", "h:2", 4), kv(f"{PREFIX}c", "nonsense", 4)]
    service, client = service_of(put_events((f"{PREFIX}d", "h:4", 6)), kvs=here)
    assert service.wait_for(lambda endpoints: len(endpoints) == 3, WAIT_S)
    assert [each.name for each in service.endpoints] == ["a", "b", "d"]
    picked = [service.pick().address for _ in range(6)]
    assert picked[:3] == picked[3:] and sorted(picked[:3]) == ["h:1", "h:2", "h:4"]
    assert any("c: not an endpoint" in record.getMessage() for record in caplog.records)
    client.close()
    service.close()


def test_iteration_returns_the_endpoints_now_and_after_each_change() -> None:
    service, client = service_of(delete_event(f"{PREFIX}a", 6), kvs=[kv(f"{PREFIX}a", "h:1", 3)])
    assert service.wait_for(lambda endpoints: not endpoints, WAIT_S)
    found = iter(service)
    assert next(found) == ()
    with pytest.raises(NoEndpoint, match="no endpoint under /services/web/"):
        service.pick()
    client.close()
    service.close()
    assert list(found) == []


def test_the_endpoints_of_a_restored_store_replace_those_of_the_old_one() -> None:
    """The revision decreases, and an endpoint that was registered after the backup no longer exists."""
    old = ok(20, kvs=[kv(f"{PREFIX}a", "h:1", 3), kv(f"{PREFIX}b", "h:2", 19)])
    new = ok(5, kvs=[kv(f"{PREFIX}a", "h:1", 3)])
    script = [old, Stream(created(20)), Stream(created(5)), ok(5), new, Stream(created(5), end=Stream.hold)]
    client = Client(A, transport=FakeTransport(a=script), random=Random(1))
    with client, Service(client, PREFIX) as service:
        assert service.wait_for(lambda endpoints: len(endpoints) == 1, WAIT_S)
        assert service.healthy


def test_find() -> None:
    transport = FakeTransport(a=[ok(kvs=[kv(f"{PREFIX}a", dump("h:1", {"zone": "x"}), 3)])])
    with Client(A, transport=transport) as client:
        assert find(client, PREFIX) == (Endpoint("a", "h:1", {"zone": "x"}),)


@pytest.mark.parametrize(
    ("prefix", "stored", "expected", "warns"),
    [
        ("/a/orders", ["-admin/1", "/2", "2/1", ".v2/eu/1"], ["/2"], True),
        ("/b/orders", ["-admin/1"], [], True),
        ("/c/orders", ["/1", "/2", "/_drained/1"], ["/2"], False),
        ("/d/orders/host1", [""], [""], False),
        ("/e/orders/host", ["1", "2"], ["1", "2"], True),
        ("/f/orders-", ["eu/1", "us/1"], ["eu/1", "us/1"], False),
        ("orders:", ["1", "eu/2"], ["1", "eu/2"], False),
        ("", ["orders/1"], ["orders/1"], False),
    ],
)
def test_a_prefix_without_a_slash_excludes_other_services(prefix, stored, expected, warns, caplog):
    kvs = [kv(prefix + name, "h:1", 3) for name in stored]
    script = [ok(kvs=kvs), ok(kvs=kvs), Stream(created(5), end=Stream.hold)]
    with Client(A, transport=FakeTransport(a=script)) as client:
        found = find(client, prefix)
        with Service(client, prefix) as service:
            assert service.endpoints == found
    assert [endpoint.name for endpoint in found] == expected
    assert caplog.text.count('end it with "/"') == warns


@pytest.mark.parametrize("value", ["postgres://u:hunter2@db/x", "hunter2:0", '{"Addr": "hunter2"}'])
def test_the_log_does_not_quote_a_setting(value: str, caplog: pytest.LogCaptureFixture) -> None:
    client = Client(A, transport=FakeTransport(a=[ok(kvs=[kv(f"{PREFIX}url", value, 3)])]))
    assert not find(client, PREFIX)
    assert "url: not an endpoint" in caplog.text and "hunter2" not in caplog.text
