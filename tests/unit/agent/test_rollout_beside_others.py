"""A rollout beside a program's leases, a broken new host, and a compaction."""

import itertools
from types import SimpleNamespace

import pytest

from etcd_agent.model.settings import Report
from etcd_fleet.operator.compacted import substitutes
from etcd_fleet.operator.held import advice_about
from etcd_fleet.operator.queries import read_group
from etcd_fleet.operator.undo import plan_undo
from etcd_fleet.operator.waiting import GroupObserver
from etcd_fleet.protocol.changes import Change, HeldPart
from etcd_fleet.state.group import Group
from tests.properties.fleet_host import PATHS
from tests.unit.agent.test_rollout_rules import group, having
from tests.waiting import WAIT_S


def test_a_lease_that_expires_fails_no_wait(monkeypatch):
    world = group(hosts=3, canaries=1)
    world.client.put("/app/instance", "", world.client.lease(2).lease_id)
    world.put("/app/a", "new")
    clock = SimpleNamespace(
        monotonic=lambda: world.now, time=lambda: world.now, sleep=lambda _: world.run(0.5)
    )
    monkeypatch.setattr("etcd_fleet.operator.waiting.time", clock)
    assert GroupObserver(world.client, PATHS, Report().prefix).wait(limit_s=WAIT_S)[1] == []


@pytest.mark.parametrize("hosts", [2, 3, 5])
@pytest.mark.parametrize("max_failures", [0, 1])
def test_a_new_host_that_has_never_worked_keeps_no_change_from_the_others(hosts, max_failures):
    world = group(hosts=hosts, canaries=1, max_concurrent=1, max_failures=max_failures)
    world.join(has_layer=False)
    world.hosts[-1].has_broken_reload = True
    world.run(10)
    for value in ("new", "next", "third"):
        world.put("/app/a", value)
        world.run(60)
        assert len(set(having(world, value)) - {f"h{hosts}"}) == hosts
        assert f"repair h{hosts}" in read_group(world.client, PATHS).resources["app"].progress.next
    world.hosts[-1].has_broken_reload = False
    world.hosts[-1].wake("app")  # as the scheduler does after a failed pass
    world.run(100)
    assert len(having(world, "third")) == hosts + 1


def test_after_a_compaction_the_advice_names_only_the_key_at_fault():
    world = group(hosts=3, canaries=1)
    for key, kind in (("/app/a", "invalid"), ("/app/b", "good")):
        world.put(key, kind)
        world.run(20)
    world.compact()
    (advice,) = substitutes(world.client, read_group(world.client, PATHS)).values()
    assert "/app/a" in advice and "/app/b" not in advice


def test_the_failing_check_of_a_new_host_is_no_reason_for_an_undo():
    world = group(hosts=2, canaries=1)
    world.join(has_layer=False)
    world.hosts[-1].has_broken_check = True
    world.run(10)
    world.put("/hosts/h2/app/a", "own")
    world.run(60)
    assert "repair h2" in read_group(world.client, PATHS).resources["app"].progress.next


@pytest.mark.parametrize("kinds", [("good", "invalid"), ("invalid", "good")])
def test_the_advice_spares_a_good_change_that_came_together_with_a_refused_change(kinds):
    world = group(hosts=3, canaries=1)
    for key, kind in zip(("/app/a", "/app/b"), kinds, strict=True):
        revision = world.client.put(key, world.unique(kind)).revision
        world.changed()
        if kind == "invalid":
            expected = f"etcd-pyctl revert --change {revision} --skip-changed --yes"
    world.run(20)
    assert read_group(world.client, PATHS).resources["app"].progress.next == expected


@pytest.mark.parametrize("pause_s", [1, 100])
def test_an_undo_after_a_burst_of_writes_takes_back_only_the_later_change(pause_s):
    world = group(hosts=3, canaries=1, bake_s=10.0)

    def latest():
        return read_group(world.client, PATHS).resources["app"].progress

    for key in ("/app/b", "/app/a"):
        world.put(key, "burst")
        world.run(4)
    for _ in range(100):
        world.run(1 if latest().is_open else 0)
    burst = latest()
    assert not burst.is_open
    world.run(pause_s)
    world.put("/app/a", "mistake")
    world.run(4)
    assert plan_undo(read_group(world.client, PATHS)) == {"app": burst.number}


def test_no_advice_reverts_a_correction_to_the_wrong_value_before_it():
    first, correction, other = Change(5, ("/app/a",)), Change(7, ("/app/a",)), Change(6, ("/app/b",))
    records = Group(PATHS, ())
    for suspects, changes, advice in (
        ((7,), (first, other, correction), "etcd-pyctl revert --to 4 --exact --yes /app/a"),
        ((7,), (Change(5, ("/app/a", "/app/c")), correction), "write a value that works to /app/a"),
        ((5, 7), (first, other, correction), "etcd-pyctl revert --to 4 --exact --yes /app/a"),
        ((6,), (first, other, correction), "etcd-pyctl revert --change 6 "),
    ):
        part = HeldPart("a", changes=changes, suspects=suspects, rollout=2)
        assert advice_about(records, "app", part).startswith(advice)


def test_a_command_waits_until_a_correction_has_replaced_the_halted_rollout():
    world = group(hosts=3, canaries=1, max_failures=0)
    world.put("/app/a", "bad")
    world.run(20)
    halted = world.operator.rollout()
    for host in world.hosts:
        host.passes["app"] = itertools.repeat(None)  # A pass that does not end keeps the next from coming.
    revision = world.client.put("/app/a", "corrected").revision
    next(host.coordinator for host in world.hosts if host.coordinator).noticed.add("app")
    world.run(3)
    observer = GroupObserver(world.client, PATHS, Report().prefix)
    records = observer.look().group
    assert records.resources["app"].progress.number == halted.number
    assert records.resources["app"].log.carried[-1].revision == revision
    assert observer.is_rollout_coming(records)
