"""The guarantees hold in `fleet_world`, whose oracle finds planted bugs. FLEET_SEEDS: how many."""

from __future__ import annotations

import math
import os
import re

import pytest

from etcd_agent.model import definitions, version
from etcd_agent.model.settings import Rollout, Wave
from etcd_agent.rollout.coordinator import driver
from etcd_agent.rollout.coordinator.rules import (
    advice,
    candidates,
    extra_canary,
    failures,
    guidance,
    late_failures,
    repairs,
    stops,
    undo,
    writes,
)
from etcd_agent.rollout.coordinator.rules.admission import Admission
from etcd_agent.rollout.coordinator.rules.slots import assignments_of
from etcd_agent.rollout.host import parts
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_agent.rollout.host.quiet import StatusPace
from etcd_client import ops
from etcd_fleet.protocol.group_policy import GroupPolicy
from etcd_fleet.protocol.subtrees import split_urgent
from etcd_fleet.state.values import ValueStore
from tests.properties import fleet_host, fleet_parts, fleet_programs
from tests.properties.fleet_failures import simulate_failures
from tests.properties.fleet_stops import release_written_parts, stopped_values_stay_stopped
from tests.properties.fleet_team import simulate_team
from tests.properties.fleet_world import World, simulate

SEEDS = int(os.environ.get("FLEET_SEEDS", "50"))
FIRST_SEED = int(os.environ.get("FLEET_FIRST_SEED", "0"))
"""Only for the longest test, which `make test-night` runs in two parts."""


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_the_guarantees_hold(seed: int) -> None:
    (simulate_team if seed % 5 == 4 else simulate)(seed)


