"""The rules of a rollout, each in a small group of `fleet_world`, and the documents of the group."""

from __future__ import annotations

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from etcd_agent.model.definitions import subtrees_of
from etcd_agent.model.settings import Report, Resource, Rollout, Wave
from etcd_client import ops
from etcd_fleet.operator.doubts import find_doubts
from etcd_fleet.operator.errors import KeysNotRestored, NotApplicable
from etcd_fleet.operator.held import plan_held_restore
from etcd_fleet.operator.queries import read_group, read_history
from etcd_fleet.operator.restore_keys import keys_to_put_back
from etcd_fleet.operator.status import former_reports, hosts_by_version, rollouts_of, warnings_of
from etcd_fleet.operator.undo import plan_undo
from etcd_fleet.operator.waiting import GroupObserver
from etcd_fleet.protocol.codec import dump, load
from etcd_fleet.protocol.codes import HaltedBy, Reason, RolloutPhase, WaitReason
from etcd_fleet.protocol.entries import Entry
from etcd_fleet.protocol.group_log import GroupLog, Write
from etcd_fleet.protocol.paths import host_key, resource_key
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import (
    PROTOCOL,
    Assignment,
    Grant,
    Halt,
    HostFailure,
    HostStatus,
    Version,
    load_halt,
)
from etcd_fleet.protocol.reports import HostReports
from etcd_fleet.protocol.subtrees import KeySubtree, is_urgent, subtree_of, version_name
from tests.properties import fleet_host
from tests.properties.fleet_host import PATHS, Disk
from tests.properties.fleet_oracle import Oracle
from tests.properties.fleet_parts import Parts
from tests.properties.fleet_programs import Programs
from tests.properties.fleet_world import URGENT, World

WAVES = (Wave(1), Wave(30, is_percent=True))
PAUSE = (Wave(1, pause=True),)


def group(hosts=10, resources=("app",), requires=(), **settings):
    """Hosts that have the first value."""
    policy = Rollout("web", bake_s=1.0, lease_ttl_s=9.0, deadline_s=30.0)
    world = World(1, replace(policy, **{"max_concurrent": 10, **settings}), hosts, resources, requires)
    world.roll_out()
    return world


def having(world, start, field="a", resource="app"):
    return [host for host, files in world.files(resource).items() if files and files[field].startswith(start)]


def state(world):
    return read_group(world.client, PATHS).resources["app"]


def changing(world):
    return [each for each in world.hosts if each.disks["app"].target]


def until(world, condition, limit_s=120):
    for _ in range(2 * limit_s):
        if condition():
            return
        world.run(0.5)
    raise AssertionError(f"not reached: {world.operator}")


def promote(world, to_all=False):
    world.promote(to_all)
    world.run(30)


def lose_a_change(world, *accepted_after_s):
    """Roll a change out, and restore the store to many revisions before it."""
    backup = world.store.backup()
    for _ in range(500):
        world.client.put("/_other", "")
    world.put("/app/a", "lost")
    world.settle()
    world.restore(backup, *accepted_after_s)


def test_waves_grow_and_a_pause_waits_for_a_person():
    world = group(waves=(Wave(1, pause=True), Wave(30, is_percent=True, pause=True)))
    world.put("/app/a", "new")
    world.run(100)
    paused = world.operator.rollout()
    assert (paused.state, paused.reason, paused.keys) == (
        RolloutPhase.PAUSED,
        "wave 1 of 3 is done",
        ("/app/a",),
    )
    assert paused.next == f"etcd-py-agent rollout promote web --resource app --rollout {paused.number}"
    world.put("/hosts/h3/app/a", "own")
    world.run(30)
    assert len(having(world, "new")) <= 2, "another key does not lead past the pause"
    promote(world)
    assert (len(having(world, ("new", "own"))), world.operator.rollout().state) == (3, RolloutPhase.PAUSED)
    promote(world)
    assert (len(having(world, "new")), world.operator.rollout().state) == (9, RolloutPhase.DONE)


@pytest.mark.parametrize("waves", [(), WAVES])
def test_a_host_that_has_missed_its_slot_waits_for_no_stage(monkeypatch, waves):
    """A boot waits for a slot, but not for a stage."""
    world = group(hosts=1, waves=waves)
    (host,) = world.hosts
    take_slot, misses, reasons = host.member._take_slot, [False], set()
    monkeypatch.setattr(host.member, "_take_slot", lambda *rest: misses.pop() if misses else take_slot(*rest))
    deferred = Grant.deferred
    monkeypatch.setattr(Grant, "deferred", lambda grant, why: reasons.add(why.reason) or deferred(grant, why))
    world.put("/app/a", "new")
    until(world, lambda: having(world, "new"))
    assert reasons == {WaitReason.SLOT}


def test_the_first_rollout_has_no_last_good_state():
    world = World(1, Rollout("web", waves=PAUSE), 2, ("app",))
    world.run(10)
    versions = hosts_by_version(world.operator.look()[0], "app")
    assert [name.split()[0] for name in versions] == ["no", "revision"]
    assert not world.operator.undo(keys=False)


def test_a_change_that_has_run_nowhere_is_stopped_by_one_rollback_without_a_halt():
    world = group(hosts=4, max_concurrent=1, max_failures=1)
    for _ in range(2):
        world.put("/app/a", "bad")
        until(world, lambda: not state(world).failures)
        until(world, lambda: state(world).failures)
        world.settle()
        assert len(state(world).failures) == 1 and world.client.get(PATHS.halt) is None
        assert len(having(world, "good")) == 4 and world.operator.rollout().state == RolloutPhase.HALTED


def test_the_halt_of_an_operator_outlasts_newer_changes():
    world = group(hosts=2)
    world.operator.halt()
    for _ in range(2):
        world.put("/app/a", "new")
        world.settle()
        assert having(world, "new") == []
    world.resume()
    until(world, lambda: len(having(world, "new")) == 2)


def test_the_resources_of_one_host_share_its_slot():
    world = group(hosts=2, resources=("app", "second"), max_concurrent=1, bake_s=10.0)
    world.put("/app/a", "new")
    until(world, lambda: any(all(disk.target for disk in each.disks.values()) for each in world.hosts))
    assert len(world.client.get_prefix(PATHS.slots).kvs) == 1


def test_each_wave_has_its_bake_time():
    world = group(waves=(Wave(1, bake_s=50.0),))
    world.put("/app/a", "new")
    world.run(48)
    assert len(having(world, "new")) == 1 and world.operator.rollout().state == RolloutPhase.IN_PROGRESS
    assert changing(world)[0].holds_slot, "its lease is renewed"
    world.run(20)
    assert world.operator.rollout().state == RolloutPhase.DONE


