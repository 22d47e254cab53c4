"""A rollout behaves alike with few keys and with many, and its stored records stay short."""

from __future__ import annotations

import json

import pytest

from etcd_client import ops
from etcd_fleet.operator.queries import read_history
from etcd_fleet.protocol import key_lists
from etcd_fleet.protocol.changes import MOST_NAMES, Change
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import MOST_CHANGES
from etcd_fleet.state.batches import batches
from tests.properties.fleet_host import PATHS
from tests.properties.fleet_team import Team
from tests.unit.agent.test_rollout_rules import PAUSE, group, having

SIZES = pytest.mark.parametrize("count", [3, 9, 10, 70])


def names(count, folder="/app"):
    """They sort before the keys that the files show."""
    return [f"{folder}/{index:03}" for index in range(count)]


def write(world, keys, value="new"):
    world.client.txn(success=[ops.put(key, world.unique(value)) for key in keys])
    world.changed()


def stored(world, kind):
    return [json.loads(kv.value) for kv in world.client.get_prefix(PATHS.folder(kind)).kvs]


@SIZES
def test_each_write_and_each_deletion_is_listed(count):
    world = group(hosts=3, waves=PAUSE)
    write(world, [*names(count, "/app/old"), "/app/a"])
    world.roll_out()
    world.client.delete_prefix("/app/old/")
    for key in (*names(count), "/app/a"):
        world.put(key, "newer")
    world.run(10)
    rollout, keys = world.operator.rollout(), sorted([*names(count), *names(count, "/app/old"), "/app/a"])
    assert (list(rollout.keys), rollout.has_all_keys) == (keys, True)
    assert sorted(key for change in rollout.changes for key in change.keys) == keys
    world.roll_out()
    assert [len(each.keys) for each in read_history(world.client, PATHS)[1:]] == [count + 1, len(keys)]


def test_the_record_of_a_rollout_has_a_long_list_of_keys_beside_it():
    world = group(hosts=5, waves=PAUSE)
    write(world, [*names(70), "/app/a"])
    world.run(10)
    (rollout,) = stored(world, "state")
    assert not rollout["has_all_keys"] and len(stored(world, "keys")) == 1
    assert len(rollout["keys"]) == len(rollout["changes"][0]["keys"]) == MOST_NAMES


def test_lists_go_with_the_last_record_that_names_them(monkeypatch):
    monkeypatch.setattr("etcd_agent.rollout.coordinator.rules.decision._HISTORY", 2)
    world = group(hosts=2)
    write(world, [*names(20), "/app/a"])
    world.roll_out()
    for is_kept in (True, True, False):
        world.put("/app/a", "newer")
        world.roll_out()
        assert bool(stored(world, "keys")) == is_kept


def test_a_change_that_no_list_can_hold_is_rolled_out_and_undone(monkeypatch):
    monkeypatch.setattr(key_lists, "_MOST_BYTES", 500)
    world = group(hosts=3, waves=PAUSE)
    write(world, [*names(70), "/app/a"])
    world.run(10)
    revision = world.store.revision
    world.run(10)
    assert world.operator.rollout().is_cut and world.store.revision == revision
    world.undo(keys=True)
    world.run(10)
    assert world.operator.is_applied() and "/app/069" not in world.keys


@SIZES
def test_an_undo_leaves_a_default_that_the_hosts_override(count):
    world = Team(1, ("app",))
    world.write({"/staging/app/b": "good", "/production/app/b": "good"})
    world.roll_out()
    world.put("/app/b", "default")
    write(world, [*names(count), "/app/a"])
    world.run(10)
    world.undo(keys=True)
    assert "/app/b" in world.keys and "/app/000" not in world.keys


@SIZES
def test_a_new_host_gets_urgent_keys_but_no_half_of_a_transaction_after_a_compaction(count):
    world = group(hosts=3, waves=PAUSE)
    world.client.put(server := f"/app/servers/{world.keys['/app/site']}/2", "")
    world.run(5)
    write(world, [*names(count), "/app/a", "/services/with-the-change"])
    world.run(10)
    world.client.delete_prefix(server)
    world.run(5)
    world.compact()
    world.join(has_layer=False)
    world.run(10)
    assert "h3" in having(world, "good")
    assert world.files("app")["h3"] == world.files("app")[having(world, "good")[0]]


def test_an_old_change_is_dropped_only_if_its_keys_are_overwritten():
    mine = [Change(revision, ("/mine",), "ann") for revision in range(2, 200)]
    changes = Progress().with_changes([Change(1, ("/theirs",), "bob"), *mine]).changes
    assert (len(changes), changes[0].author) == (MOST_CHANGES + 1, "bob")


def test_large_operations_go_in_transactions_that_etcd_accepts():
    puts = [ops.put(f"/{index}", "x" * (256 << 10)) for index in range(7)]
    assert [len(batch) for batch in batches(puts)] == [2, 2, 2, 1]
