"""Backends whose servers come from Patroni's keys."""

import json
import re

import pytest

from etcd_agent import RenderError
from tests.plugin_support import plugin_module, rendered, resource_of, view_of

RESOURCE = resource_of("haproxy", prefix="/s", keys=("/backends", "/main/leader", "/main/members"))


def member(address):
    return json.dumps({"conn_url": f"postgres://{address}/postgres", "state": "running", "role": "replica"})


KEYS = {
    "/s/backends/db/patroni": "/main",
    "/s/main/leader": "a",
    "/s/main/members/a": member("10.0.0.1:5432"),
    "/s/main/members/b": member("[fd00::2]:5433"),
}


def servers(changes):
    return re.findall(
        r"(?m)^    server \S+ (.*)", rendered("haproxy", RESOURCE, KEYS | changes, "haproxy.cfg.j2")
    )


def test_the_role_chooses_the_members():
    assert servers({}) == ["10.0.0.1:5432 weight 1"]
    assert servers({"/s/backends/db/role": "replicas"}) == ["[fd00::2]:5433 weight 1 check"]


@pytest.mark.parametrize("value", ["", "[", member("a b"), member("$HOME"), member("[fe80::1%eth0]")])
def test_a_damaged_member_fails_no_file(value):
    assert servers({"/s/main/members/a": value}) == ["127.0.0.1:1 weight 1 disabled"]


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        ("db/patroni", "/mian", "/mian/leader is not among"),
        ("db/role", "synchronous", "/main/sync is not among"),
        ("db/mode", "http", "needs mode tcp"),
        ("db/servers/a", "10.0.0.9:5432", "either servers or patroni"),
        ("web/role", "leader", "role needs patroni"),
    ],
)
def test_a_mistake_of_a_person_is_refused(key, value, reason):
    with pytest.raises(RenderError, match=reason):
        servers({f"/s/backends/{key}": value})


def test_the_keys_of_programs_are_urgent():
    view = view_of(RESOURCE, KEYS | {"/s/backends/wrong/patroni": "{"})
    found = plugin_module("haproxy").agent_urgent_keys(RESOURCE, view)
    assert {"/s/main/leader", "/s/main/members", "/s/backends/*/servers/_drained"} <= set(found)