@pytest.mark.parametrize(("settings", "most"), [({"concurrent_percent": 30}, 3), ({"spread": "zone"}, 8)])
def test_so_many_change_at_once(settings, most):
    world = group(bake_s=10.0, **settings)
    world.put("/app/a", "new")
    world.run(9)
    assert len(having(world, "new")) == most


def test_a_number_of_canaries_is_chosen_among_the_living():
    world = group(hosts=5, canaries=2)
    world.hosts[0].is_alive = world.hosts[1].is_alive = False
    world.put("/app/a", "bad")
    world.run(60)
    assert world.operator.rollout().state == RolloutPhase.HALTED and len(world.oracles["app"].exposed) == 2
    world.put("/app/a", "new")
    world.run(60)
    assert world.operator.rollout().state == RolloutPhase.DONE and len(having(world, "new")) == 3


def test_a_dead_canary_is_reported_and_can_be_passed():
    world = group(hosts=3, canary=("h0",))
    world.hosts[0].is_alive = False
    world.put("/app/a", "new")
    world.run(25)
    blocked = world.operator.rollout()
    assert (blocked.state, blocked.reason, blocked.waiting) == (
        RolloutPhase.BLOCKED,
        "canary h0 is not alive",
        ("h0",),
    )
    promote(world)
    assert world.operator.rollout().state == RolloutPhase.DONE


def test_a_living_canary_stands_in_for_a_dead_one():
    world = group(hosts=4, canary=("h0", "h1"))
    world.hosts[0].is_alive = False
    world.put("/app/a", "new")
    world.run(45)
    assert world.operator.rollout().state == RolloutPhase.DONE


def test_a_change_that_kills_its_first_host_goes_no_further():
    world = group(waves=WAVES, bake_s=10.0)
    world.put("/app/a", "new")
    until(world, lambda: having(world, "new"))
    (victim,) = changing(world)
    victim.is_alive = False
    world.run(100)
    rollout = world.operator.rollout()
    assert rollout.reason.startswith(f"{victim.name} died while it took the change; the test goes on when")
    assert " undo " in rollout.next, "a promotion would give the change to a second host"
    assert all(each.patience_s for each in find_doubts(*world.operator.look(), {})), "it may be restarting"
    assert not having(world, "new")


@pytest.mark.parametrize("has_baked", [True, False])
def test_a_key_of_a_dead_host_does_not_block_the_change_of_the_others(has_baked):
    world = group(hosts=4, canary=("h0",), waves=(Wave(2, pause=True),), bake_s=3.0)
    world.put("/app/b", "new")
    world.put("/hosts/h1/app/a", "own")
    until(world, lambda: having(world, "own"))
    world.run(10 * has_baked)
    world.hosts[1].is_alive = False
    for _ in range(3):
        world.run(20)
        world.promote()
    assert world.operator.rollout().state == RolloutPhase.DONE
    assert having(world, "new", "b") == ["h0", "h2", "h3"]
    assert [write.keys for write in state(world).log.pending] == [("/hosts/h1/app/a",)]
    world.hosts[1].start()
    world.roll_out()
    assert having(world, "own") == ["h1"]


def test_a_crash_that_a_stopped_write_explains_stops_no_other():
    world = Parts(0, has_parts=False, hosts=6)
    world.crash_after_s = 100
    wanted = {"a": world.keys["/app/a"]} | world.write(b="good")
    until(world, lambda: wanted["b"] in world.values("b"))
    world.write(a="late")
    until(world, lambda: state(world).log.holds, 300)
    # This host has got both writes at once, and crashes when the canary has gone back and forgotten its own.
    until(world, lambda: not state(world).failures)
    last = [each for each in world.hosts if each.name in having(world, "late")][-1]
    last.disks["app"].crashes_at = world.now
    last.wake("app")
    world.run(200)
    assert [part.keys for part in state(world).log.holds] == [["/app/a"]]
    assert world.has_everywhere(wanted)


def test_a_canary_has_nothing_to_say_about_the_key_of_another_host():
    world = group(hosts=3, canary=("h0",))
    world.hosts[0].is_alive = False
    world.run(20)
    world.client.put(
        resource_key(Report().prefix, "h0", "app"), json.dumps({"keys": ["/app", "/hosts/h0/app"]})
    )
    world.put("/hosts/h2/app/a", "own")
    world.run(15)
    assert having(world, "own") == ["h2"]


def test_a_canary_of_the_former_version_is_followed_by_its_reports():
    world = group(hosts=2, canary=("old",))
    world.client.put(host_key(Report().prefix, "old"), "{}")
    report = resource_key(Report().prefix, "old", "app")
    world.client.put(report, json.dumps({"state": "APPLIED", "revision": world.store.revision}))
    world.put("/app/a", "new")
    world.run(20)
    assert (world.operator.rollout().waiting, having(world, "new")) == (("old",), [])
    world.client.put(report, json.dumps({"state": "APPLIED", "revision": world.store.revision}))
    world.run(20)
    assert world.operator.rollout().state == RolloutPhase.DONE


def test_no_progress_until_the_deadline_is_blocked():
    world = group(hosts=3)
    world.hosts[2]._is_blocked = lambda _: True  # Its agent lives, but runs no pass.
    world.put("/app/a", "new")
    world.run(25)
    assert world.operator.rollout().state == RolloutPhase.IN_PROGRESS
    world.run(20)
    assert (world.operator.rollout().state, world.operator.rollout().waiting) == (
        RolloutPhase.BLOCKED,
        ("h2",),
    )
    promote(world)
    assert (world.operator.rollout().state, world.operator.rollout().failed) == (RolloutPhase.DONE, ("h2",))
    del world.hosts[2]._is_blocked
    world.run(15)
    assert (world.operator.rollout().failed, world.operator.rollout().reason) == ((), "")


@pytest.mark.parametrize("is_gone_before", [True, False])
@pytest.mark.parametrize("template", ["new", "invalid"])
def test_a_withdrawn_change_ends_although_one_host_is_gone(template, is_gone_before):
    world = group(hosts=3, canary=("h0",), waves=(Wave(1, pause=True),), pause_templates=True)
    world.hosts[2].is_alive = not is_gone_before
    world.run(20)
    world.deploy(template, world.hosts[:2])
    world.run(10)
    assert world.operator.rollout().is_open
    world.hosts[2].is_alive = False
    world.run(20)
    for host in world.hosts:
        host.deploy("template 0")
    world.run(90)
    assert world.operator.rollout().state == RolloutPhase.DONE


