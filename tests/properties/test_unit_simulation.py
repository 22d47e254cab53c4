"""The agent's guarantees for a service, under random stories in `unit_world.py`.

The oracle sees the application's answers and starts, its file, and the status.
"""

import math
import os
from dataclasses import replace
from random import Random

import pytest

from etcd_agent.apply.rules import probation, transitions
from etcd_agent.apply.service import health, observer
from etcd_agent.model.blame import Baseline
from etcd_agent.model.results import State
from etcd_agent.model.service import ServiceState
from etcd_agent.model.settings import Health, Reload
from etcd_agent.process.commands import Result
from etcd_agent.systemd import unit_state, units
from tests.properties.unit_world import RESOURCE, UnitWorld

ENOUGH_S = 500.0


def good_change(world, application):
    world.put("good")
    world.run(ENOUGH_S)
    assert (application.answer, world.status.state) == (world.value, State.APPLIED), world.status
    assert application.disturbances[world.value] == 1


def bad_change(world, application, quality="bad"):
    before = application.answer
    world.put(quality)
    world.run(2 * ENOUGH_S)
    assert (application.answer, world.text, world.status.state) == (before, before, State.ROLLED_BACK)


def crash_after_a_healthy_start(world, application):
    bad_change(world, application, "good at first")


def change_and_restart_of_the_agent(world, application):
    world.agent_stops_at = world.now + world.random.uniform(0.0, 120.0)
    world.random.choice([good_change, bad_change])(world, application)


def burst(world, application):
    for _ in range(6):
        world.put("good")
        world.run(1.0)
    good_change(world, application)


def change_while_stopped(world, application):
    application.is_stopped = True
    for quality in ("bad", "good"):
        world.put(quality)
        world.run(20.0)
        assert (application.state, world.text, world.status.state) == (
            "inactive",
            world.value,
            State.NOT_RUNNING,
        )
    application.start()
    world.run(ENOUGH_S)
    assert (application.answer, world.status.state) == (world.value, State.APPLIED), world.status
    assert not application.disturbances[world.value]


def bad_change_during_a_start(world, application):
    before = application.answer
    application.start()
    world.put("bad")
    world.run(2 * ENOUGH_S)
    assert (application.answer, world.status.state) == (before, State.ROLLED_BACK), world.status


def change_during_an_outage(world, application):
    application.has_database = False
    world.put("good")
    world.run(2 * ENOUGH_S)
    assert world.status.state is not State.APPLIED
    assert world.text == world.value
    assert application.exits_on_trouble or application.disturbances[world.value] == 1
    application.has_database = True
    world.run(ENOUGH_S)
    assert (application.answer, world.status.state) == (world.value, State.APPLIED), world.status


def outage_after_a_change(world, application):
    world.put("good")
    world.run(application.start_s + 6.0)
    application.has_database, application.exits_at = False, world.now
    world.run(ENOUGH_S)
    application.has_database = True
    world.run(ENOUGH_S)
    assert (application.answer, world.status.state) == (world.value, State.APPLIED), world.status


def one_kill_after_a_change(world, application):
    world.put("good")
    world.run(application.start_s + 6.0)
    application.exits_at = world.now
    world.run(ENOUGH_S)
    assert (application.answer, world.status.state) == (world.value, State.APPLIED), world.status
    assert application.disturbances[world.value] == 1


def rotation_and_one_kill(world, application):
    application.dead_values.add(application.value)
    world.put("good")
    world.run(application.start_s + 6.0)
    application.exits_at = world.now
    world.run(2 * ENOUGH_S)
    assert (application.answer, world.status.state) == (world.value, State.APPLIED), world.status


def failover_to_a_standby_that_comes_late(world, application):
    application.dead_values.add(application.value)
    application.has_database = False
    world.put("good")
    world.run(2 * ENOUGH_S)
    assert (world.text, world.status.state is State.APPLIED) == (world.value, False), world.status
    application.has_database = True
    world.run(ENOUGH_S)
    assert (application.answer, world.status.state) == (world.value, State.APPLIED), world.status


def bad_change_and_reboot(world, application):
    world.agent_stops_at, world.reboots = world.now, True
    bad_change(world, application)


def boot(world, application, *qualities):
    """The values are written before the application starts."""
    application.is_stopped, application.recent_starts = True, []
    world.start_agent()
    for quality in qualities:
        world.put(quality)
        world.run(4.0)
    application.start()
    world.run(2 * ENOUGH_S)


def boot_with_bad_values(world, application):
    before = application.answer
    boot(world, application, *["bad"] * world.random.choice([1, 2]))
    assert (application.answer, world.text, world.status.state) == (before, before, State.ROLLED_BACK)


def boot_during_an_outage(world, application):
    application.has_database = False
    boot(world, application, "good")
    application.has_database = True
    world.run(2 * ENOUGH_S)
    assert (application.answer, world.status.state) == (world.value, State.APPLIED), world.status