@pytest.mark.parametrize("seed", range(SEEDS // 4))
def test_failures_are_remembered_until_a_retry(seed: int) -> None:
    simulate_failures(seed)


def one_slot_more(group, decisions, before):
    for decision in decisions.values():
        decision.max_slots += 1
    return assignments_of(group, decisions, before)


def all_urgent_keys(old, seen, new, patterns, *_):
    return {**split_urgent(old.entries, patterns).staged, **split_urgent(new.entries, patterns).urgent}


BUGS = {
    "too many hosts at once": (driver, "assignments_of", one_slot_more),
    "exposed beyond": (Admission, "choose", lambda admission: admission._tally.ready),
    "no files|not back|the undone value": (ValueStore, "copies", lambda *_: ()),
    "torn": (version, "with_urgent_changes", all_urgent_keys),
    "urgent keys have not arrived": (version, "with_urgent_changes", lambda old, *_: old.entries),
    "not back after the undo": (undo, "_take_back", lambda *_: None),
    "exit status 0": (fleet_host, "find_doubts", lambda *_: ()),
}


@pytest.mark.parametrize("finding", BUGS)
def test_a_planted_bug_is_found(finding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*BUGS[finding])
    for seed in range(100):
        try:
            simulate(seed)
        except AssertionError as failure:  # A bug can also show in other ways.
            if re.search(finding, str(failure)):
                return
    pytest.fail("no seed shows it")


@pytest.mark.parametrize(
    ("module", "rule", "finding"),
    [
        (extra_canary, "find", "has met no"),
        (undo, "extend_to_other_resources", "half of an undone change"),
    ],
)
def test_a_team_misses_each_of_its_rules(module, rule, finding, monkeypatch):
    monkeypatch.setattr(module, rule, lambda *_: None)
    with pytest.raises(AssertionError, match=finding):
        for seed in range(30):
            simulate_team(seed)


@pytest.mark.parametrize(
    ("owner", "rule", "replacement", "finding"),
    [
        (late_failures, "request_undo", lambda *_: None, "which has failed wherever it ran"),
        (OwnRecords, "note_late_rollback", lambda *_: None, "which has failed wherever it ran"),
        (failures, "has_rollout_failed", lambda *_: False, "which has failed wherever it ran"),
        (
            fleet_host.Operator,
            "resume",
            fleet_host.Operator.retry,
            "again unasked|which has failed wherever it ran",
        ),
    ],
)
def test_each_rule_about_failures_is_missed(owner, rule, replacement, finding, monkeypatch):
    monkeypatch.setattr(owner, rule, replacement)
    with pytest.raises(AssertionError, match=finding):
        for seed in range(30):
            simulate_failures(seed)


@pytest.mark.parametrize("seed", range(SEEDS // 12))
@pytest.mark.parametrize("story", fleet_programs.STORIES)
def test_programs_write_keys(story, seed):
    story(seed)


def test_an_accepted_heartbeat_asks_for_no_further_status():
    fleet_programs.heartbeats_cause_no_writes(52)


def test_quiet_hosts_are_told_of_the_writes_that_have_waited_for_a_rollout(monkeypatch):
    monkeypatch.setattr(parts, "_HEALTH_EVERY_S", 600)  # A health check would make them look by chance.
    fleet_programs.the_last_write_of_a_burst_follows_at_once(1)
    fleet_programs.a_write_during_an_undo_follows_at_once(0)


def test_a_host_that_is_always_first_to_see_a_heartbeat_becomes_quiet_too():
    fleet_programs.heartbeats_cause_no_writes(406)


def test_a_key_that_came_with_a_rollback_can_be_deleted_at_once():
    fleet_programs.failovers_come_at_any_time(272)


def after_a_corrected_rollout():
    """Return a group that has rolled out a key which was written several times, and its earlier state."""
    world = World(0, Rollout("web", 1, bake_s=1.0, canaries=1, lease_ttl_s=fleet_host.TTL_S), 3, ("app",))
    world.roll_out()
    before = world.keys, world.files("app")
    world.other_author()
    for _ in range(3):
        world.put("/app/a", "invalid")
        world.settle(6)
    world.roll_out()
    return world, before


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_put_of_the_same_value_keeps_no_corrected_key_out_of_an_undo(is_compacted):
    world, before = after_a_corrected_rollout()
    if is_compacted:
        world.compact()
    world.same_value()
    world.settle(6)
    world.undo(keys=True)
    world.settle()
    assert (world.keys, world.files("app")) == before


def test_an_undo_puts_a_corrected_key_back_although_its_later_put_is_compacted():
    world, (keys, _) = after_a_corrected_rollout()
    world.same_value()
    world.settle(6)
    world.compact()
    assert world.operator.undo(keys=True) and world.keys["/app/a"] == keys["/app/a"]


def test_a_slow_coordinator_ends_no_undo_beside_a_steady_writer():
    fleet_programs.a_steady_writer_spreads_no_mistake(160)


@pytest.mark.parametrize("goes_along", [False, True])
def test_a_person_who_needs_several_corrections_is_no_steady_writer(goes_along):
    """If a write has gone along, a correction may have to wait for the attempt without that write."""
    world = fleet_programs.new_group(0)
    limit_s = 10 + goes_along * world.policy.bake_s
    if goes_along:
        world.put("/app/b", "good")
    for kind in ("bad", "bad", "bad", "bad", "good"):
        world.put("/app/a", kind)
        assert world.time_until(lambda: world.keys["/app/a"] in world.reached, limit_s) <= limit_s
        world.run(15)


@pytest.mark.parametrize("seed", range(3))
def test_the_last_write_of_a_steady_key_is_delayed_by_an_undo_but_not_lost(seed):
    world, rollout_s = fleet_programs.with_steady_writer(seed, is_new=True)
    world.put("/app/b", "good")
    world.time_until(lambda: world.keys["/app/b"] in world.values("b"), 2 * rollout_s)
    assert world.operator.undo(keys=False)
    world.writes_at = math.inf
    world.put("/app/weight", "good")
    assert world.time_until(lambda: world.keys["/app/weight"] in world.values("weight"), 45) <= 45


@pytest.mark.parametrize("seed", [22, 25])
def test_a_lagging_host_ends_no_undo_of_a_deletion(seed):
    fleet_programs.an_undone_deletion_holds_beside_a_new_writer(seed)


def test_a_script_goes_on_when_an_undone_key_is_put_back():
    world, rollout_s = fleet_programs.with_steady_writer(1)
    old = world.keys["/app/a"]
    world.put("/app/a", "unwanted")
    world.time_until(lambda: world.keys["/app/a"] in world.reached, 2 * rollout_s)
    assert world.operator.undo(keys=False)
    world.run(20)
    world.client.put("/app/a", old)
    before = set(world.values("weight"))
    limit_s = 2 * rollout_s  # The rollout that runs meanwhile brings one of those values.
    assert world.time_until(lambda: before.isdisjoint(world.values("weight")), limit_s) <= limit_s


@pytest.mark.parametrize("delay_s", [0, 1, 25])
def test_a_deletion_corrects_an_undone_value_beside_a_new_writer(delay_s):
    world, rollout_s = fleet_programs.with_steady_writer(delay_s, is_new=True)
    world.put("/app/a", "unwanted")
    world.time_until(lambda: world.keys["/app/a"] in world.reached, 2 * rollout_s)
    assert world.operator.undo(keys=False)
    world.run(delay_s)
    world.client.delete_prefix("/app/a")
    assert world.time_until(lambda: None in world.values("a"), rollout_s) <= rollout_s


@pytest.mark.parametrize("mistake", ["unwanted", "bad"])
@pytest.mark.parametrize("has_parts", [True, False])
@pytest.mark.parametrize("other", [{"b": "good"}, {"b": "typo"}])
def test_the_advice_restores_no_stopped_value(mistake, has_parts, other):
    world = fleet_parts.Parts(0, has_parts=has_parts)
    old = world.keys["/app/a"]
    world.make_mistake("a", mistake)
    world.write(a="typo")
    world.write(**other)
    world.settle(8)
    world.write(c="good")
    world.settle(8)
    world.follow(world.advice()[0])
    assert world.keys["/app/a"] == old


def test_the_advice_spares_other_changes_after_an_undone_key_is_put_back():
    world = fleet_parts.Parts(0, has_parts=False)
    wanted = {"a": world.keys["/app/a"]}
    world.make_mistake("a", "unwanted")
    world.follow(*world.advice())
    world.make_mistake("a", "typo")
    wanted |= world.write(b="good")
    world.settle(8)
    world.follow(*world.advice())
    world.expect(wanted, "the advice takes back another change")


def test_a_key_that_the_canarys_own_layer_hides_gets_another_canary():
    world = fleet_parts.Parts(0, hosts=4, max_concurrent=4)
    world.put("/hosts/h1/app/a", "own")  # This makes h1 the canary.
    world.time_until(lambda: world.operator.rollout().exposed == ("h1",), 30)
    values = world.write(a="good", c="good")
    world.expect({"c": values["c"]}, "the change does not arrive")
    assert world.loads[values["c"]][0] == "h1"


def test_a_held_transaction_stays_whole_beside_an_older_root():
    fleet_parts.anything_happens(1131)


@pytest.mark.parametrize("is_held", [False, True])
def test_a_new_host_gets_the_last_good_servers_beside_an_older_root(is_held):
    world = fleet_parts.Parts(0)
    world.client.put("/services/0", "", world.lease)  # No rollout records this root again.
    world.switch_site()
    world.roll_out()
    for number in range(2, 6):  # These servers come alone, and go in a rollout.
        world.client.put(server := f"/app/servers/{world.keys['/app/site']}/{number}", "")
        world.client.put(f"/services/{number}", "", world.lease)
        world.client.txn(success=[ops.delete(server), ops.put("/app/b", world.unique("good"))])
        world.roll_out()
    servers = world.values("servers")[0]
    if is_held:
        world.switch_site()
        world.run(5)
        assert world.operator.undo(keys=False)
        world.run(10)
        world.expect(world.write(a="good"), "another part waits")
        world.run(30)
    world.write(c=None)
    assert world.time_until(lambda: None in world.values("c"), 10) <= 10
    world.join(has_layer=False)
    world.run(5)
    assert world.values("servers") == [servers] * len(world.hosts)


@pytest.mark.parametrize("seed", [2, 3, 6, 27])
def test_a_steady_writer_spreads_no_mistake(seed):
    fleet_programs.a_steady_writer_spreads_no_mistake(seed)


def test_a_script_corrects_its_own_mistake():
    world = fleet_programs.new_group(0)
    world.keep_writing("/app/a", 3)
    world.run(60)
    writer, world.writer = world.writer, lambda: world.put("/app/a", "bad")
    world.run(80)
    world.writer, before = writer, set(world.values("a"))
    assert world.time_until(lambda: before.isdisjoint(world.values("a")), 120) <= 120


@pytest.mark.parametrize(("seed", "period_s"), [(0, 0.5), (12, 0.5), (15, 4)])
def test_an_undo_holds_beside_a_script_that_has_just_begun(seed, period_s):
    world = fleet_programs.new_group(seed)
    world.keep_writing("/app/weight", period_s)
    world.run(world.random.choice((0, 2, 10)))
    world.put("/app/a", "unwanted")
    world.time_until(lambda: world.keys["/app/a"] in world.reached, 100)
    world.run(world.random.choice((2, 8)))
    assert world.operator.undo(keys=False)
    world.run(70)
    assert len(world.reached[world.keys["/app/a"]]) == 1


def test_a_lagging_host_ends_no_undo_beside_a_steady_writer():
    fleet_programs.a_steady_writer_spreads_no_mistake(53)


@pytest.mark.parametrize(
    ("owner", "rule", "answer", "story", "finding"),
    [
        (definitions, "automatic_patterns", (), "failovers_come_at_any_time", "failover waits"),
        (OwnRecords, "note_old_files_fail", None, "the_primary_dies_during_a_bake", "outage"),
        (candidates, "_may_replace", True, "a_steady_writer_starves_nobody", "starves"),
        (StatusPace, "due_at", 0.0, "heartbeats_cause_no_writes", "answer heartbeats"),
    ],
)
def test_each_rule_about_programs_is_missed(owner, rule, answer, story, finding, monkeypatch):
    monkeypatch.setattr(owner, rule, lambda *_: answer)
    with pytest.raises(AssertionError, match=finding):
        for seed in range(10):
            getattr(fleet_programs, story)(seed)


@pytest.mark.parametrize("seed", range(SEEDS // 12))
@pytest.mark.parametrize("story", fleet_parts.STORIES)
def test_parts_and_repairs(story, seed):
    story(3 * seed)


@pytest.mark.parametrize(
    ("owner", "rule", "answer", "story", "finding"),
    [
        (stops, "_refused", (), "only_the_wrong_parts_wait", "waits behind|has returned"),
        (guidance, "testers", {}, "only_the_wrong_parts_wait", "hold does not end"),
        (stops, "stop", None, "a_mistake_takes_no_change_along", "harm twice|has returned"),
        (advice, "_suspects", (), "the_advice_spares_other_changes", "takes back another"),
        (repairs, "repaired_names", set(), "a_repair_does_not_queue", "repair queues"),
        (repairs, "_next_to_try", [], "the_next_host_tries", "cut off"),
    ],
)
def test_each_rule_about_parts_is_missed(owner, rule, answer, story, finding, monkeypatch):
    monkeypatch.setattr(owner, rule, lambda *_: answer)
    with pytest.raises(AssertionError, match=finding):
        for seed in range(30):
            getattr(fleet_parts, story)(seed)


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS // 4))
def test_stopped_values_stay_stopped(seed):
    stopped_values_stay_stopped(seed)


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(384, id="the copy of the last good keys has an earlier leader"),
        pytest.param(392, id="the rollback of a template takes a new leader along"),
    ],
)
def test_rare_orders_of_failovers(seed):
    fleet_programs.failovers_come_at_any_time(seed)


def test_a_rolled_back_write_goes_along_to_the_host_that_it_has_harmed():
    fleet_programs.a_steady_writer_spreads_no_mistake(406)


def test_the_oracle_finds_that_any_write_releases_its_part(monkeypatch):
    monkeypatch.setattr(writes, "holds_after", release_written_parts)
    with pytest.raises(AssertionError, match=r"has loaded the undone value|stopped value .* has returned"):
        for seed in range(30):
            stopped_values_stay_stopped(seed)


def test_the_blame_outlasts_a_halt_whose_failure_is_outdated():
    fleet_parts.slow_hosts_forget_no_blame(495)


def test_a_late_crash_of_the_canary_stops_hosts_that_still_wait():
    world = fleet_programs.Programs(0, Rollout("web", canaries=1, bake_s=3.0, lease_ttl_s=fleet_host.TTL_S))
    world.crash_after_s = 10
    world.put("/app/a", "late")
    value = world.keys["/app/a"]
    world.time_until(lambda: value in world.reached, 30)
    world.client.put(fleet_host.PATHS.slot(1), "{}", world.client.lease(30).lease_id)  # another resource's
    world.run(80)
    assert len(world.reached[value]) == 1


def test_a_repair_passes_no_planned_pause():
    world = fleet_parts.Parts(1)
    world.store_policy(GroupPolicy(waves=(Wave(1, pause=True),)))
    world.dead.add(world.keys["/app/a"])
    repair = world.write(a="good")
    world.run(60)
    assert len(world.loads[repair["a"]]) == 1
    world.operator.promote()
    world.run(fleet_parts.AT_ONCE_S)
    assert world.has_everywhere(repair)
