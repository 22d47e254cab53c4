"""Statuses as the commands of 0.5.0 compare them with the store. `tests/upgrade` runs those commands."""

import json
from dataclasses import replace

import pytest

from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.entries import entries_of
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.records import Member
from etcd_fleet.protocol.subtrees import subtree_of
from tests.properties.fleet_programs import new_group

PATHS = Paths("/_agents/rollout", "web")


def stored_statuses(world):
    return [json.loads(kv.value) for kv in world.client.get_prefix(PATHS.folder("position")).kvs]


def has_reached(world, *, sees_leases):
    """Whether each status names the store's keys. 0.6.0 sees which keys have a lease, and 0.5.0 does not."""
    entries = entries_of([world.client.get_prefix("/").kvs])
    entries = {key: replace(entry, leased=entry.leased and sees_leases) for key, entry in entries.items()}
    for status in stored_statuses(world):
        for subtree_id, version in status["parts"].items():
            stored = subtree_of(subtree_id).version(entries)
            if version["name"] != stored.name or version.get("urgent", stored.urgent) != stored.urgent:
                return False
    return True


@pytest.mark.parametrize("sees_leases", [False, True])
@pytest.mark.parametrize("has_heartbeat", [False, True])
@pytest.mark.parametrize("keys", [["leader", "a[1],*"], ["dir"], [f"peers/{each}" for each in range(120)]])
def test_older_commands_see_whether_hosts_have_the_keys(keys, has_heartbeat, sees_leases):
    world = new_group(1)
    world.client.put("/app/dir/staged", "no lease")
    for key in keys:
        world.client.put(f"/app/{key}", world.unique("leader"), world.lease)
    if has_heartbeat:
        world.keep_writing("/app/heartbeat", 2, world.lease)
    world.run(20)
    assert has_reached(world, sees_leases=sees_leases)
    world.client.put("/app/leader", world.unique("leader"), world.lease)
    assert not has_reached(world, sees_leases=sees_leases)
    world.run(10)
    assert has_reached(world, sees_leases=sees_leases) and world.succeeds_in_waiting(5)


def test_statuses_stay_exact_while_an_agent_of_0_6_0_could_coordinate():
    world = new_group(1)
    world.fail_over()
    assert all("exact_subtrees" in status for status in stored_statuses(world))
    world.client.put(PATHS.member("older"), dump(Member("older", protocol=5)), world.lease)
    world.run(5)
    for status in stored_statuses(world):
        assert "exact_subtrees" not in status and any(name.endswith(",leased") for name in status["parts"])
