"""The classes of faults that occur at random moments, one row for each.

Lost, duplicated, delayed and reordered messages, clocks and settings are drawn once for a run and apply to
all of it (`plan.py`). The classes here occur at random moments, each with its own mean interval.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import NamedTuple

from etcd_server.raft.errors import Dropped
from tests.sim.forgery import forge
from tests.sim.network import SHAPES, Network
from tests.sim.node import Host
from tests.sim.plan import Plan
from tests.sim.world import World


class Scene(NamedTuple):
    """The parts of the simulation that a fault can change."""

    world: World
    network: Network
    hosts: list[Host]
    draw: random.Random

    @property
    def plan(self) -> Plan:
        return self.world.plan

    def up(self) -> list[Host]:
        return [host for host in self.hosts if host.process is not None]

    def leaders(self) -> list[Host]:
        """The hosts whose member considers itself the leader."""
        return [host for host in self.hosts if host.process and host.process.engine.state.is_leader]

    def some_host(self) -> Host | None:
        up = self.up()
        return self.draw.choice(up) if up else None


def kill(scene: Scene) -> bool:
    host = scene.some_host()
    if host is not None:
        host.kill(scene.draw.uniform(0.05, scene.plan.longest_outage_s))
    return host is not None


def power_cut(scene: Scene) -> bool:
    """Half of the power failures interrupt the next write to the disk."""
    host = scene.some_host()
    if host is not None and scene.draw.random() < 0.5:
        host.disk.cut_power_within(60)
    elif host is not None:
        host.lose_power(scene.draw.uniform(0.05, scene.plan.longest_outage_s))
    return host is not None


def power_cut_all(scene: Scene) -> bool:
    for host in list(scene.hosts):
        if host.has_power:
            host.lose_power(scene.draw.uniform(0.05, scene.plan.longest_outage_s))
    return True


def stop(scene: Scene) -> bool:
    host = scene.some_host()
    if host is not None and host.process is not None and not host.process.is_paused:
        host.stop(scene.draw.uniform(0.05, scene.plan.longest_outage_s))
        return True
    return False


def pause(scene: Scene) -> bool:
    """In half of the cases pause the leader, because an old leader that continues is the most dangerous
    case."""
    up, leaders = scene.up(), scene.leaders()
    if not up:
        return False
    host = scene.draw.choice(leaders if leaders and scene.draw.random() < 0.5 else up)
    assert host.process is not None
    host.process.pause(scene.draw.uniform(0.1, scene.plan.longest_pause_s))
    return True


def partition(scene: Scene) -> bool:
    members = [host.member_id for host in scene.hosts]
    if len(members) < 2:
        return False
    shape = scene.draw.choice(list(SHAPES))
    leaders = scene.leaders()
    about = leaders if leaders and scene.draw.random() < 0.5 else scene.hosts
    paths = SHAPES[shape](scene.draw, members, scene.draw.choice(about).member_id)
    if not paths:
        return False
    duration_s = scene.draw.uniform(0.2, scene.plan.longest_partition_s)
    scene.world.trace("network", f"partition {shape} for {duration_s:.2f} s", sorted(paths))
    scene.world.counts[f"partition {shape}"] += 1
    scene.network.cut(paths, duration_s)
    if scene.draw.random() < 0.2:
        # Also simulate a path that fails and recovers repeatedly.
        for n in range(1, 4):
            scene.world.after(duration_s * 2 * n, scene.network.cut, paths, duration_s)
    return True


def clog(scene: Scene) -> bool:
    """Block paths, all at once or one after another, and open them in any order."""
    members = [host.member_id for host in scene.hosts]
    if len(members) < 2:
        return False
    for _ in range(scene.draw.randrange(1, 4)):
        a, b = scene.draw.sample(members, 2)
        scene.world.after(scene.draw.uniform(0, 1), scene.network.clog, (a, b), scene.draw.uniform(0.05, 5))
    return True


def slow_disk(scene: Scene) -> bool:
    host = scene.draw.choice(scene.hosts)
    host.slow_until_s = scene.world.now + scene.draw.uniform(0.5, 8)
    scene.world.trace(host.name, "has a slow disk")
    return True


def full_disk(scene: Scene) -> bool:
    host = scene.some_host()
    if host is None or host.disk.capacity_bytes is not None:
        return False
    used_bytes = sum(len(content) for content in host.disk.contents().values())
    host.disk.capacity_bytes = used_bytes + scene.draw.choice([0, 20_000, 200_000])
    scene.world.trace(host.name, "has a full disk")
    scene.world.after(scene.draw.uniform(0.5, 6), free_disk, host)
    return True


def free_disk(host: Host) -> None:
    host.disk.capacity_bytes = None


def heal(host: Host) -> None:
    """End all faults of a host, and start its member."""
    free_disk(host)
    host.disk.sync_fails_at = None
    host.slow_until_s = 0.0
    host.disk._dies_at = None
    host._get_power()
    host.start()
    if host.process is not None:
        host.process.resume()


def failed_sync(scene: Scene) -> bool:
    host = scene.some_host()
    if host is not None and host.disk.sync_fails_at is None:
        host.disk.sync_fails_at = host.disk.syncs + scene.draw.randrange(1, 6)
        scene.world.trace(host.name, "will fail to sync")
        return True
    return False


def transfer(scene: Scene) -> bool:
    """Transfer the leadership. Often the old leader receives no messages from then on, so that it does not
    learn of its successor."""
    leaders = scene.leaders()
    is_deaf = bool(leaders) and scene.draw.random() < 0.4
    host = scene.draw.choice(leaders) if is_deaf else scene.some_host()
    if host is None or host.process is None or host.process.is_paused or len(scene.hosts) < 2:
        return False
    try:
        host.process.node.transfer_leadership(scene.draw.choice(scene.hosts).member_id)
    except Dropped:
        return False
    host.process.wake()
    if is_deaf:
        members = [other.member_id for other in scene.hosts]
        duration_s = scene.plan.election_timeout_s * scene.draw.uniform(0.3, 2)
        scene.world.trace("network", f"{host.name} is deaf for {duration_s:.2f} s")
        scene.world.counts["partition deaf"] += 1
        scene.network.cut(SHAPES["deaf"](scene.draw, members, host.member_id), duration_s)
    return True


def forged_message(scene: Scene) -> bool:
    """Send a member a forged message that its supposed sender would never send."""
    host = scene.some_host()
    if host is None or host.process is None or host.process.is_paused:
        return False
    forged = forge(host.process.node, scene.draw)
    if forged is None:
        return False
    kind, message = forged
    scene.world.trace(host.name, f"is told {kind}", message)
    host.process.deliver_forged(message)
    return True


class FaultClass(NamedTuple):
    """A class of faults: its mean interval in the plan, and its action, which returns False if it
    was not possible."""

    name: str
    interval_s: Callable[[Plan], float]
    strike: Callable[[Scene], bool]


CLASSES = (
    FaultClass("kill", lambda plan: plan.kill_interval_s, kill),
    FaultClass("power cut", lambda plan: plan.power_cut_interval_s, power_cut),
    FaultClass("power cut of all", lambda plan: plan.power_cut_all_interval_s, power_cut_all),
    FaultClass("orderly stop", lambda plan: plan.stop_interval_s, stop),
    FaultClass("pause", lambda plan: plan.pause_interval_s, pause),
    FaultClass("partition", lambda plan: plan.partition_interval_s, partition),
    FaultClass("clog", lambda plan: plan.clog_interval_s, clog),
    FaultClass("slow disk", lambda plan: plan.slow_disk_interval_s, slow_disk),
    FaultClass("full disk", lambda plan: plan.full_disk_interval_s, full_disk),
    FaultClass("failed sync", lambda plan: plan.failed_sync_interval_s, failed_sync),
    FaultClass("leader transfer", lambda plan: plan.transfer_interval_s, transfer),
    FaultClass("forged message", lambda plan: plan.forgery_interval_s, forged_message),
)


class Faults:
    """Triggers all classes until `stop` is called."""

    def __init__(self, world: World, network: Network, hosts: list[Host]) -> None:
        self.world = world
        self.is_over = False
        for fault in CLASSES:
            interval_s = fault.interval_s(world.plan)
            if interval_s:
                scene = Scene(world, network, hosts, world.source(f"fault {fault.name}"))
                world.after(scene.draw.expovariate(1 / interval_s), self._strike, fault, scene, interval_s)

    def _strike(self, fault: FaultClass, scene: Scene, interval_s: float) -> None:
        if self.is_over:
            return
        if fault.strike(scene):
            self.world.counts[f"fault: {fault.name}"] += 1
        self.world.after(scene.draw.expovariate(1 / interval_s), self._strike, fault, scene, interval_s)
