"""A resource with a subtree for each upstream does work in proportion to their number."""

from __future__ import annotations

from etcd_agent.model.settings import Resource, Rollout
from etcd_agent.model.version import HostVersion
from etcd_agent.store.keyspace import View
from etcd_fleet.protocol.entries import in_subtree
from etcd_fleet.protocol.subtrees import _begin_alike, by_root, subtree_at
from tests.unit.agent.support import snapshot
from tests.unit.agent.test_growth import assert_linear


def test_templates_and_versions() -> None:
    def work(count: int) -> None:
        own, shared = (
            tuple(f"/{top}/u{number}-{count}" for number in range(count)) for top in ("own", "shared")
        )
        resource = Resource(
            "web", "web.toml", "", own, (), outside_keys=shared, rollout=Rollout(urgent=("/shared",))
        )
        keys = snapshot({f"{top}/server": "a" for top in own + shared})
        view = View(resource, keys)
        for top in own + shared:
            assert view.ls(top) == ["server"] and view.getv(f"{top}/server") == "a"
        assert len(HostVersion(resource, "", keys.entries, 1, {}).subtrees) == 2 * count

    assert_linear(work)


def test_keys_are_divided_as_in_subtree_says() -> None:
    names = ["", "/", "a", "a/b", "/a", "/a/", "/a//b", "/a/b", "/ab", "/a-b", "//"]
    expected = {root: {key: None for key in names if in_subtree(key, root)} for root in names}
    assert by_root(dict.fromkeys(names), names) == expected


def test_the_index_of_urgent_patterns_misses_none() -> None:
    patterns = ("/b/c", "/a/*/c", "/a", "/*", "/a/b/c/d", "/[ab]/b", "/a?", "/a/", "*", "")
    for root in ("", "/", "a", "/a", "/a/", "/ab", "/b", "/a/b", "/a/b/c", "/a/x/c/d", "/a/*"):
        assert subtree_at(root, patterns, "").urgent == tuple(p for p in patterns if _begin_alike(root, p))