def test_few_survivors_do_not_complete_a_rollout():
    world = group(waves=WAVES, bake_s=20.0)
    world.put("/app/a", "new")
    until(world, lambda: having(world, "new"))
    for host in [each for each in world.hosts if each not in changing(world)][1:]:
        host.is_alive = False
    world.run(90)
    assert world.operator.rollout().reason == "only 2 of 10 hosts are alive"


@pytest.mark.parametrize("is_completed", [False, True])
def test_undo_returns_the_hosts_and_then_the_keys(is_completed):
    world = group(hosts=4, waves=() if is_completed else (Wave(2, pause=True),))
    world.client.txn(success=[ops.put("/app/a", "new"), ops.put("/app/added", "new")])
    world.changed()
    world.run(30)
    world.compact()
    world.undo(keys=False)
    world.run(10)
    assert len(having(world, "good")) == 4
    assert world.operator.rollout().reason == "undone by ann; all hosts are in the last good state"
    undone = world.operator.rollout().number
    world.put("/hosts/h1/app/a", "own")
    world.same_value()
    world.run(20)
    world.put("/app/unread", "any")
    world.run(20)
    assert (len(having(world, "good")), having(world, "own")) == (3, ["h1"]), "only the other writes go on"
    changes = plan_held_restore(world.client, read_group(world.client, PATHS), "app", undone).changes
    world.client.txn(
        success=[ops.put(each.key, each.value) if each.value else ops.delete(each.key) for each in changes]
    )
    world.settle()
    assert (world.keys["/app/a"], "/app/added" in world.keys) == ("good 1", False)
    assert having(world, "own") == ["h1"] and "/app/unread" in world.keys, "later writes are no part of it"
    results = [each.result for each in read_history(world.client, PATHS)]
    assert world.operator.is_applied() and results[-2:] == ["undone", "completed"]


def test_a_correction_ends_an_undo_and_begins_with_the_first_stage():
    world = group(hosts=3, waves=PAUSE)
    world.put("/app/a", "new")
    world.roll_out()
    world.undo(keys=False)
    world.put("/app/a", "corrected")
    world.run(30)
    assert (len(having(world, "corrected")), len(having(world, "good"))) == (1, 2)


def test_undo_to_goes_further_back_in_each_resource_of_the_change():
    world = group(hosts=2, resources=("app", "second"))
    for value in ("second", "third"):
        world.put("/app/a", value)
        world.roll_out()
    found = read_group(world.client, PATHS)
    assert plan_undo(found) == {"app": 2, "second": 2}
    with pytest.raises(NotApplicable, match="--to needs --resource"):
        plan_undo(found, 1)
    with pytest.raises(NotApplicable, match="--to 7: expected one of the completed rollouts 1, 2, 3"):
        plan_undo(found, 7, "app")
    world.compact()
    assert world.operator.undo(keys=True, to=1, resource="app")
    world.settle()
    assert having(world, "good") == having(world, "good", resource="second") == ["h0", "h1"]
    assert world.operator.is_applied()


def test_undo_to_keeps_the_urgent_changes_between_the_rollouts_after_a_compaction():
    world = group(hosts=2)
    for value in ("second", "third"):
        world.put("/app/a", value)
        world.roll_out()
        world.client.put(f"/app/servers/{world.keys['/app/site']}/{value}", "")
        world.run(5)
    world.compact()
    assert world.operator.undo(keys=True, to=1)
    world.run(20)
    assert world.operator.is_applied() and world.operator.rollout().result == "undone"
    assert [(each["a"], len(each["servers"])) for each in world.files("app").values()] == [("good 1", 3)] * 2


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize("is_seen", [False, True])
def test_an_undo_does_not_overwrite_a_later_write(is_compacted, is_seen):
    """It has changed no file, or no agent runs."""
    world = group(hosts=1)
    world.client.txn(success=[ops.put("/app/a", "new"), ops.put("/app/unread", "new")])
    world.changed()
    world.roll_out()
    world.hosts[0].is_alive = is_seen
    world.run(20)
    world.same_value()
    found = read_group(world.client, PATHS)
    assert len(keys_to_put_back(world.client, found, "app", 1).changes) == 2
    world.put("/app/unread", "colleague")
    world.run(5)
    found = read_group(world.client, PATHS)
    if is_compacted:
        world.compact()
    with pytest.raises(KeysNotRestored, match="/app/unread: written after the rollout"):
        keys_to_put_back(world.client, found, "app", 1)


def test_an_undo_that_is_repeated_does_not_go_further_back():
    world = group(hosts=2)
    for value in ("second", "third"):
        world.put("/app/a", value)
        world.roll_out()
    world.undo(keys=True)
    world.settle()
    assert len(having(world, "second")) == 2 and not world.operator.undo(keys=True)
    undone = world.operator.rollout()
    assert (undone.reason, undone.done, undone.hosts, undone.exposed) == ("undone by ann", 0, 2, ("h0", "h1"))


def test_a_failure_in_a_later_wave_can_undo_the_earlier_ones():
    world = group(waves=WAVES, on_failure="undo", max_failures=0, max_concurrent=1)
    world.put("/app/a", "new")
    until(world, lambda: world.operator.rollout().done == 4)
    number, log = world.operator.rollout().number, state(world).log
    writes = tuple(write.revision for write in log.carried)
    failure = HostFailure("gone", "app", 1, error="sick", rollout=number, bundle=log.candidate, writes=writes)
    world.client.put(PATHS.failure("app", "gone"), dump(failure))
    world.run(60)
    assert len(having(world, "good")) == 10
    assert world.operator.rollout().reason.startswith("undone by on_failure, because gone rolled it back")
    world.resume()
    world.run(90)
    assert len(having(world, "good")) == 10 and read_group(world.client, PATHS).halt is None
    world.operator.retry()
    world.run(90)
    assert len(having(world, "new")) == 10


def test_promote_all_skips_the_pauses_but_not_the_bake_time():
    world = group(hosts=5, waves=(*PAUSE, Wave(2, pause=True)), bake_s=10.0)
    world.put("/app/a", "new")
    world.run(3)
    world.promote_all()
    world.run(5)
    assert len(having(world, "new")) == 5 and world.operator.rollout().state == RolloutPhase.IN_PROGRESS
    world.run(15)
    assert world.operator.is_applied()


def test_a_pause_holds_while_the_waiting_hosts_restart():
    world = group(hosts=2, waves=PAUSE)
    world.put("/app/a", "new")
    world.run(10)
    (other,) = (each for each in world.hosts if each.name in having(world, "good"))
    other.is_alive = False
    world.run(40)
    assert world.operator.rollout().state == RolloutPhase.PAUSED
    other.start()
    world.run(10)
    assert having(world, "good") == [other.name]


