"""The coordinator cannot log further writes: it may not read a subtree, or a record would be too large."""

from __future__ import annotations

import hashlib
from base64 import b64decode

import pytest

from etcd_agent.rollout.coordinator import driver
from etcd_client import PermissionDenied, ops
from tests.properties.memory_client import MemoryStore
from tests.unit.agent.test_rollout_rules import group, having, state

LIMIT = 6000
"""Ten of the keys below take about 2,500 bytes in the log, and 750 in a base."""


def names(count, start=0):
    """Return keys whose names hardly compress."""
    return [f"/app/{hashlib.sha256(b'%d' % each).hexdigest()}" for each in range(start, start + count)]


def write(world, keys, value):
    world.client.txn(success=[ops.put(key, value) if value else ops.delete(key) for key in keys])
    world.run(20)


def goes_on(world):
    world.put("/app/a", "new")
    world.run(30)
    assert not state(world).log.error
    assert len(having(world, world.keys["/app/a"])) == len(world.hosts) and world.operator.is_applied()


def is_blocked(world, text):
    rollout = world.operator.rollout()
    return rollout.state == "blocked" and text in rollout.reason and not world.operator.is_applied()


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(driver, "MOST_BYTES", LIMIT)
    return group(hosts=2)


def test_the_status_names_the_grant_that_the_coordinator_lacks(world, monkeypatch):
    read, (other,) = MemoryStore._request_range, [each for each in world.hosts if not each.coordinator]
    layer = f"/hosts/{other.name}/app"

    def refusing(store, body):
        if body.get("keys_only") and b64decode(body["key"]).startswith(layer.encode()):
            raise PermissionDenied("etcdserver: permission denied")
        return read(store, body)

    with monkeypatch.context() as patch:
        patch.setattr(MemoryStore, "_request_range", refusing)
        world.put("/app/a", "new")
        world.run(30)
    assert not having(world, "new")
    assert is_blocked(world, f"`etcd-pyctl role grant-permission ROLE read --prefix {layer}/`")
    world.run(30)
    assert len(having(world, "new")) == 2 and world.operator.is_applied()


@pytest.mark.parametrize("kept", [0, 5])
def test_too_many_new_keys_block_the_rollout_until_they_are_deleted(world, kept):
    write(world, names(40), "new")
    world.put("/app/a", "new")
    world.run(20)
    assert is_blocked(world, "too many keys") and not having(world, "new")
    write(world, names(40)[kept:], None)
    goes_on(world)


def test_too_many_changed_keys_block_the_rollout_until_they_are_put_back(world):
    for start in range(0, 40, 10):
        write(world, names(10, start), "old")
    write(world, names(40), "new")
    assert is_blocked(world, "too many keys")
    write(world, names(40), "old")
    goes_on(world)


def test_the_writes_that_only_an_undo_needs_give_way_to_new_ones(world):
    for start in range(0, 40, 10):
        world.client.txn(success=[ops.put(key, "") for key in (*names(10, start), "/app/unread")])
        goes_on(world)
    for start in range(0, 40, 10):
        value = world.unique("new")
        world.client.txn(success=[ops.put(key, value) for key in (*names(10, start), "/app/a")])
        world.changed()
        world.run(30)
        assert len(having(world, value)) == 2
    world.undo(keys=False)
    world.run(30)
    assert not having(world, value) and len(having(world, "new")) == 2


def test_a_subtree_that_has_grown_too_large_can_shrink_again(world):
    start = 0
    while not state(world).log.error:
        assert start < 200
        write(world, names(10, start), "old")
        start += 10
    assert start > 50, "the log has overflowed, and not the base"
    write(world, names(20, start - 20), None)
    goes_on(world)
