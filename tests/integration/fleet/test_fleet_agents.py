"""Agent processes with a cluster of three members: at most two change at once, an invalid value stops at the
canary, and the slot of a killed agent expires. FLEET_HOSTS: how many. CI leaves it out.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from etcd_client import Client, Event, EventKind
from etcd_fleet.protocol.codec import load
from etcd_fleet.protocol.codes import HostState
from etcd_fleet.protocol.records import HostStatus
from etcd_fleet.protocol.reports import HostReports, hosts_of
from tests.integration.fleet_support import AgentFleet
from tests.live_cluster import LiveCluster
from tests.servers import start_server, stores_of_plugins
from tests.waiting import SCENARIO_S, wait_until

HOSTS = int(os.environ.get("FLEET_HOSTS", "5"))
STATUS, GROUP = "/_agents/status", "/_agents/rollout/web/"


@dataclass
class World:
    fleet: AgentFleet
    client: Client
    started_revision: int
    cluster: LiveCluster | None

    def put(self, value: str) -> int:
        return self.client.put("/app/value", value).revision

    def hosts(self) -> list[HostReports]:
        return hosts_of(STATUS, self.client.get_prefix(f"{STATUS}/").kvs)

    def states(self) -> dict[str, str]:
        return {host.name: host.resources.get("app", {}).get("state", "") for host in self.hosts()}

    def have(self, value: str, *besides: str) -> bool:
        """Whether each host has reported the value as applied, and has it in its file."""
        states = self.states()
        return all(
            states.get(name) == "APPLIED" and self.fleet.content(name) == f"{value} on {name}\n"
            for name in self.fleet.names
            if name not in besides
        )

    def wait(self, reached: Callable[[], Any], what: str) -> Any:
        def logs() -> list[str]:
            return [self.fleet.log(name)[-600:] for name in self.fleet.names[:5]]

        return wait_until(reached, lambda: f"{what}\n{self.states()}\n{logs()}", SCENARIO_S)

    def history(self) -> list[Event]:
        """All changes of slots and positions since the start of the agents, from the store's history."""
        last = self.client.put("/last", "").revision
        found: list[Event] = []
        for prefix in (f"{GROUP}slot/", f"{GROUP}position/app/"):
            with self.client.watch(prefix=prefix, start_revision=self.started_revision) as watch:
                end = self.client.put(f"{prefix}.end", "").revision
                for batch in watch:
                    found += [each for each in batch.events if not each.kv.key.endswith(b".end")]
                    if batch.revision >= end:
                        break
            self.client.delete(f"{prefix}.end")
        return sorted((each for each in found if each.kv.mod_revision < last), key=_revision)


def _revision(event: Event) -> int:
    return event.kv.mod_revision