def test_a_canary_that_leaves_after_its_bake_time_has_passed():
    """As one that runs `once` does."""
    world = group(hosts=3, canaries=1)
    world.put("/app/a", "new")
    until(world, lambda: changing(world))
    (first,) = changing(world)
    others = [each for each in world.hosts if each is not first]
    for host in others:
        host.paused_until = world.now + 4
    until(world, lambda: not changing(world))
    first.stop()
    first.is_alive = False
    world.run(20)
    assert having(world, "new") == [each.name for each in others]


@pytest.mark.parametrize("stopped", range(3))
def test_a_stopped_service_that_asks_first_keeps_no_change_from_the_others(stopped):
    world = group(hosts=3, canaries=1)
    world.hosts[stopped].is_service_running = False
    world.hosts[stopped].wake("app")
    world.run(2)
    for value in ("new", "next"):
        world.put("/app/a", value)
        world.run(100)
        assert len(having(world, value)) == 3


def test_a_host_whose_service_is_down_is_not_chosen_as_the_canary():
    world = group(hosts=3, canaries=1, max_failures=2)
    for host in world.hosts[:2]:
        host.is_service_running = False
        host.wake("app")
    world.run(2)
    world.operator.halt()
    world.put("/app/a", "new")
    world.run(5)
    world.resume()
    until(world, lambda: having(world, "new"))
    assert having(world, "new") == ["h2"]


def test_an_undo_holds_the_templates_when_only_the_keys_are_put_back():
    world = group(hosts=3, waves=PAUSE)
    world.put("/app/a", "new")
    world.deploy("new")
    world.run(10)
    world.undo(keys=True)
    world.run(30)
    assert not having(world, "new", "template") and not world.operator.is_applied()
    world.template = "template 0"
    for host in world.hosts:
        host.deploy(world.template)
    world.run(10)
    assert world.operator.is_applied()


def test_hosts_that_join_do_not_widen_a_paused_share():
    world = group(hosts=4, waves=(Wave(50, is_percent=True, pause=True),))
    world.put("/app/a", "new")
    world.run(40)
    for _ in range(3):
        world.join(has_layer=False)
        world.run(10)
    world.put("/app/a", "newer")
    world.run(20)
    assert (len(having(world, "new")), world.operator.rollout().state) == (2, RolloutPhase.PAUSED)


@pytest.mark.parametrize("compacts_first", [False, True])
@pytest.mark.parametrize("is_completed", [False, True])
@pytest.mark.parametrize("keys", [1, 12])
def test_an_undo_leaves_what_was_no_part_of_the_change(compacts_first, is_completed, keys):
    """A server that was removed by hand, and a key of a colleague."""
    world = group(hosts=3, waves=PAUSE)
    world.client.put(server := f"/app/servers/{world.keys['/app/site']}/dead", "")
    world.run(5)
    world.client.txn(success=[ops.put(f"/app/{name}", "new") for name in "acdefghijklm"[:keys]])
    world.changed()
    world.roll_out() if is_completed else world.run(10)
    if compacts_first:
        world.compact()
    world.client.delete_prefix(server)
    if is_completed:
        world.run(5)
        world.put("/app/later", "unread")
    world.run(5)
    world.compact()
    for host in world.hosts:
        host.start()
    world.join(has_layer=False)
    world.run(20)
    world.undo(keys=True)
    world.run(20)
    assert world.operator.is_applied() and len(having(world, "good")) == 4
    assert server not in world.keys and ("/app/later" in world.keys) == is_completed


def test_a_rollback_by_hand_outlasts_urgent_keys_and_begins_no_rollout():
    world = group(hosts=2)
    disk = world.hosts[0].disks["app"]
    before = disk.current
    world.put("/app/a", "new")
    world.roll_out()
    disk.current, disk.files, disk.is_held_by_hand = before, before.files, True
    world.hosts[0].wake("app")
    world.run(5)
    disk.is_held_by_hand = False  # the manifest's hold ends with any key
    world.hosts[0].start()
    world.change_urgent()
    assert having(world, "good") == ["h0"] and disk.files["services"]
    assert world.operator.rollout().number == 2 and not world.operator.is_applied()
    world.put("/app/a", "newer")
    world.run(20)
    assert len(having(world, "newer")) == 2


def test_an_undo_of_templates_ends_when_they_are_back_and_names_a_dead_host():
    world = group(hosts=4, waves=(Wave(2, pause=True),), pause_templates=True)
    world.deploy("new")
    world.run(10)
    dead = next(each for each in world.hosts if each.name in having(world, "new", "template"))
    dead.is_alive = False
    world.undo(keys=False)
    world.run(40)
    assert (world.operator.rollout().state, world.operator.rollout().dead) == (
        RolloutPhase.HALTED,
        (dead.name,),
    )
    assert world.operator.rollout().reason.endswith("all living hosts are in the last good state")
    world.put("/app/b", "colleague")
    for host in world.hosts:
        host.deploy("template 0")
    world.run(20)
    assert (world.operator.rollout().state, world.operator.rollout().keys) == (
        RolloutPhase.PAUSED,
        ("/app/b",),
    )


@pytest.mark.parametrize("late", range(3))
def test_two_resources_on_one_key_expose_the_same_host(late):
    world = group(hosts=3, resources=("app", "second"), waves=PAUSE)
    world.put("/app/a", "new")
    for number, host in enumerate(world.hosts):
        host._read_keys()
        host.due_at["second" if number == late else "app"] = world.now + 4
    world.run(30)
    assert len(having(world, "new")) == 1 and having(world, "new") == having(world, "new", resource="second")


@pytest.mark.parametrize("first", ["exposed", "waiting", "unaffected"])
def test_a_renamed_resource_does_not_release_a_paused_change(first):
    world = group(hosts=4, waves=PAUSE)
    world.put("/app/a", "new")
    world.run(10)
    world.oracles, world.stops["second"] = {"second": Oracle("second", world.policy)}, world.stops["app"]
    world.converge = lambda: None
    exposed = having(world, "new")
    hosts = sorted(world.hosts, key=lambda each: (each.name in exposed) != (first == "exposed"))
    if first == "unaffected":
        hosts[0].disks["app"].files["a"] = world.keys["/app/a"]
        exposed = sorted([*exposed, hosts[0].name])
    for host in hosts:
        host.disks = {"second": Disk({"template": host.template, "a": host.disks["app"].files["a"]})}
        host.configure(URGENT)
        world.run(10)
    world.run(70)
    assert having(world, "new", resource="second") == exposed
    assert [each.state for each in rollouts_of(*world.operator.look())] == [
        RolloutPhase.DONE,
        RolloutPhase.PAUSED,
    ]
    world.operator.promote()
    world.run(20)
    assert len(having(world, "new", resource="second")) == 4 and world.operator.is_applied()


