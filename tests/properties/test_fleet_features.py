"""The mixed story with the real applier, for each kind of resource. APPLIER_SEEDS: how many for each.

The short stories have the same oracle, and show that no kind of resource or change has rules of its own.
"""

from __future__ import annotations

import math
import os
from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcd_agent.apply.service import probes
from etcd_agent.rollout.coordinator.rules import admission
from etcd_agent.rollout.host.log_copy import LogCopy
from etcd_fleet.operator.queries import read_group
from etcd_fleet.operator.undo import plan_undo, request_undo
from etcd_fleet.protocol.changes import Change
from etcd_fleet.protocol.progress import Progress
from tests.properties.fleet_features import FEATURES, simulate
from tests.properties.fleet_host import PATHS
from tests.properties.fleet_programs import FAILOVER_S
from tests.properties.fleet_world import URGENT

SEEDS = int(os.environ.get("APPLIER_SEEDS", "1"))


def undo(world, **kinds):
    """Write a transaction, which is large if the world has large ones, and undo it on the canary."""
    world.large_share = 1
    values = world.write(**kinds)
    world.large_share = 0
    world.time_until(lambda: values["b"] in world.values("b"), 30)
    world.run(2)
    world.undo(keys=False)
    world.run(30)


def check_a_further_write(world):
    world.write(c="good")
    world.settle(8)
    world.stops["app"].check_at_rest([host.label for host in world.hosts], world.operator.is_applied())


def writes_pass_an_undo(world):
    undo(world, b=None)
    check_a_further_write(world)


def writes_pass_an_undo_of_several_writes(world):
    world.write(c=None)
    world.time_until(lambda: None in world.values("c"), 30)
    values = world.write(a="good")
    world.time_until(lambda: world.has_everywhere(values), 60)
    world.write(a="good")
    world.run(4)
    world.undo(keys=False)
    world.run(50)
    check_a_further_write(world)


def writes_pass_a_bad_template(world):
    world.deploy("bad template", world.hosts)
    world.settle(8)
    check_a_further_write(world)


def no_write_takes_an_undone_value_along(world):
    undo(world, a="good", b="good")
    world.write(a="good")
    world.settle(8)


def no_write_takes_a_rolled_back_value_along(world):
    world.large_share = 1
    world.write(b="bad")
    world.large_share = 0
    world.settle(8)
    check_a_further_write(world)


def no_template_takes_an_undone_value_along(world):
    world.deploy("template", world.hosts)
    undo(world, b="good")
    world.deploy("template", world.hosts)
    world.settle(8)


def a_new_host_gets_the_last_good_files(world):
    undo(world, b="good")
    world.compact()
    world.join(has_layer=False)
    world.settle(8)
    assert all(world.files("app").values()), "a host has no files"


def a_write_that_has_run_is_not_stopped_with_a_template(world):
    values = world.write(b="good")
    world.time_until(lambda: values["b"] in world.values("b"), 30)
    world.deploy("bad template", world.hosts)
    world.expect(values, "a good write is stopped with the template")


def a_refused_write_keeps_no_template_back(world):
    world.write(b="typo")
    world.deploy("template", world.hosts)
    world.expect({"template": world.template}, "the template waits with the write")
    assert not world.operator.is_applied()


def a_fix_reaches_the_hosts_one_by_one(world):
    world.deploy("bad template", world.hosts)
    world.settle(8)
    loaded, ran = [], world.ran
    world.ran = lambda host, resource, files: (loaded.append(files["template"]), ran(host, resource, files))
    for host in sorted(world.hosts, key=lambda host: host.name not in world.operator.rollout().exposed):
        world.deploy("template", [host])
        world.settle(12)
    assert len(loaded) == len(world.hosts) and not any(name.startswith("bad") for name in loaded)
    assert world.operator.is_applied()


def a_retry_sends_a_stopped_template_out(world):
    writes_pass_a_bad_template(world)
    assert not world.operator.is_applied() and "(the templates)" in world.status()
    loaded, judge = [], world.loaded

    def note(host, resource, files):  # A host may load it and roll it back within one step.
        loaded.append(files["template"])
        judge(host, resource, files)

    world.loaded = note
    world.retry()
    assert world.time_until(lambda: world.template in loaded, 30) <= 30


def writes_after_the_trigger_wait_for_the_next_one(world):
    values = world.write(b="good")
    world.time_until(lambda: values["b"] in world.values("b"), 30)
    old = world.keys["/app/c"]
    world.client.put("/app/c", "half of the next release")
    world.expect(values, "the release does not arrive")
    assert set(world.values("c")) == {old}