@pytest.fixture(params=stores_of_plugins())
def world(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[World]:
    kind = request.param
    store = tmp_path / "store"
    store.mkdir()
    if kind == "etcd-py":
        cluster = LiveCluster(store)
        with cluster:
            cluster.start()
            yield from _world(tmp_path, [member.url for member in cluster.members], cluster)
    else:
        with start_server(kind, store) as server:
            yield from _world(tmp_path, [server.url], None)


def _world(tmp_path: Path, nodes: list[str], cluster: LiveCluster | None) -> Iterator[World]:
    folder = tmp_path / "hosts"
    folder.mkdir()
    with Client(nodes) as client:
        started = client.put("/app/value", "first").revision
        with AgentFleet(folder, HOSTS, nodes) as fleet:
            yield World(fleet, client, started, cluster)


def test_slots_and_a_canary_with_real_agents(world: World) -> None:
    fleet, changes = world.fleet, [world.started_revision]
    changes += all_get_the_first_value(world)
    changes += a_bad_value_stops_at_the_canary(world)
    changes += a_killed_agents_slot_frees_itself(world)
    changes += the_store_loses_its_leader(world)
    assert fleet.most_at_once() <= 2
    slots, hasty = slots_in(world.history(), fleet.canary, changes)
    assert slots == 2, "both slots were used, and no third one"
    assert not hasty, "no other host took a slot for a value before the canary had applied it"
    shown = fleet.run("h00", "fleet", "--json")
    assert shown.returncode == 0, shown.stderr
    assert sum(host["well"] for host in json.loads(shown.stdout)["hosts"]) == len(fleet.names)


def all_get_the_first_value(world: World) -> list[int]:
    """The canary applies it before the others."""
    world.fleet.start(*world.fleet.names)
    world.wait(lambda: world.have("first"), "all hosts have the first value")
    assert world.fleet.events[0] == ("start", world.fleet.canary)
    return []


def a_bad_value_stops_at_the_canary(world: World) -> list[int]:
    fleet, others = world.fleet, world.fleet.names[1:]
    before = len(fleet.events)
    bad = world.put("BAD")
    halt = world.wait(lambda: world.client.get(f"{GROUP}halt"), "the group is halted")
    assert json.loads(halt.value)["host"] == fleet.canary
    revision = json.loads(halt.value)["revision"]
    assert revision >= bad
    expected = dict.fromkeys(others, "APPLIED") | {fleet.canary: "ROLLED_BACK"}
    world.wait(lambda: world.states() == expected, "the canary has gone back, the others keep their files")
    assert {name for _, name in fleet.events[before:]} == {fleet.canary}
    assert all(fleet.content(name) == f"first on {name}\n" for name in fleet.names), (
        "the old files are unchanged"
    )
    shown = fleet.run("h00", "rollout", "status")
    assert shown.returncode == 6, shown.stderr
    assert f"HALTED: halted: app of revision {revision} was rolled back on h00" in shown.stdout
    shown = fleet.run("h00", "fleet")
    assert shown.returncode == 6, shown.stderr
    counted = f"{len(fleet.names)} hosts, {len(fleet.names)} alive; {len(fleet.names)} resources"
    assert f"{counted}: {len(others)} APPLIED, 1 ROLLED_BACK" in shown.stdout
    return [bad]


def a_killed_agents_slot_frees_itself(world: World) -> list[int]:
    """All other hosts get a new valid value, and the killed one gets it after its restart."""
    fleet = world.fleet
    victim = fleet.names[-1]
    (fleet.hold / victim).touch()
    before = len(fleet.events)
    good = world.put("good")
    world.wait(lambda: ("start", victim) in fleet.events[before:], "the victim is in its reload")
    slots = world.client.get_prefix(f"{GROUP}slot/").kvs
    (held,) = (kv for kv in slots if json.loads(kv.value)["host"] == victim)
    fleet.kill(victim)
    (fleet.hold / victim).unlink()

    def is_free() -> bool:
        """Whether the key is deleted, or belongs to another host."""
        found = world.client.get(held.key)
        return found is None or found.create_revision != held.create_revision

    world.wait(is_free, "the slot of the killed agent is free")
    world.wait(lambda: world.have("good", victim), "all the others have the good value")
    fleet.start(victim)
    world.wait(lambda: world.have("good"), "the killed one has taken up where it was")
    return [good]


def the_store_loses_its_leader(world: World) -> list[int]:
    """In the middle of a rollout, if the store has more than one member."""
    fleet, before = world.fleet, len(world.fleet.events)
    holds = [fleet.hold / name for name in fleet.names[1:]]
    for hold in holds:
        hold.touch()
    better = world.put("better")
    world.wait(lambda: len(fleet.events) >= before + 4, "after the canary, two hosts are in their reloads")
    if world.cluster is not None:
        world.cluster.leader().kill()
    for hold in holds:
        hold.unlink()
    world.wait(lambda: world.have("better"), "all hosts have it after the change of the leader")
    return [better]


def slots_in(history: list[Event], canary: str, changes: list[int]) -> tuple[int, list[str]]:
    """From the store's history: the highest number of slots in use at once, and the slots that other hosts
    took before the canary had applied their revision. changes: the revisions of the values.
    """
    taken: set[bytes] = set()
    hasty: list[str] = []
    most, applied = 0, 0
    for event in history:
        key = event.kv.key.decode()
        if key.startswith(f"{GROUP}slot/"):
            taken = taken | {event.kv.key} if event.kind is EventKind.PUT else taken - {event.kv.key}
            most = max(most, len(taken))
            slot = json.loads(event.kv.value or b"{}")
            needed = max(each for each in (0, *changes) if each <= slot.get("revision", 0))
            if slot.get("host", canary) != canary and applied < needed:
                hasty.append(f"{slot} at {event.kv.mod_revision}, the canary had applied {applied}")
        elif key.startswith(f"{GROUP}position/app/{canary}~") and event.kind is EventKind.PUT:
            # Its report is written with a delay, so it may follow the slot of the next host.
            position = load(HostStatus, event.kv.value)
            if position.state == HostState.DONE:
                applied = max(applied, position.subtrees["/app"].revision)
    return most, hasty
