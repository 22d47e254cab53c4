"""What the commands do and say beside a held write, with real members and coordinators in virtual time."""

from __future__ import annotations

import click
import pytest

from etcd_agent.model.settings import Report
from etcd_fleet.operator.doubts import find_doubts
from etcd_fleet.operator.following import ChangeFollower, Outcome
from etcd_fleet.operator.undone import held_warnings
from tests.properties.fleet_host import PATHS
from tests.properties.fleet_parts import Parts
from tests.properties.fleet_world import World
from tests.unit.agent.test_rollout_changes import use_virtual_time

MISTAKES = ["typo", "invalid", "bad", "unwanted"]


def wait_for(world: World, key: str, monkeypatch: pytest.MonkeyPatch) -> Outcome:
    """As `put --wait --timeout 15s`."""
    use_virtual_time(monkeypatch, world)
    written = world.client.get(key)
    follower = ChangeFollower(
        world.client, [PATHS], Report().prefix, {key: written.value}, written.mod_revision
    )
    return follower.wait(world.now + 15, lambda text: None)


@pytest.mark.parametrize("kind", MISTAKES)
def test_a_leased_write_arrives_beside_a_stopped_rollout(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    world = Parts(1)
    world.make_mistake("a", kind)
    world.client.put("/app/leader", leader := world.unique("leader"), world.lease)
    outcome = wait_for(world, "/app/leader", monkeypatch)
    assert outcome.result == "applied", outcome.reason
    assert set(world.values("leader")) == {leader}


def test_a_leased_write_that_a_host_refuses_has_not_arrived(monkeypatch: pytest.MonkeyPatch) -> None:
    world = Parts(1)
    world.make_mistake("a", "bad")
    world.hosts[-1].has_broken_check = True
    world.client.put("/app/leader", leader := world.unique("leader"), world.lease)
    assert wait_for(world, "/app/leader", monkeypatch).result != "applied"
    assert world.values("leader").count(leader) == len(world.hosts) - 1


@pytest.mark.parametrize("is_overtaken", [False, True])
@pytest.mark.parametrize("kind", MISTAKES)
def test_each_command_tells_a_problem_once_and_in_one_form(
    kind: str, is_overtaken: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = Parts(1, has_parts=is_overtaken)
    world.make_mistake("a", kind)
    if is_overtaken:
        world.expect(world.write(b="good"), "a good change waits behind a mistake")
        world.settle(8)
    status = click.unstyle(world.status())
    (line,) = (line for line in status.splitlines() if line.startswith("held "))
    problem = line.removeprefix("held").strip()
    assert "is held (/app/a" in problem and "last good" in problem and len(world.advice()) == 1
    assert status.count("/app/a") == status.count(problem.split(": ")[-1].partition(";")[0]) == 1, status
    outcome = wait_for(world, "/app/a", monkeypatch)
    assert problem in outcome.reason and [outcome.advice] == world.advice()
    (warning,) = held_warnings(world.client, PATHS.prefix, Report().prefix, None, ["/app/a/more"])
    assert problem in warning


def test_no_host_waits_for_its_turn_after_an_undo() -> None:
    world = Parts(1)
    world.make_mistake("a", "unwanted")
    assert [doubt.reason for doubt in find_doubts(*world.operator.look(), {})] == [
        "the rollout of app is halted"
    ]


def test_a_transaction_is_one_problem() -> None:
    world = Parts(1)
    world.write(a="good", b="typo")
    world.settle(8)
    world.expect(world.write(c="good"), "a good change waits behind a mistake")
    assert world.status().count("is held") == 1 and "b is held (/app/a, /app/b" in world.status()