def test_a_resource_does_not_wait_for_the_paused_change_of_one_that_it_requires():
    """Only its own change does: not its urgent keys, its first files, or its undo."""
    world = group(hosts=3, resources=("app", "second"), waves=(Wave(2, pause=True),), requires=("second",))
    world.put("/app/a", "new")
    until(world, lambda: having(world, "new", resource="second"))
    assert not having(world, "new")
    world.run(20)
    assert len(having(world, "new")) == 2 and having(world, "new") == having(world, "new", resource="second")
    world.join(has_layer=False)
    world.change_urgent()
    assert len(having(world, "good")) == 2
    world.undo(keys=False)
    world.run(20)
    assert len(having(world, "good")) == len(having(world, "good", resource="second")) == 4
    world.put("/app/a", "newer")
    world.roll_out()


def test_urgent_keys_do_not_wait_for_the_slot_of_a_required_resource():
    world = group(hosts=2, resources=("app", "second"), max_concurrent=1, requires=("second",))
    world.put("/app/a", "new")
    world.roll_out()
    world.client.put(PATHS.slot(0), "{}")
    world.undo(keys=False)
    world.run(5)
    world.change_urgent()
    world.client.delete_prefix(PATHS.slots)
    until(world, lambda: having(world, "good"))
    assert {*having(world, "good")} <= {*having(world, "good", resource="second")}
    until(world, lambda: len(having(world, "good")) == 2)


def test_urgent_keys_do_not_wait_for_the_bake_time_of_a_required_resource():
    world = group(hosts=2, resources=("app", "second"), requires=("second",), bake_s=20.0)
    world.put("/app/a", "new")
    until(world, lambda: having(world, "new", resource="second"))
    world.change_urgent()
    assert having(world, "new") == []
    until(world, lambda: len(having(world, "new")) == 2)


def test_an_edit_of_the_urgent_keys_does_not_let_an_undo_go_further_back():
    world = group(hosts=3, resources=("app", "second"), waves=PAUSE)
    world.put("/app/a", "new")
    world.roll_out()
    world.deploy("bad template", world.hosts)
    world.settle(6)
    world.edit_urgent()
    world.settle()
    world.put("/app/unread", "any")
    world.settle(6)
    if not world.operator.has_held_last_change():
        world.undo(keys=False)
    world.settle()
    assert len(having(world, "new")) == len(having(world, "new", resource="second")) == 3


def test_a_host_with_other_urgent_keys_does_not_accept_a_change_that_the_others_have_not_seen():
    world = group(hosts=3, waves=PAUSE)
    world.edit_urgent()
    world.join(has_layer=True)
    world.settle()
    for host in world.hosts[:3]:
        host.accepts_at = world.now + 4
    world.put("/app/a", "new")
    world.settle()
    assert len(having(world, "new")) == 1


def paused_with_many_exposed():
    """Four of five hosts are exposed, and the newer change is paused on one of them."""
    world = group(hosts=5, waves=(Wave(1, pause=True), Wave(4, pause=True)))
    world.put("/app/a", "first")
    world.settle(6)
    promote(world)
    world.put("/app/a", "second")
    world.settle(6)
    (first,) = (each for each in world.hosts if each.name in having(world, "second"))
    return world, first


@pytest.mark.parametrize("event", ["unread key", "same value", "restart"])
def test_a_pause_also_holds_for_hosts_that_an_earlier_change_has_exposed(event):
    world, first = paused_with_many_exposed()
    if event == "restart":
        first.start()
    else:
        world.same_value() if event == "same value" else world.put("/app/unread", "any")
    first.accepts_at = world.now + 5
    world.settle()
    assert having(world, "second") == [first.name]


def test_a_host_that_the_newer_change_does_not_affect_is_no_test_of_it():
    world = group(hosts=4, waves=(Wave(2, pause=True),))
    world.put("/app/b", "new")
    world.settle(6)
    hidden, slow = (each for each in world.hosts if each.disks["app"].files["b"])
    world.put(f"/hosts/{hidden.name}/app/a", "own")
    world.settle(6)
    slow.accepts_at = world.now + 6
    world.promote()
    world.put("/app/a", "newer")
    world.run(5)
    assert having(world, "newer") == []
    until(world, lambda: slow.name in having(world, "newer"))


def test_a_change_after_the_canary_has_stopped_is_a_new_rollout():
    """The other hosts are slow to see that the newer keys change their files."""
    world = group(hosts=3, waves=PAUSE)
    world.put("/app/a", "first")
    world.settle(6)
    (canary,) = (each for each in world.hosts if each.name in having(world, "first"))
    canary.stop()
    canary.is_alive = False
    world.settle(6)
    world.put("/app/a", "second")
    for host in world.living:
        host._read_keys()
        host.due_at["app"] = world.now + 5
    world.settle()
    assert (world.operator.rollout().state, having(world, "second")) == (RolloutPhase.BLOCKED, [])


def test_a_refusal_before_any_test_is_not_answered_with_promote():
    world = group(hosts=3, waves=PAUSE)
    before = {each.name: each.disks["app"].current for each in world.hosts}
    world.put("/app/a", "new")
    world.settle(6)
    (first,) = (each for each in world.hosts if each.name in having(world, "new"))
    disk = first.disks["app"]
    disk.current, disk.files, disk.is_held_by_hand = before[first.name], before[first.name].files, True
    first.wake("app")
    world.settle()
    assert world.operator.rollout().state == RolloutPhase.HALTED and " undo " in world.operator.rollout().next


def test_the_status_names_a_host_of_the_group_whose_agent_has_stopped():
    world = group(hosts=2)
    world.hosts[1].stop()
    found, report = world.operator.look()[0], {"group": "web"}
    hosts = [
        HostReports("h1", None, {"app": report}),
        HostReports("of another group", None, {"app": report | {"group": "other"}}),
    ]
    warnings = warnings_of(found, {}, [host for host, _ in former_reports(found, hosts)])
    assert [each.rpartition(": ")[2] for each in warnings] == ["h1"]


def test_a_host_does_not_keep_untested_files_when_it_refuses_the_next_change():
    world = group(hosts=3, waves=PAUSE, bake_s=10.0)
    world.put("/app/a", "bad")
    until(world, lambda: changing(world))
    (first,) = changing(world)
    world.put("/app/a", "invalid")
    first.start()
    world.settle()
    assert len(having(world, "good")) == 3 and world.operator.rollout().state == RolloutPhase.BLOCKED


def test_the_same_value_does_not_end_an_undo_for_a_host_that_starts_after_it():
    world = group(hosts=3)
    world.put("/app/a", "new")
    world.roll_out()
    world.undo(keys=False)
    world.settle(6)
    world.same_value()
    world.hosts[1].start()
    world.hosts[2].accepts_at = world.now + 5
    world.settle()
    assert len(having(world, "good")) == 3
    world.put("/app/a", "corrected")
    world.hosts[1].start()
    world.settle()
    assert len(having(world, "corrected")) == 3


