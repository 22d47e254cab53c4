"""Which keys the plugins name as those of programs."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_fleet.protocol.subtrees import is_urgent
from tests.plugin_support import plugin_module, resource_of, view_of


def patterns_of(plugin: str, **fields: Any) -> tuple[str, ...]:
    resource = replace(resource_of(plugin), plugins={plugin: {"services": "/services"}}, **fields)
    return tuple(plugin_module(plugin).agent_urgent_keys(resource))


@pytest.mark.parametrize(
    ("plugin", "top"),
    [
        ("nginx", "/upstreams/app/servers"),
        ("nginx", "/streams/app/servers"),
        ("prometheus", "/targets/app"),
        ("hosts", "/hosts"),
        ("hosts", "/hosts/app"),
        ("hosts", "/services/_http._tcp"),
    ],
)
def test_registrations_and_drains_are_urgent_in_each_layer(plugin: str, top: str) -> None:
    patterns = patterns_of(plugin, layers=("/all", "/[eu]"))
    for layer in ("/all", "/[eu]"):
        assert is_urgent(f"{layer}/services/app/1", patterns)
        assert is_urgent(f"{layer}{top}/_drained/1", patterns)
        assert not is_urgent(f"{layer}{top}/1", patterns)
    assert not is_urgent("/e/services/app/1", patterns)
    assert plugin_module(plugin).agent_urgent_keys(resource_of("files")) is None


def test_an_absolute_folder_of_services_does_not_cover_the_prefix() -> None:
    found = patterns_of("nginx", prefix="/services/web", keys=("/servers",), outside_keys=("/services/app",))
    assert found == ("/services/app",)


def test_only_the_keys_of_patroni_are_urgent() -> None:
    resource = resource_of("database", prefix="/p")
    keys = {
        "/p/databases/a": '{"patroni": "/main", "typo": 1}',
        "/p/databases/b/patroni": "/*",
        "/p/databases/c": '{"patroni": "/databases"}',
        "/p/databases/d": "{",
    }
    patterns = tuple(plugin_module("database").agent_urgent_keys(resource, view_of(resource, keys)))
    assert all(is_urgent(key, patterns) for key in ("/p/main/sync", "/p/main/members/1", "/p/*/leader"))
    assert not any(is_urgent(key, patterns) for key in (*keys, "/p/main/password", "/p/other/leader"))