def a_retry_needs_no_further_trigger(world):
    old = world.keys["/app/a"]
    undo(world, b="good")
    world.expect(world.write(c="good"), "a write waits")
    world.client.put("/app/a", "half of the next release")
    world.retry()
    world.expect({"a": old, "b": world.keys["/app/b"]}, "the retry does not arrive alone")


def a_new_host_gets_the_files_without_a_held_write(world):
    undo(world, b="good")
    world.expect(world.write(c="good"), "a write waits")
    world.settle(8)
    world.compact()
    world.join(has_layer=False)
    world.settle(8)
    assert world.files("app")["h2"] == world.files("app")["h0"]


def no_host_without_the_old_value_loads_a_stopped_one(world):
    undo(world, b="good")
    world.write(c="good")
    world.settle(8)
    world.compact()
    for host in world.hosts:
        host.start()
    world.join(has_layer=False)
    world.run(40)
    assert world.files("app")["h2"] is None and world.has_lost_values()
    assert not world.operator.is_applied()
    world.write(b="good")
    world.run(60)
    world.roll_out()


def with_lease(world, kind):
    lease = world.client.lease(10**6)
    world.client.put("/app/b", value := world.unique(kind), lease.lease_id)
    world.changed()
    return value, lease


def a_bad_leased_write_over_a_setting_stops_at_the_canary(world):
    old = world.keys["/app/b"]
    world.fail_over()
    value, lease = with_lease(world, "bad")
    world.settle(8)
    world.fail_over()
    world.join(has_layer=False)
    world.settle(8)
    lease.revoke()
    world.expect({"b": old} | world.write(c="good"), "the setting has ended with the lease")
    assert len(world.loads[value]) == 1


def a_good_leased_write_is_staged_and_expires_at_once(world):
    value, lease = with_lease(world, "good")
    world.expect({"b": value}, "the write does not arrive")
    assert world.succeeds_in_waiting(30)
    world.skip_canary()
    world.oracles["app"].promoted(world.now, to_all=True)
    lease.revoke()
    assert world.time_until(lambda: world.has_everywhere({"b": None}), FAILOVER_S) <= FAILOVER_S


def an_undo_takes_a_leased_write_back(world):
    old = world.keys["/app/b"]
    world.expect({"b": with_lease(world, "good")[0]}, "the write does not arrive")
    world.settle(8)
    world.undo(keys=True)
    world.expect({"b": old}, "the setting is not back")
    assert world.succeeds_in_waiting(30) and not world.client.get("/app/b").lease


OF_KEYS = (
    writes_pass_an_undo,
    no_write_takes_an_undone_value_along,
    no_write_takes_a_rolled_back_value_along,
)
STORIES = {
    "plain": (
        *OF_KEYS,
        a_new_host_gets_the_last_good_files,
        a_bad_leased_write_over_a_setting_stops_at_the_canary,
        a_good_leased_write_is_staged_and_expires_at_once,
        an_undo_takes_a_leased_write_back,
    ),
    "templates": (
        writes_pass_a_bad_template,
        no_template_takes_an_undone_value_along,
        a_write_that_has_run_is_not_stopped_with_a_template,
        a_refused_write_keeps_no_template_back,
        a_fix_reaches_the_hosts_one_by_one,
        a_retry_sends_a_stopped_template_out,
    ),
    "sensitive-without-copies": (*OF_KEYS, no_host_without_the_old_value_loads_a_stopped_one),
    "trigger": (
        *OF_KEYS,
        writes_pass_an_undo_of_several_writes,
        a_new_host_gets_the_last_good_files,
        writes_after_the_trigger_wait_for_the_next_one,
        a_retry_needs_no_further_trigger,
        a_new_host_gets_the_files_without_a_held_write,
    ),
    "large": OF_KEYS,
}


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.parametrize("feature", FEATURES)
def test_stopped_values_stay_stopped(feature, seed):
    simulate(feature, seed)


@pytest.mark.parametrize(("feature", "story"), [(name, each) for name in STORIES for each in STORIES[name]])
def test_one_rule_holds_for_each_kind_of_change(feature, story):
    story(FEATURES[feature](0, has_parts=False, hosts=2))