def bad_change_and_pause_of_the_agent(world, application):
    before = application.answer
    world.put("bad")
    world.run(3.0)
    world.now += 200.0
    world.start_agent()
    world.run(2 * ENOUGH_S)
    assert (application.answer, world.text, world.status.state) == (before, before, State.ROLLED_BACK)


def two_bad_changes(world, application):
    before = application.answer
    for _ in range(2):
        world.put("bad")
        world.run(world.random.choice([1.0, application.start_s]))
    world.run(2 * ENOUGH_S)
    assert (application.answer, world.text, world.status.state) == (before, before, State.ROLLED_BACK)


def stop_during_a_change(world, application):
    application.stops_at = world.now + 0.1
    world.put("good")
    world.run(ENOUGH_S)
    assert (application.state, world.text) == ("inactive", world.value)
    application.stops_at = math.inf
    application.start()
    world.run(ENOUGH_S)


RESOURCES = (
    RESOURCE,
    replace(RESOURCE, health=Health(waits_for_start=True)),
    replace(RESOURCE, reload=Reload(cmd="systemctl restart app")),
    replace(RESOURCE, reload=Reload(cmd="true && systemctl try-restart app"), health=Health()),
)
STORIES = (
    bad_change_and_reboot,
    bad_change_and_pause_of_the_agent,
    two_bad_changes,
    stop_during_a_change,
    good_change,
    bad_change,
    crash_after_a_healthy_start,
    change_and_restart_of_the_agent,
    burst,
    change_while_stopped,
    bad_change_during_a_start,
    change_during_an_outage,
    outage_after_a_change,
    failover_to_a_standby_that_comes_late,
    one_kill_after_a_change,
    rotation_and_one_kill,
    boot_with_bad_values,
    boot_during_an_outage,
)


def simulate(seed, monkeypatch):
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    world = UnitWorld(seed, RESOURCES[seed % len(RESOURCES)])
    application = world.application
    monkeypatch.setattr("etcd_agent.process.commands.run", application.run)
    monkeypatch.setattr(units, "time", world)
    stories = [change_while_stopped, *world.random.sample(STORIES, 6)]
    if not world.resource.health.configured:
        # Only a crash shows a bad value, and nothing tells it from an outage.
        application.exits_on_trouble = True
        stories = [
            story for story in stories if story not in (change_during_an_outage, outage_after_a_change)
        ]
    if world.resource.reload.cmd == "systemctl restart app":  # it starts a stopped unit
        stories = [story for story in stories if story not in (change_while_stopped, boot_during_an_outage)]
        world.put("good")
        world.run(ENOUGH_S)
    if application.notifies:  # a stop fails the call of systemctl, which is rolled back
        stories = [story for story in stories if story is not stop_during_a_change]
    if not application.restarts_itself:  # it stays broken, and the old files are a cure
        stories = [story for story in stories if story is not one_kill_after_a_change]
    for story in stories:
        try:
            story(world, application)
            assert max(application.disturbances.values(), default=0) <= 4, application.disturbances
            assert not application.refused_starts, "the start limit was reached"
        except AssertionError as error:
            raise AssertionError(f"seed {seed}, {story.__name__}: {error}") from error


def test_no_story_harms_the_service(monkeypatch):
    for seed in range(int(os.environ.get("AGENT_SEEDS", "40"))):
        simulate(seed, monkeypatch)


def reloading_world(monkeypatch):
    """A world whose application takes new values without a restart."""
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    world = UnitWorld(0, replace(RESOURCE, reload=Reload(unit="app.service")))
    application = world.application
    application.start_s, application.restarts_itself = 0.5, True
    monkeypatch.setattr("etcd_agent.process.commands.run", application.run)
    monkeypatch.setattr(units, "time", world)
    return world


@pytest.fixture(params=[0, 7], ids=["never crashed", "crashed long ago"])
def reloaded(request, monkeypatch):
    world = reloading_world(monkeypatch)
    change_while_stopped(world, world.application)
    world.application.restarts = request.param
    return world


@pytest.mark.parametrize("restarts_itself", [True, False])
@pytest.mark.parametrize("restarts_agent", [True, False])
def test_crashes_after_a_reload_roll_back_only_the_last_change(reloaded, restarts_itself, restarts_agent):
    reloaded.application.restarts_itself = restarts_itself
    reloaded.put("good")
    reloaded.run(10.0)
    reloaded.agent_stops_at = reloaded.now + 5.0 if restarts_agent else math.inf
    crash_after_a_healthy_start(reloaded, reloaded.application)


def test_a_further_reload_does_not_hide_the_change_that_crashes(reloaded):
    application, before = reloaded.application, reloaded.text
    for _ in range(2):
        reloaded.put("good at first")
        reloaded.run(3.0)
    reloaded.run(3 * ENOUGH_S)
    assert (application.answer, reloaded.text) == (before, before)


