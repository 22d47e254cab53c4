"""Several changes in one rollout: their canaries, their list, their undo, and those who wait for them."""

from __future__ import annotations

import math
from types import SimpleNamespace

import pytest

from etcd_agent.model.settings import Report
from etcd_client import ops
from etcd_fleet.operator.actions import check_is_latest, forget_exposures
from etcd_fleet.operator.doubts import find_doubts
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.following import ChangeFollower
from etcd_fleet.operator.queries import read_group
from etcd_fleet.operator.waiting import GroupObserver
from etcd_fleet.protocol.advice import advice_for
from etcd_fleet.protocol.paths import host_key, resource_key
from tests.properties.fleet_host import PATHS
from tests.properties.fleet_team import KEYS, Team
from tests.unit.agent.test_rollout_rules import PAUSE, group, having, until

SHARED, STAGING, PRODUCTION = KEYS


def written(world, key, kind="good"):
    (value,) = world.write({key: kind})
    world.settle(6)
    return value


def promoted(world):
    world.promote()
    world.settle(6)


@pytest.mark.parametrize("is_in_last_stage", [False, True])
def test_a_change_of_another_layer_has_its_own_canary_and_pause(is_in_last_stage):
    world = Team(1, ("app",))
    first = written(world, STAGING)
    seen = world.operator.rollout().number
    if is_in_last_stage:
        world.promote()
        until(world, lambda: len(world.running(first)) == 2)
    second = written(world, PRODUCTION)
    paused = world.operator.rollout()
    assert (paused.state, paused.number, len(world.running(second))) == ("paused", seen + 1, 1)
    assert [change.keys for change in paused.changes] == [(STAGING,), (PRODUCTION,)]
    with pytest.raises(NotApplicable, match=f"is #{seen + 1}, with the changes"):
        check_is_latest(read_group(world.client, PATHS), "app", seen)
    world.undo(keys=True)
    assert not {STAGING, PRODUCTION} & world.keys.keys()


def test_a_canary_that_would_take_a_paused_change_along_needs_a_promotion():
    world = Team(1, ("app",))
    shared = written(world, SHARED)
    other = written(world, PRODUCTION if world.running(shared) & {"h0", "h1"} else STAGING)
    assert "has run nowhere" in world.operator.rollout().reason and not world.running(other)
    promoted(world)
    assert (world.operator.rollout().state, len(world.running(other))) == ("paused", 1)
    promoted(world)
    assert world.operator.is_applied()


def test_of_two_canaries_the_one_with_the_replaced_change_goes_first():
    world = Team(1, ("app",))
    world.write({STAGING: "good", PRODUCTION: "good"})
    world.settle(6)
    (shared,) = world.write({SHARED: "good"})
    until(world, lambda: world.running(shared))
    written(world, STAGING if world.running(shared) & {"h0", "h1"} else PRODUCTION)
    assert (world.operator.rollout().state, len(world.running(shared))) == ("paused", 1)


def test_writes_that_hosts_read_at_once_are_all_listed_and_so_is_a_deletion():
    world = group(hosts=3, waves=PAUSE)
    world.put("/app/b", "old")
    world.roll_out()
    number = world.operator.rollout().number
    revision = world.client.txn(success=[ops.delete("/app/b")]).revision
    world.settle(6)
    world.put("/app/unread", "any")
    world.put("/app/a", "new")
    world.settle(6)
    paused = world.operator.rollout()
    assert [change.keys for change in paused.changes] == [("/app/b",), ("/app/unread",), ("/app/a",)]
    assert paused.changes[0].revision >= revision and paused.number == number + 2


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_one_host_replaces_a_canary_that_is_gone(is_forgotten):
    world = Team(1, ("app",))
    (name,) = world.running(written(world, SHARED))
    assert not forget_exposures(world.client, read_group(world.client, PATHS), name), "it is alive"
    world.hosts[int(name[1:])].is_alive = False
    value = written(world, SHARED)
    world.settle()
    forget_exposures(world.client, read_group(world.client, PATHS), name) if is_forgotten else world.promote()
    world.settle(6)
    assert (world.operator.rollout().state, len(world.running(value))) == ("paused", 1)


def test_an_undo_reaches_a_resource_that_begins_later():
    world = Team(1, waves=(), canaries=1, on_failure="undo")
    good, *_ = world.write({SHARED: "good", STAGING: "bad", PRODUCTION: "bad"})
    for host in world.hosts:
        host._read_keys()
        host.due_at["second"] = world.now + 15
    world.settle()
    assert not world.running(good)
    world.undo(keys=True)
    world.settle(6)
    assert world.operator.is_applied()


def test_a_change_that_has_overtaken_an_undo_can_be_undone():
    world = Team(1, ("app",), waves=(), canaries=1, on_failure="undo")
    written(world, STAGING, "bad")
    attempts = []
    world.rolled_back = lambda host, resource: attempts.append(host)
    value = written(world, PRODUCTION)
    world.settle(6)
    assert len(world.running(value)) == 3 and not attempts, (
        "hosts that do not read a write take nothing along"
    )
    assert world.operator.undo(keys=True)
    world.settle(6)
    assert not world.running(value)