class OwnSettings(FEATURES["plain"]):
    """Each host has a layer of its own, and gets its resource file at its own time."""

    def __init__(self, *arguments, **settings):
        self.modes = {}
        super().__init__(*arguments, **settings)

    def with_features(self, resource):
        mode = self.modes.get(resource.layers[-1], 0o644)
        templates = tuple(replace(each, mode=mode) for each in resource.templates)
        return replace(resource, templates=templates, layer_patterns=("", "/hosts/%H"))

    def deploy_mode(self, host, mode):
        self.modes[f"/hosts/{host.name}"] = mode
        host.configure(URGENT)

    def having_mode(self, mode):
        return [host.name for host in self.hosts if host.disk.files["/out/app"].mode == mode]


def test_undone_settings_stay_stopped_on_a_host_that_gets_them_later():
    world = OwnSettings(0, has_parts=False, hosts=3)
    first, second, _ = world.hosts
    world.deploy_mode(first, 0o640)
    assert world.time_until(lambda: world.having_mode(0o640), 30) <= 30
    world.undo(keys=False)
    world.run(30)
    world.deploy_mode(second, 0o640)
    assert world.time_until(lambda: world.having_mode(0o640), 60) > 60, "they have met another canary"
    assert not world.operator.is_applied()
    for host in reversed(world.hosts):
        world.deploy_mode(host, 0o600)
        world.run(20)
    world.settle()
    assert len(world.having_mode(0o600)) == 3 and world.operator.is_applied()


def test_a_repair_of_the_files_loses_no_retry():
    world = FEATURES["plain"](0, has_parts=False, hosts=1)
    value = world.write(b="bad")["b"]
    world.settle(8)
    (canary,) = world.hosts
    world.operator.halt()
    file = canary.disk.files["/out/app"]
    canary.disk.files["/out/app"] = replace(file, content=file.content + b" ")
    canary.start()
    world.run(5)
    world.retry()
    world.run(40)
    assert len(world.loads[value]) == 2


@pytest.mark.parametrize("is_put_again", [False, True])
def test_a_rollback_after_a_restart_counts_although_a_newer_write_has_come(is_put_again):
    world = FEATURES["plain"](0, has_parts=False, hosts=2)
    world.failure_delays = (0.6,)
    bad = world.write(b="bad")["b"]
    world.time_until(lambda: bad in world.values("b"), 30)
    if is_put_again:
        world.client.put("/app/b", bad)
    newer = world.write(a="good")
    world.run(2)
    for host in world.hosts:
        host.start()
    world.expect(newer, "the newer write is stopped")
    assert len(world.loads[bad]) == 1


def test_a_rollback_after_a_restart_does_not_count_against_the_correction():
    world = FEATURES["plain"](0, has_parts=False, hosts=2)
    world.failure_delays = (0.6,)
    bad = world.write(b="bad")["b"]
    world.time_until(lambda: bad in world.values("b"), 30)
    correction = world.write(b="good")
    world.run(2)
    for host in world.hosts:
        host.start()
    world.expect(correction, "the correction is stopped")


def test_a_failover_during_a_failing_check_gives_a_bad_value_no_second_attempt():
    world = FEATURES["plain"](0, has_parts=False, hosts=2, on_failure="halt", max_failures=1)
    world.fail_over()
    world.failure_delays, loaded, first = (0,), world.loaded, world.keys["/app/leader"]

    def fail_over_at_the_first_load(host, resource, files):
        if files["b"].startswith("bad") and files["leader"] == first:
            world.client.put("/app/leader", world.unique("leader"), world.lease)
            host._read_keys()
        loaded(host, resource, files)

    world.loaded = fail_over_at_the_first_load
    bad = world.write(b="bad")["b"]
    world.settle()
    assert len(world.loads[bad]) == 1 and set(world.values("leader")) == {world.keys["/app/leader"]}


def test_an_undo_of_a_completed_rollout_stops_no_write_that_has_no_rollout_yet():
    world = FEATURES["plain"](0, has_parts=False, hosts=2)
    world.write(a="good")
    world.settle()
    group = read_group(world.client, PATHS)
    newer = world.write(b="good")
    world.run(2)
    group.resources["app"].log = read_group(world.client, PATHS).resources["app"].log
    world.has_undone = True
    request_undo(world.client, group, plan_undo(group, None, None), by="ann")
    world.expect(newer, "the newer write is stopped")


def test_an_undo_stops_no_write_that_came_after_its_listing():
    world = FEATURES["plain"](0, has_parts=False, hosts=2)
    listed = world.write(b="good")["b"]
    world.time_until(lambda: listed in world.values("b"), 30)
    group = read_group(world.client, PATHS)
    correction = world.write(b="good")
    world.run(2)
    world.has_undone = True
    request_undo(world.client, group, plan_undo(group, None, None), by="ann")
    world.expect(correction, "the correction is stopped")
    (undone,) = (
        each for each in read_group(world.client, PATHS).resources["app"].rollouts() if each.is_undone
    )
    assert undone.changes == group.resources["app"].progress.changes