def test_a_reloaded_change_returns_after_crashes_of_another_cause(reloaded):
    application = reloaded.application
    reloaded.put("good")
    reloaded.run(10.0)
    application.has_database, application.exits_on_trouble, application.exits_at = False, True, reloaded.now
    reloaded.run(ENOUGH_S)
    application.has_database = True
    reloaded.run(2 * ENOUGH_S)
    assert (application.answer, reloaded.status.state) == (reloaded.value, State.APPLIED)


def test_crashes_take_back_no_change_that_has_proved_itself(reloaded):
    application, values, seen = reloaded.application, [], set()
    for _ in range(4):
        reloaded.put("good")
        values.append(reloaded.value)
        reloaded.run(60.0)
    application.has_database, application.exits_on_trouble, application.exits_at = False, True, reloaded.now
    for _ in range(200):
        reloaded.run(5.0)
        seen.add(reloaded.text)
    assert values[2] in seen and seen <= set(values[1:])


def test_crashes_are_still_seen_after_the_rollback_of_the_first_files(monkeypatch):
    world = reloading_world(monkeypatch)
    application = world.application
    world.put("good")
    world.run(20.0)
    world.files.remove_directory("/state")  # The file is now one from before the agent.
    world.start_agent()
    application.start()
    world.now += ENOUGH_S
    world.put("good")
    world.run(20.0)
    application.has_database, application.exits_on_trouble, application.exits_at = False, True, world.now
    world.run(ENOUGH_S)
    assert world.status.state in (State.FAILED, State.NOT_RUNNING)
    application.has_database = True
    world.run(2 * ENOUGH_S)
    assert (application.answer, world.status.state) == (world.value, State.APPLIED)


def test_one_kill_after_a_reload_rolls_nothing_back(reloaded):
    reloaded.put("good")
    reloaded.run(10.0)
    reloaded.application.exits_at = reloaded.now
    reloaded.run(ENOUGH_S)
    assert (reloaded.application.answer, reloaded.status.state) == (reloaded.value, State.APPLIED)
    assert not reloaded.application.disturbances


def test_a_crashing_service_is_told_from_a_stopped_service(reloaded):
    application = reloaded.application
    application.has_database, application.exits_on_trouble, application.exits_at = False, True, reloaded.now
    reloaded.run(100.0)
    assert reloaded.status.is_crashing
    application.is_stopped = True
    reloaded.run(100.0)
    assert (reloaded.status.state, reloaded.status.is_crashing) == (State.NOT_RUNNING, False)


def test_a_service_that_its_rollback_does_not_bring_back_is_reported_as_crashing(monkeypatch):
    world = reloading_world(monkeypatch)
    application, world.resource = world.application, RESOURCE
    world.config = replace(world.config, resources=(RESOURCE,))
    world.start_agent()
    change_while_stopped(world, application)
    application.restarts_itself, application.exits_on_trouble = False, True
    application.dead_values.add(application.value)
    application.run = lambda command, run=application.run, **options: (
        run(command, **options) if command != ("ask",) or application.disturbances else Result(0, "")
    )
    monkeypatch.setattr("etcd_agent.process.commands.run", application.run)
    world.put("bad")
    for _ in range(20):
        world.run(10.0)
        assert application.state == "failed" and world.status.is_crashing, world.status


PLANTED = {
    "no time to start": (health.HealthChecks, "time_to_start_after", lambda self, reloading: 0.0),
    "the start limit is used up": (units.Unit, "_act", lambda self, state, verb: None),
    "a stopped service is tested": (observer, "are_left_alone", lambda states, was_running: False),
    "a failed unit stays down": (units, "_is_broken_by_change", lambda state, applied: False),
    "an old failure counts": (Baseline, "new_failures", lambda self, failing: failing),
    "a crash without an agent is missed": (probation, "has_crashed_in_time", lambda *arguments: False),
    "one kill is rolled back": (ServiceState, "stays_broken", True),
    "the old files are always better": (transitions, "cleared_of_blame", lambda record: record),
    "a crash at a boot is ignored": (probation, "after_first_start", lambda record, *others: record),
}


@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_is_found(bug, monkeypatch):
    monkeypatch.setattr(*PLANTED[bug])
    with pytest.raises(AssertionError):
        for seed in range(40):
            simulate(seed, monkeypatch)


def test_a_timeout_is_read_as_systemd_prints_it():
    random = Random(1)
    for _ in range(200):
        minutes, seconds, milliseconds = random.randrange(29), random.randrange(60), random.randrange(1, 1000)
        rest = random.choice([f"{seconds}s {milliseconds}ms", f"{seconds}.{milliseconds:03}s"])
        text = f"{minutes}min {rest}" if minutes else rest
        assert unit_state.timeout_s(text) == pytest.approx(60 * minutes + seconds + milliseconds / 1000)
    assert [unit_state.timeout_s(text) for text in ("", "infinity", "0", "2h")] == [90, 1800, 1800, 1800]