def test_a_returning_host_catches_up_while_another_resource_has_halted_the_group():
    world = group(hosts=3, resources=("app", "second"))
    away = world.hosts[2]
    away.is_alive = False
    world.put("/app/b", "new")
    world.roll_out()
    halt = Halt(HaltedBy.AGENT, "h0", "third")
    world.client.put(PATHS.halt, dump(halt))
    away.start()
    world.settle()
    assert away.disks["app"].files["b"] and world.client.get(PATHS.halt)


def test_a_host_that_a_second_deployment_has_not_reached_is_no_test_of_it():
    world = group(hosts=4, waves=(Wave(1), Wave(3, pause=True)), pause_templates=True)
    world.deploy("first", world.hosts)
    world.settle(6)
    late, *early = (each for each in world.hosts if each.name in having(world, "first", "template"))
    world.deploy("second", [each for each in world.hosts if each is not late])
    until(world, lambda: having(world, "second", "template"))
    assert len(having(world, "second", "template")) == 1 and early


def test_a_host_does_not_take_the_last_good_state_of_another_cluster_before_it_has_its_keys():
    """The watch of its grants can notice the other cluster before the watch of its keys does."""
    world = group(hosts=2)
    world.put("/app/a", "new")
    world.roll_out()
    world.hosts[1].client.cluster_id = 2
    world.undo(keys=False)  # like a restore, it makes an earlier state the last good one
    world.run(20)
    assert having(world, "new") == ["h1"]


def test_an_exposed_host_that_has_died_still_counts():
    world = group(hosts=4, waves=PAUSE)
    world.put("/app/a", "new")
    world.run(10)
    (first,) = (each for each in world.hosts if each.name in having(world, "new"))
    first.is_alive = False
    world.put("/app/a", "newer")
    world.run(60)
    blocked = world.operator.rollout()
    assert (blocked.state, blocked.dead, having(world, "new")) == (RolloutPhase.BLOCKED, (first.name,), [])
    assert first.name in blocked.reason and "promote" in blocked.next


def test_a_version_that_no_service_has_run_is_not_the_last_good_one():
    world = group(hosts=2, waves=(Wave(1),))
    before = state(world).log.stable
    for host in world.hosts:
        host.is_service_running = False
    world.put("/app/a", "new")
    for _ in range(3):
        promote(world)
    assert state(world).log.stable == before and "does not run" in world.operator.rollout().reason
    for host in world.hosts:
        host.is_service_running = True
        host.wake("app")
    world.run(10)
    assert world.operator.is_applied() and state(world).log.stable > before


def test_a_key_that_a_layer_hides_on_all_living_hosts_is_not_accepted():
    world = group(hosts=2, waves=PAUSE)
    world.put("/hosts/h1/app/a", "own")
    world.roll_out()
    world.hosts[0].is_alive = False
    world.run(30)
    world.put("/app/a", "bad")
    world.run(30)
    world.join(has_layer=False)
    until(world, lambda: world.files("app")["h2"])
    assert having(world, "good") == ["h2"]


@pytest.mark.parametrize("pause_templates", [False, True])
def test_a_template_goes_through_the_stages(pause_templates):
    world = group(hosts=4, waves=PAUSE, bake_s=5.0, pause_templates=pause_templates)
    world.deploy("new")
    assert len(having(world, "new", "template")) <= 1
    world.change_urgent()
    world.run(20)
    assert len(having(world, "new", "template")) == (1 if pause_templates else 4)


def test_a_slow_deployment_is_one_rollout_that_begins_with_the_canary():
    world = group(hosts=3, canary=("h0",))
    world.template = "new"
    for host in reversed(world.hosts):
        assert not having(world, "new", "template")
        host.deploy("new")
        world.changed()
        world.run(4 * (host.name != "h0"))
    world.run(10)
    assert world.operator.is_applied() and world.operator.rollout().number == 2


def test_a_new_host_with_the_newer_template_is_listed():
    world = group(hosts=2, waves=PAUSE, pause_templates=True)
    world.deploy("new")
    world.run(10)
    world.join()
    world.run(10)
    versions = hosts_by_version(world.operator.look()[0], "app")
    assert versions["last good keys with the newer templates"] == ["h2"] and len(versions) == 3


def test_a_host_that_was_away_takes_the_template_that_the_others_have_tested():
    world = group(hosts=4, waves=PAUSE)
    world.hosts[3].is_alive = False
    world.deploy("new")
    world.roll_out()
    world.put("/app/a", "new")
    world.run(10)
    world.hosts[3].start()
    world.run(10)
    assert "h3" in having(world, "new", "template") and "h3" in having(world, "good")


def test_a_key_that_the_hosts_newly_list_as_urgent_no_longer_waits_for_a_pause():
    world = group(hosts=3, waves=PAUSE)
    world.put("/app/a", "new")
    world.run(10)
    for host in world.hosts:
        host.configure((*URGENT, "/app/a"))
    world.run(30)
    assert len(having(world, "new")) == 3 and world.operator.is_applied()


def test_the_clock_of_the_coordinator_does_not_matter():
    world = group(hosts=2, bake_s=20.0, max_concurrent=1)
    world.put("/app/a", "new")
    for offset_s in (10**5, -(10**5)):
        for host in world.hosts:
            host.clock_offset_s = offset_s
        world.run(8)
        assert (world.operator.rollout().state, len(having(world, "new"))) == (RolloutPhase.IN_PROGRESS, 1)


def test_a_status_right_after_a_put_is_not_that_of_the_rollout_before():
    world = group(hosts=2)
    world.put("/services/a", "urgent")
    assert world.operator.rollout().state == RolloutPhase.DONE
    world.put("/app/a", "new")
    assert (world.operator.rollout().state, world.operator.rollout().reason_code) == (
        RolloutPhase.IN_PROGRESS,
        Reason.UNREPORTED,
    )
    until(world, lambda: having(world, "new"))
    world.hosts[0].is_alive = world.hosts[1].is_alive = False
    world.run(15)
    assert (world.operator.rollout().state, world.operator.rollout().reason_code) == (
        RolloutPhase.BLOCKED,
        Reason.NO_COORDINATOR,
    )