@pytest.mark.parametrize("is_earlier", [False, True])
def test_a_default_that_all_hosts_override_is_no_part_of_a_rollout(is_earlier):
    """It is meant for another group."""
    world = Team(1, ("app",))
    world.write({STAGING: "good", PRODUCTION: "good"})
    world.roll_out()
    before, number = dict(world.keys), world.operator.rollout().number
    values = {key: written(world, key) for key in sorted((PRODUCTION, "/app/b"), reverse=not is_earlier)}
    paused = world.operator.rollout()
    assert (paused.number, paused.keys) == (number + 1, (PRODUCTION,))
    world.undo(keys=True)
    world.settle(6)
    assert world.keys == before | {"/app/b": values["/app/b"]} and world.operator.is_applied()


def test_an_undo_leaves_a_key_that_only_another_resource_has_rolled_out():
    world = Team(1)
    for host in world.hosts:  # Now only "second" uses the shared key.
        world.put(f"/hosts/{host.name}/app/a", "own")
    world.roll_out()
    before = dict(world.keys)
    written(world, SHARED)
    other = written(world, "/app/b")
    assert world.operator.undo(keys=True, resource="second")
    world.changed()
    world.roll_out()
    assert world.keys == before | {"/app/b": other} and len(world.running(other)) == 5


def test_a_deletion_without_effect_does_not_tie_an_undo_to_the_change_before():
    world = Team(1)
    world.put("/app/unread", "any")
    value = written(world, SHARED)
    world.roll_out()
    for host in world.hosts:
        host.deploy("bad template")
    world.settle(6)
    world.client.delete_prefix("/app/unread")
    world.settle(6)
    assert world.operator.has_held_last_change()
    assert len(world.running(value)) == 5


@pytest.mark.parametrize("stop", [lambda world: world.undo(keys=False), lambda world: world.operator.halt()])
def test_a_wait_gives_the_coordinator_time_to_resume(stop):
    world = Team(1, ("app",))
    written(world, SHARED)
    stop(world)
    world.settle(6)
    assert not any(doubt.patience_s for doubt in find_doubts(*world.operator.look(), {}))
    world.operator.retry()
    assert any(doubt.patience_s for doubt in find_doubts(*world.operator.look(), {}))


def test_a_wait_advises_to_promote_each_resource_of_its_change(monkeypatch):
    world = Team(1)
    values = {SHARED: written(world, SHARED).encode()}
    use_virtual_time(monkeypatch, world)
    outcome = ChangeFollower(world.client, [PATHS], Report().prefix, values, 0).wait(math.inf, print)
    for resource in world.resources:
        assert f"rollout {resource} #" in outcome.reason
        assert f"etcd-pyctl rollout promote web --resource {resource}" in advice_for(
            "etcd-pyctl", outcome.advice
        )


COLLEAGUES = {
    "applied": lambda world: world.put("/app/b", "other"),
    "undone": lambda world: world.undo(keys=True),
    "replaced": lambda world: world.put("/app/a", "other"),
    "failed": lambda world: world.operator.halt(),
}


def use_virtual_time(monkeypatch, world, *events):
    """The events happen when the first host has the change."""
    events = list(events)

    def sleep(_):
        world.run(1)
        if events and having(world, "mine"):
            events.pop()(world)

    clock = SimpleNamespace(monotonic=lambda: world.now, time=lambda: world.now, sleep=sleep)
    for module in ("waiting", "following"):
        monkeypatch.setattr(f"etcd_fleet.operator.{module}.time", clock)


def follow(world, key, ends_at=math.inf):
    values = {key: world.keys[key].encode()}
    follower = ChangeFollower(world.client, [PATHS], Report().prefix, values, world.store.revision)
    return follower.wait(ends_at, lambda text: None).result


@pytest.mark.parametrize("result", COLLEAGUES)
@pytest.mark.parametrize("is_status", [False, True])
def test_a_wait_succeeds_only_if_its_change_runs(result, is_status, monkeypatch):
    world = group(hosts=2, canaries=1, bake_s=4.0)
    use_virtual_time(monkeypatch, world, COLLEAGUES[result])
    world.put("/app/a", "mine")
    if is_status:
        _, doubts = GroupObserver(world.client, PATHS, Report().prefix).wait(math.inf)
        assert bool(doubts) == (result not in ("applied", "replaced"))  # It awaits the keys, not one write.
        assert doubts or len(having(world, world.keys["/app/a"].split()[0])) == 2
    else:
        assert follow(world, "/app/a") == result


@pytest.mark.parametrize(
    ("report", "result"),
    [
        ('{"keys": ["/solo"], "state": "APPLIED", "revision": 9999}', "applied"),
        ('{"keys": ["/solo"], "state": "APPLIED", "revision": 1}', "timed out"),
        ('{"keys": ["/solo"], "state": "ROLLED_BACK"}', "failed"),
        ('{"keys": ["/sol"], "state": "APPLIED", "revision": 9999}', "failed"),
    ],
)
def test_a_host_without_a_group_is_followed_by_its_report(report, result, monkeypatch):
    world = group(hosts=1)
    use_virtual_time(monkeypatch, world)
    world.client.put(host_key(Report().prefix, "solo"), "{}")
    world.client.put(resource_key(Report().prefix, "solo", "app"), report)
    world.put("/solo/a", "mine")
    assert follow(world, "/solo/a", world.now + 30) == result