@pytest.mark.parametrize(("members", "readings"), [(3, 11), (300, 5), (3000, 3)])
def test_hosts_of_a_large_group_ask_less_often_for_a_write_that_is_not_logged(members, readings, monkeypatch):
    world, calls = FEATURES["plain"](0, has_parts=False, hosts=2), []
    (host,) = (each for each in world.hosts if each.coordinator is None)
    for each in world.hosts:
        each.paused_until = 0 if each is host else math.inf
    host.member.assignment = replace(host.member.assignment, size=members.bit_length())
    read = LogCopy.read
    monkeypatch.setattr(LogCopy, "read", lambda *arguments: calls.append(read(*arguments)))
    world.write(b="good")
    world.run(3)
    assert len(calls) == readings


def test_a_bug_that_is_planted_in_the_applier_is_found(monkeypatch):
    world = FEATURES["plain"](0, hosts=2)
    monkeypatch.setattr(probes, "decide", lambda *_, **__: probes.Decision((), ()))
    world.write(a="typo")
    with pytest.raises(AssertionError, match=r"typo \d+ has reached"):
        world.settle(8)


@pytest.mark.parametrize("seed", range(3))
def test_a_second_undo_does_not_stop_the_keys_that_the_first_has_put_back(seed):
    world = FEATURES["plain"](seed, has_parts=False, hosts=2)
    world.write(b="good", c="good")
    world.settle()
    world.undo(keys=True)
    bad = world.write(a="bad")["a"]
    (coordinating,) = (each for each in world.hosts if each.coordinator)
    coordinating.coordinator.noticed.add("app")  # So it logs the old values before it begins the undo.
    world.time_until(lambda: bad in world.loads, 30)
    world.undo(keys=False)
    world.settle()
    world.expect(world.write(c="good"), "a write to a key that was put back is stopped")


def test_a_retried_write_returns_to_its_canary_although_another_resource_has_chosen_another():
    world = FEATURES["plain"](0, has_parts=False, hosts=4, resources=("app", "second"))

    def delay(name, hosts):
        for host in world.hosts:
            host._is_blocked = lambda resource, host=host: resource.name == name and host in hosts

    delay("app", world.hosts)
    value = world.write(a="good")["a"]
    world.time_until(lambda: value in str(world.files("second")), 30)
    (canary,) = (host for host in world.hosts if host.disks["second"].files["a"] == value)
    world.undo(keys=False)
    world.run(4)
    delay("second", world.hosts)
    canary._is_blocked = lambda resource: True
    world.operator.retry()
    world.time_until(lambda: value in world.values("a"), 30)
    delay("", ())
    world.time_until(lambda: value in str(world.files("second")), 30)
    assert [name for name, files in world.files("second").items() if files["a"] == value] == [canary.name]
    world.roll_out()


def test_a_write_that_was_undone_twice_returns_to_its_latest_canary():
    rollouts = [
        Progress(number=number, changes=(Change(7),), testers=testers)
        for number, testers in enumerate([("h1",), ("h2",), ()], 1)
    ]
    decision = SimpleNamespace(progress=rollouts[-1], stored=SimpleNamespace(rollouts=lambda: rollouts))
    assert admission._earlier_testers(decision) == {"h2"}


def test_an_undo_counts_that_comes_while_the_coordinator_ends_an_earlier_one():
    world = FEATURES["plain"](0, has_parts=False, hosts=2)
    value = world.write(b="good")["b"]
    world.time_until(lambda: value in world.loads, 30)
    world.undo(keys=False)
    world.run(4)
    group = read_group(world.client, PATHS)
    world.write(a="good", retries=("b",))
    state = group.resources["app"]
    for host in world.hosts:  # So the next rollout does not begin at once.
        host._is_blocked = lambda resource: read_group(world.client, PATHS).resources["app"].undo is None
    world.time_until(lambda: read_group(world.client, PATHS).resources["app"].progress.result, 30)
    assert read_group(world.client, PATHS).resources["app"].progress.number == state.progress.number
    request_undo(world.client, group, plan_undo(group, None, None), by="ann")
    for host in world.hosts:
        del host._is_blocked
    world.settle()
    assert len(world.loads[value]) == 1
