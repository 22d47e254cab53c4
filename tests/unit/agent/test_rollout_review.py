"""Failures that are remembered or tried again, undos that lead to bad values, and what --wait counts."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from etcd_agent.model.settings import Report, Rollout
from etcd_client import ops
from etcd_client.internal_keys import RETRIES
from etcd_fleet.operator.following import ChangeFollower
from etcd_fleet.operator.reach import Reach, file_hashes, reach_of
from etcd_fleet.operator.review import may_revert, objection_to_undo
from etcd_fleet.operator.status import template_remarks
from etcd_fleet.operator.undo import plan_undo
from etcd_fleet.operator.waiting import Patience
from etcd_fleet.protocol.changes import Change
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.records import Slot
from etcd_fleet.protocol.reports import HostReports
from tests.properties import fleet_host
from tests.properties.fleet_host import PATHS
from tests.properties.fleet_world import World
from tests.unit.agent.test_rollout_rules import PAUSE, group, having
from tests.unit.agent.test_rollout_settings import records


@pytest.mark.parametrize("on_failure", ["halt", "undo"])
@pytest.mark.parametrize("is_cause_gone", [False, True])
def test_a_retry_is_one_more_attempt_of_the_canary(on_failure, is_cause_gone, monkeypatch):
    world, attempts = group(hosts=3, canaries=1, on_failure=on_failure), []
    world.put("/app/a", "bad")
    world.settle(6)
    world.began = attempts.append
    if is_cause_gone:
        monkeypatch.setattr(fleet_host, "has", lambda files, word: False)
        world.ran = lambda *_: None  # The oracle knows no cure.
        world.stops["app"].started = {world.keys["/app/a"]}
    world.operator.retry()
    world.run(60)
    if is_cause_gone:
        assert len(having(world, "bad")) == 3 and world.operator.is_applied()
    else:
        assert (len(attempts), having(world, "bad"), world.operator.rollout().state) == (1, [], "halted")


def test_a_canary_whose_agent_was_down_follows_the_retry(monkeypatch):
    world = group(hosts=3, canaries=1)
    world.put("/app/a", "bad")
    world.settle(6)
    monkeypatch.setattr(fleet_host, "has", lambda files, word: False)
    world.ran = lambda *_: None  # The oracle knows no cure.
    world.stops["app"].started = {world.keys["/app/a"]}
    for host in world.hosts:
        host.stop()
    world.operator.retry()
    world.run(2)
    for host in world.hosts:
        host.start()
    world.run(60)
    assert len(having(world, "bad")) == 3 and world.operator.is_applied()


def test_a_stopped_key_holds_the_urgent_keys_of_each_of_its_transactions():
    world = group(hosts=3, canaries=1)
    before = world.files("app")
    for name, kind in (("first", "good"), ("second", "bad")):
        world.client.txn(success=[ops.put("/app/a", world.unique(kind)), ops.put(f"/services/{name}", "")])
    world.changed()
    world.settle()
    assert world.files("app") == before and not world.operator.is_applied()


def test_a_host_without_files_gets_them_when_its_first_deployment_comes():
    world = group(hosts=3, canaries=1)
    world.join(has_layer=False)
    world.deploy("good")
    assert world.files("app")["h3"] is None
    world.roll_out()
    assert world.files("app")["h3"] == world.files("app")["h0"] and world.operator.is_applied()


def crash_late(world, host, earlier):
    """The service fails after the end of the rollout, and the host restores its earlier files."""
    host.disks["app"].before_crash, host.disks["app"].crashes_at = (earlier,), world.now


@pytest.mark.parametrize(
    ("on_failure", "crashes", "is_dropped"),
    [("halt", 3, True), ("halt", 2, False), ("undo", 2, True), ("undo", 1, False)],
)
def test_a_value_that_crashes_hosts_after_its_rollout_leaves_the_last_good_state(
    on_failure, crashes, is_dropped
):
    world = group(hosts=3, on_failure=on_failure)
    earlier = [host.disks["app"].current for host in world.hosts]
    world.put("/app/a", "late")
    world.roll_out()
    for host, content in zip(world.hosts[:crashes], earlier, strict=False):
        crash_late(world, host, content)
    world.run(15)
    world.join(has_layer=False)
    world.run(15)
    assert ("h3" in having(world, "good")) == is_dropped


def test_a_crash_after_an_urgent_change_is_no_failure_of_the_rollout_before():
    world = group(hosts=2, on_failure="undo")
    world.put("/app/a", "innocent")
    world.roll_out()
    earlier = [host.disks["app"].current for host in world.hosts]
    world.client.put("/services/harmful", "")
    world.run(5)
    for host, content in zip(world.hosts, earlier, strict=True):
        crash_late(world, host, content)
    world.run(15)
    assert len(having(world, "innocent")) == 2 and not world.operator.is_applied()


def objection(world):
    return objection_to_undo(world.client, records(world), plan_undo(records(world)), may_be_revert=True)


@pytest.mark.parametrize("is_revert_paused", [False, True])
def test_an_undo_of_a_revert_meets_an_objection(is_revert_paused):
    world = group(hosts=2, waves=PAUSE)
    good = world.keys["/app/a"]
    for _ in range(2):
        world.put("/app/a", "harmful")
        world.roll_out()
        assert not objection(world)
    world.client.put("/app/a", good)
    world.changed()
    world.settle(6) if is_revert_paused else world.roll_out()
    assert objection(world).startswith("values of /app/a that were reverted")


def test_only_a_colleagues_change_or_a_revert_can_be_a_repair():
    own, anonymous = Change(7, author="ann"), Change(7)
    assert not may_revert([own], "ann") and not may_revert([anonymous], None)
    assert may_revert([own], "bob") and may_revert([replace(anonymous, note="revert of revision 6")], None)


def waited(world, monkeypatch, key, kind):
    world.put(key, kind)
    monkeypatch.setattr(Patience, "sleep", lambda _: world.run(2))
    values = {key: world.keys[key].encode()}
    follower = ChangeFollower(world.client, [PATHS], Report().prefix, values, world.store.revision)
    return follower.wait(math.inf, lambda text: None)


def test_a_wait_counts_the_hosts_and_names_the_other_changes_of_its_rollout(monkeypatch):
    world = group(hosts=3, waves=PAUSE)
    assert waited(world, monkeypatch, "/app/unread", "any").reach == Reach(unaffected=3)
    first = waited(world, monkeypatch, "/app/a", "new")
    assert (first.reach, first.other_changes) == (Reach(changed=1, behind=2), [])
    second = waited(world, monkeypatch, "/app/b", "new")
    assert [change.keys for change in second.other_changes] == [("/app/a",)]


def test_a_wait_names_the_paused_templates_that_its_advice_would_release(monkeypatch):
    world = group(hosts=3, waves=PAUSE, pause_templates=True)
    world.deploy("template")
    world.run(10)
    outcome = waited(world, monkeypatch, "/app/a", "new")
    assert "promote" in outcome.advice and "new templates" in outcome.reason


def test_hosts_without_a_group_are_counted_by_their_reports():
    report = {"state": "APPLIED", "hash": "old", "keys": ["/app"]}
    before = [HostReports(name, {}, {"app": report}) for name in "abcd"]
    after = [
        before[0],
        replace(before[1], resources={"app": report | {"hash": "new"}}),
        replace(before[2], resources={"app": report | {"state": "FAILED"}}),
        replace(before[3], about=None),
        HostReports("elsewhere", None, {"app": report | {"keys": ["/other"]}}),
    ]
    reach = reach_of([], after, lambda roots: "/app" in roots, file_hashes(before), ["/app/a"], 9)
    assert reach == Reach(changed=1, unaffected=1, behind=1, absent=("d",))


def test_a_member_that_has_left_the_key_out_counts_as_failed():
    records = group(hosts=3).operator.look()[0]
    statuses = records.resources["app"].statuses
    member = min(statuses)
    statuses[member] = replace(statuses[member], left_out=("/app/new",))
    for key, behind in (("/app/new", 1), ("/app/other", 0)):
        assert reach_of([records], [], lambda roots: True, {}, [key], 10**6).behind == behind


def test_a_deployment_that_has_missed_a_host_shows_until_it_is_complete():
    world = group(hosts=3)
    world.deploy("template", world.hosts[:2])
    world.run(40)
    assert [remark[-4:] for remark in template_remarks(records(world))] == [": h2"]
    world.hosts[2].deploy(world.template)
    world.run(10)
    assert not list(template_remarks(records(world)))


@pytest.mark.parametrize(("value", "words"), [("new", "keeps the new files"), ("invalid", "refuses it")])
def test_only_a_host_with_its_old_files_is_said_to_refuse_a_change(value, words):
    world = group(hosts=2, canaries=1)
    for host in world.hosts:
        host.is_service_running = False
    world.put("/app/a", value)
    world.run(15)
    assert words in world.operator.rollout().reason


def test_new_templates_pass_an_undo_of_two_resources():
    policy = Rollout("web", canaries=1, max_failures=0, on_failure="undo", lease_ttl_s=fleet_host.TTL_S)
    world = World(0, policy, hosts=2, resources=("app", "second"))
    world.roll_out()
    world.put("/app/b", "bad")
    world.settle(8)
    for host in world.hosts:
        host.deploy("template 1")
    world.run(60)
    files = [disk.files for host in world.hosts for disk in host.disks.values()]
    assert {each["template"] for each in files} == {"template 1"} and not having(world, "bad")


def test_a_value_that_has_crashed_after_the_short_bake_time_gets_the_long_bake_time():
    world = group(hosts=2, canaries=1, on_failure="undo", bake_s=30.0, reload_bake_s=3.0)
    world.oracles, world.crash_after_s = {}, 100
    world.ran = lambda host, name, _: host.member.shorten_bake(name)  # as the gate does after a reload
    world.stops["app"].bake_s = 3.0
    world.put("/app/a", "late")
    world.run(20)
    assert len(having(world, "late")) == 2
    world.run(120)
    world.put_with_retry("/app/b", "good", stopped="/app/a")
    world.run(20)
    assert len(having(world, "late")) == 1


@pytest.mark.parametrize("is_halted", [False, True])
def test_a_rollout_goes_on_only_while_its_canary_is_healthy(is_halted):
    world = group(hosts=3, canaries=1, bake_s=10.0, max_concurrent=1)
    world.put("/app/a", "leaky")
    while len(having(world, "leaky")) < 2:
        canary = world.hosts[int((having(world, "leaky") or ["h0"])[0][1:])]
        world.run(1)
    if is_halted:
        world.operator.halt()
        world.run(30)
    canary.is_leaking = True
    world.run(5)
    world.resume()
    world.run(60)
    rollout = world.operator.rollout()
    assert len(having(world, "leaky")) == 2 and rollout.state == "blocked" and " undo " in rollout.next
    assert rollout.reason == f"{canary.name} has the change, and is now unhealthy: it leaks"
    canary.is_leaking = False
    world.run(30)
    assert len(having(world, "leaky")) == 3 and world.operator.is_applied()


def test_a_restarted_agent_frees_a_slot_that_it_has_never_heard_of():
    world = group(hosts=2, canaries=1, lease_ttl_s=600.0)
    host = world.hosts[0]
    slot = Slot(host.name, "app", member=host.member.id)
    world.client.put(PATHS.slot(0), dump(slot), lease=world.client.lease(600).lease_id)
    host.start()
    world.put("/app/a", "next")
    world.run(60)
    assert len(having(world, "next")) == 2


def test_writes_that_have_failed_together_are_retried_one_by_one():
    world = group(hosts=2, canaries=1, on_failure="undo")
    world.operator.halt()
    world.put("/app/a", "innocent")
    world.put("/app/b", "bad")
    world.resume()
    world.run(60)
    assert world.operator.rollout().next.endswith("put --retry --ignore-value --ignore-lease -- /app/a")
    world.client.txn(success=[ops.put("/app/a", world.keys["/app/a"]), ops.put(f"{RETRIES}/app/a", "")])
    world.changed()
    world.run(60)
    assert len(having(world, "innocent")) == 2 and not having(world, "bad")