def test_a_subtree_has_the_patterns_that_concern_it():
    rollout = Rollout(urgent=("/services", "/up/*/servers"))
    up, other = subtrees_of(Resource("a", "", "/p[1]", ("/up", "/x,y"), (), rollout=rollout))
    assert (up.root, other) == ("/p[1]/up", KeySubtree("/p[1]/x,y"))
    assert all(subtree_of(each.id) == each for each in (up, other, KeySubtree("/a", trigger="/a/v")))
    keys = dict.fromkeys(
        ("/p[1]/up/a/servers/1", "/p[1]/up/a/servers2", "/p[1]/up/a", "/p[1]/up2"), Entry(b"", 1)
    )
    assert up.version(keys).name == version_name({"/p[1]/up/a/servers2": 1, "/p[1]/up/a": 1})
    assert not is_urgent("/up/a/b/servers", rollout.urgent)


def test_a_version_is_named_by_keys_and_revisions():
    assert version_name({"/a": 3, "/b": 5}) == version_name({"/b": 5, "/a": 3})
    assert len({version_name(each) for each in ({}, {"/a": 3}, {"/a": 4}, {"/a": 3, "/b": 5})}) == 4
    assert version_name({"a 1": 2}) != version_name({"a": 1, "1": 2})


def test_documents_are_read_back():
    policy = Rollout("web", canary=("a",), waves=(Wave(10, True, 0.0, True), Wave(20)))
    for document in (
        HostStatus("ready", 5, "change", subtrees={"/a": Version("n", 3)}, policy=policy),
        Assignment(2, 3, {"app": Grant("go", 5, bake_s=1.5)}),
        Progress("app", 4, bundle=3),
        GroupLog(5, 9, writes=(Write(9, ("/a",), values={"/a": 9}, before={"/a": 2}, bundle=5),)),
        Halt(HaltedBy.AGENT, "web1", "nginx", 7, ranges=("/n",), error="unhealthy", at=5.0),
    ):
        assert load(type(document), dump(document).encode()) == document


FIELDS = ["by", "host", "revision", "ranges", "at", "parts", "policy", "waves", "hosts", "turns", "targets"]


@example(b'{"revision":Infinity,"at":NaN}')
@example(b'{"at":1' + b"0" * 400 + b"}")
@example(b"[" * 100_000)
@given(st.one_of(st.binary(), st.recursive(
    st.none() | st.booleans() | st.integers() | st.text() | st.floats(allow_nan=False),
    lambda inner: st.lists(inner) | st.dictionaries(st.sampled_from(FIELDS), inner),
).map(lambda value: json.dumps(value).encode())))  # fmt: skip
def test_any_value_can_be_read(value):
    for kind in (HostStatus, Assignment, GroupLog, Progress, HostFailure):
        assert load(kind, dump(load(kind, value)).encode()) == load(kind, value)
    assert load_halt(value).reason


def test_an_unreadable_halt_counts_as_a_manual_one():
    halt = load_halt(b"stop!")
    assert (halt.by, halt.reason) == (
        HaltedBy.OPERATOR,
        "halted by an operator: the halt key holds no document",
    )


def test_a_canary_that_has_not_accepted_a_restored_store_is_waited_for():
    world = group(hosts=3, canary=("h0",))
    lose_a_change(world, 100, 0, 0)
    world.run(30)
    world.put("/app/a", "new")
    world.run(60)
    assert (world.operator.rollout().state, world.operator.rollout().waiting, having(world, "new")) == (
        RolloutPhase.BLOCKED,
        ("h0",),
        [],
    )
    world.run(40)
    assert len(having(world, "new")) == 3


def test_an_earlier_agent_in_a_restored_store_is_no_clone(caplog):
    world = group(hosts=2)
    backup = world.store.backup()
    for host in world.hosts:
        host.start()
    world.run(20)
    world.restore(backup, 0, 0)
    world.run(30)
    assert "another agent" not in caplog.text and world.operator.is_applied()


def test_an_ended_rollout_names_the_hosts_that_lack_the_keys_of_a_restored_store():
    world = group(hosts=3, max_concurrent=1, bake_s=10.0)
    lose_a_change(world, 100, 30, 30)
    world.run(25)
    assert (
        world.operator.rollout().failed == ("h0", "h1", "h2")
        and "accept-cluster" in world.operator.rollout().reason
    )
    world.run(10)
    assert world.operator.rollout().waiting == ("h1", "h2")
    world.run(40)
    assert (world.operator.rollout().failed, world.operator.rollout().waiting) == (("h0",), ())
    world.run(100)
    assert (
        world.operator.rollout().failed,
        world.operator.rollout().waiting,
        world.operator.rollout().reason,
    ) == ((), (), "")


def test_a_new_host_with_own_keys_gets_files_during_a_halt():
    world = group(hosts=3, canaries=1)
    world.put("/app/a", "bad")
    world.run(30)
    world.join(has_layer=True)
    world.run(5)
    assert (world.operator.rollout().state, having(world, "own")) == (RolloutPhase.HALTED, ["h3"])


def test_a_host_that_restarts_during_a_change_goes_back_if_another_one_rolls_it_back():
    world = group(hosts=4, canaries=2, bake_s=10.0)
    world.put("/app/a", "bad")
    until(world, lambda: len(having(world, "bad")) == 2)
    restarted = changing(world)[0]
    world.run(5)
    restarted.is_alive = False
    world.run(7)
    restarted.start()
    world.run(30)
    assert (world.operator.rollout().state, having(world, "bad")) == (RolloutPhase.HALTED, [])


def test_urgent_keys_reach_a_host_that_has_lost_the_record_of_its_files_after_a_compaction():
    world = group(hosts=3, waves=PAUSE)
    world.put("/app/a", "replaced")
    world.run(30)
    (first,) = (each for each in world.hosts if each.name in having(world, "replaced"))
    world.operator.halt()
    world.put("/app/a", "new")
    world.compact()
    first.disks["app"].version = b"{damaged"
    first.disks["app"].current.version = None
    first.start()
    world.change_urgent()
    assert first.name in having(world, "replaced") and first.disks["app"].files["services"]


@pytest.mark.parametrize("is_stuck", [False, True])
def test_a_pipeline_waits_a_while_for_a_host_that_is_reinstalled_after_the_rollout(is_stuck, monkeypatch):
    world = group(hosts=3)
    new, began = world.hosts[2], world.now
    new.disks["app"] = Disk()
    new.start()
    new.member.flush()
    new.due_at["app"], new.wake = began + (1000 if is_stuck else 3), lambda name: None
    clock = SimpleNamespace(
        monotonic=lambda: world.now, time=lambda: world.now, sleep=lambda _: world.run(0.5)
    )
    monkeypatch.setattr("etcd_fleet.operator.waiting.time", clock)
    _, doubts = GroupObserver(world.client, PATHS, Report().prefix).wait(limit_s=100)
    assert [each.reason for each in doubts] == ["h2: app: it has not applied the keys yet"] * is_stuck
    assert (20 if is_stuck else 3) <= world.now - began < (25 if is_stuck else 8)


@pytest.mark.parametrize(
    ("value", "reason", "wait_reason"),
    [
        ("new", Reason.STAGE_DONE, WaitReason.PAUSED),
        ("bad", Reason.ROLLED_BACK, WaitReason.HALTED),
        ("deadly", Reason.HOST_DIED, WaitReason.BLOCKED),
    ],
)
def test_a_stopped_rollout_and_its_waiting_hosts_have_codes(value, reason, wait_reason):
    world = group(hosts=3, waves=PAUSE, bake_s=5.0)
    world.put("/app/a", value)
    until(world, lambda: changing(world))
    (first,) = changing(world)
    other = next(host for host in world.hosts if host is not first)
    world.run(2)
    assert other.member.claim("app", 0).reason is WaitReason.STAGE
    first.is_alive = value != "deadly"
    world.run(30)
    assert world.operator.rollout().reason_code == reason
    assert other.member.tracked["app"].records.grant.reason_code == wait_reason


@pytest.mark.parametrize(
    ("fields", "is_rollout_stopped"),
    [
        ({"reason": "not on Fridays", "reason_code": "paused"}, True),
        ({"reason": "halted hosts go first", "reason_code": "stage"}, False),
        ({"reason": "something new", "reason_code": "of a later release"}, False),
    ],
)
def test_the_code_of_a_grant_counts_and_not_its_words(fields, is_rollout_stopped):
    world = World(1, Rollout("web"), 1, ("app",))
    member = world.hosts[0].member
    grant = {"ticket": member.tracked["app"].records.status.ticket, **fields}
    world.client.put(PATHS.assignment(member.id), json.dumps({"protocol": PROTOCOL, "turns": {"app": grant}}))
    member.take_assignment(world.client.get(PATHS.assignment(member.id)))
    notice = member.claim("app", 0)
    assert (notice.text, notice.reason.is_rollout_stopped) == (fields["reason"], is_rollout_stopped)


@pytest.mark.parametrize("off_s", [0, 20])
@pytest.mark.parametrize("is_canary", [True, False])
def test_a_host_that_is_killed_in_its_bake_time_goes_on_first_and_at_once(off_s, is_canary):
    world = World(1, Rollout("web", canaries=1, bake_s=5.0, lease_ttl_s=600.0), 3, ("app",))
    world.roll_out()
    world.put("/app/a", "new")
    until(world, lambda: changing(world) and len(having(world, "new")) == (1 if is_canary else 2))
    (host,), before = changing(world), having(world, "new")
    host.is_alive = False
    world.run(off_s)
    host.start()
    until(world, lambda: host.holds_slot, limit_s=20)
    assert having(world, "new") == before
    until(world, world.operator.is_applied, limit_s=30)


def test_a_host_that_could_not_go_back_tries_again_by_itself(monkeypatch):
    """Its pass succeeds, because it runs the present keys. So the scheduler would not repeat it."""
    world = group(hosts=2, waves=PAUSE)
    world.put("/app/a", "new")
    world.settle()
    with monkeypatch.context() as patch:
        patch.setattr(fleet_host, "has", lambda files, kind: kind == "invalid" and "good" in files["a"])
        world.undo(keys=False)
        until(world, lambda: "cannot go back" in world.operator.rollout().reason)
        world.run(10)
    until(world, lambda: len(having(world, "good")) == 2)


def test_an_undo_to_values_that_no_longer_work_changes_nothing(monkeypatch):
    world = group(hosts=4, max_concurrent=1)
    world.put("/app/a", "new")
    world.settle()
    with monkeypatch.context() as patch:
        patch.setattr(fleet_host, "has", lambda files, kind: kind == "invalid" and "good" in files["a"])
        world.undo(keys=False)
        until(world, lambda: world.operator.rollout().is_undo_refused)
        world.stops["app"].resumed()
        world.join(has_layer=False)
        world.put("/app/b", "other")
        world.settle()
        assert len(having(world, "new")) == len(having(world, "other", "b")) == 5
        assert world.operator.is_applied()
    assert world.operator.undo(keys=False, to=1)
    until(world, lambda: len(having(world, "good")) == 5)


def test_a_new_key_that_is_deleted_during_a_halt_blocks_nothing():
    world = group(hosts=3, canaries=1)
    world.operator.halt()
    world.put("/app/b", "new")
    world.run(10)
    world.client.delete_prefix("/app/b")
    world.run(10)
    world.resume()
    until(world, world.operator.is_applied)


@pytest.mark.parametrize("value", ["bad", "invalid"])
def test_no_undo_is_advised_for_a_first_rollout(value):
    world = World(1, Rollout("web", canaries=1, lease_ttl_s=9.0), 3, ("app",), ())
    world.put("/app/a", value)
    world.run(20)
    assert world.operator.rollout().next == "correct the keys or the templates"


def test_a_key_that_a_person_has_written_often_is_not_sent_out_again_and_again():
    world = Programs(1, Rollout("web", canaries=1, bake_s=6.0, on_failure="undo", lease_ttl_s=9.0))
    world.keep_writing("/app/weight", 3)
    world.operator.halt()
    for kind in ("invalid", "invalid", "invalid", "bad"):
        world.put("/app/a", kind)
        world.run(5)
    world.resume()
    world.run(120)
    assert len(world.reached[world.keys["/app/a"]]) <= 2
    world.put("/app/a", "mended")
    until(world, lambda: having(world, "mended"), 30)  # after the script's rollout


def test_the_newest_write_of_a_steady_writer_does_not_keep_other_keys_from_going_back():
    world = group(hosts=3, canaries=1)
    old = world.keys["/app/a"]
    world.put("/app/a", "invalid")
    for _ in range(4):
        world.run(6)
        world.put("/app/weight", "any")
    assert world.operator.undo(keys=True)
    assert world.keys["/app/a"] == old and "/app/weight" in world.keys


@pytest.mark.parametrize("seed", range(3))
def test_a_wait_succeeds_beside_a_steady_writer(monkeypatch, seed):
    world = Programs(seed, Rollout("web", canaries=1, bake_s=3.0, lease_ttl_s=9.0))
    world.keep_writing("/app/weight", 2)
    world.run(40)
    world.put("/app/a", "new")
    clock = SimpleNamespace(
        monotonic=lambda: world.now, time=lambda: world.now, sleep=lambda _: world.run(0.5)
    )
    monkeypatch.setattr("etcd_fleet.operator.waiting.time", clock)
    assert GroupObserver(world.client, PATHS, Report().prefix).wait(limit_s=100)[1] == []
    assert len(having(world, "new")) == len(world.hosts)
