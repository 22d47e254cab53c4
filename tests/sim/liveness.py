"""The liveness check: a healthy majority serves, however sick the other members are.

A run begins with the usual faults, so that logs and terms differ. Then all of them heal, a majority is
chosen, and each other member gets one or two sicknesses for good (`sickness.py`). Usually the leader is
among those. A client stays at each member of the majority, and the checks use only what these clients see.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Generator
from contextlib import ExitStack
from dataclasses import replace
from itertools import count
from math import ceil
from pathlib import Path
from typing import Any

from etcd_server.api.errors import EtcdError
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import rpc_pb2
from etcd_server.raft.quorum import majority
from tests.sim.faults import Faults, heal
from tests.sim.invariants import Invariants
from tests.sim.network import Network
from tests.sim.node import Cluster, Host
from tests.sim.plan import Plan, draw_plan
from tests.sim.process import Stream
from tests.sim.sickness import SICKNESSES
from tests.sim.world import Violation, World

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
GRANT, KEEP_ALIVE = "/etcdserverpb.Lease/LeaseGrant", "/etcdserverpb.Lease/LeaseKeepAlive"
WATCH = "/etcdserverpb.Watch/Watch"

# All of these are in election timeouts.
BOUND = 20
"""The longest time for which a kind of request may fail at a member of the majority."""
PATIENCE = 3
"""A later answer counts as a failure."""
LEASE_TTL = 5
PAUSE = 0.5
MOST_TERMS = 10
"""More elections than this after the first sickness are a storm."""

Script = Generator[tuple[str, Any], Any, None]
"""Yields (path, request), and is sent the response, or None after a failure."""


def draw_liveness_plan(seed: int) -> Plan:
    """The usual plan, for a cluster that can lose a member. Pre-vote is on, as by default: without it a
    member that hears nothing deposes every leader (thesis, section 9.6)."""
    draw = random.Random(f"liveness {seed}")
    heartbeat_s, ticks = draw.choice([(0.1, 10), (0.1, 10), (0.2, 5), (0.2, 10)])
    return replace(
        draw_plan(seed),
        voters=draw.choice([3, 3, 3, 4, 5, 5]),
        safety_s=draw.uniform(2, 10),
        heartbeat_interval_s=heartbeat_s,
        election_ticks=ticks,
        pre_vote=True,
    )


class Probe:
    """A client that stays at one member. worked_s: when each kind of request last succeeded."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.world = host.world
        self.key = b"key of %d" % host.number
        self.worked_s: dict[str, float] = {}
        self.holds_lease = False
        self._timeout_s = host.world.plan.election_timeout_s
        self._ids = count(1)
        self._put_s: dict[bytes, float] = {}
        self.follow(self._put_and_read())

    def follow(self, script: Script, response: Any = None) -> None:
        """Send the next request of a script, after a pause."""
        if (step := next_step(script, response)) is not None:
            pause_s = PAUSE * self._timeout_s
            self.world.after(pause_s, self._call, *step, lambda answer: self.follow(script, answer))

    def _call(self, path: str, request: Any, then: Callable[[Any], None]) -> None:
        process, call_id, waiting = self.host.process, next(self._ids), [then]

        def told(answer: bytes | EtcdError | None) -> None:
            if waiting:
                waiting.pop()(METHODS[path].response.FromString(answer) if type(answer) is bytes else None)
                if process is not None:
                    process.cancel(call_id)

        self.world.after(PATIENCE * self._timeout_s, told, None)
        if process is None:
            return
        if path == KEEP_ALIVE:
            process.open_stream(call_id, path, Stream(told, told))
            process.say(call_id, request)
            return
        if path == PUT:
            self._put_s[request.value] = self.world.now
        process.call(call_id, path, request, told)

    def _put_and_read(self) -> Script:
        for number in count():
            put = yield PUT, rpc_pb2.PutRequest(key=self.key, value=b"%d " % number * 200)
            if put is not None:
                self.world.counts["operation succeeded"] += 1
                self.worked_s["put"] = self.world.now
            read = yield RANGE, rpc_pb2.RangeRequest(key=self.key)
            if read is not None:
                if put is not None and read.header.revision < put.header.revision:
                    raise Violation("linearizable", f"{self.host.name} reads before its client's last put")
                self.worked_s["read"] = self.world.now

    def watch(self) -> None:
        def take(message: bytes) -> None:
            for event in rpc_pb2.WatchResponse.FromString(message).events:
                if self.world.now - self._put_s[event.kv.value] <= PATIENCE * self._timeout_s:
                    self.worked_s["watch"] = self.world.now

        process, stream_id = self.host.process, next(self._ids)
        assert process is not None
        process.open_stream(stream_id, WATCH, Stream(take, lambda error: None))
        process.say(stream_id, rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=self.key)))

    def hold_lease(self) -> Script:
        lease = None
        while lease is None:
            lease = yield GRANT, rpc_pb2.LeaseGrantRequest(TTL=ceil(LEASE_TTL * self._timeout_s))
        self.holds_lease = True
        self._renew(lease.ID)

    def _renew(self, lease_id: int) -> None:
        """As etcd's client: at an interval, whether the last keepalive was answered or not."""

        def answered(response: Any) -> None:
            if response is not None and response.TTL <= 0:
                raise Violation("renewed lease ended", f"the client of {self.host.name} has lost its lease")
            if response is not None:
                self.worked_s["keepalive"] = self.world.now

        self._call(KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=lease_id), answered)
        self.world.after(PAUSE * self._timeout_s, self._renew, lease_id)

    def abandon_lease(self) -> Script:
        """A lease that nobody renews must still end, with its key."""
        key, put = b"abandoned", None
        while put is None:
            if (lease := (yield GRANT, rpc_pb2.LeaseGrantRequest(TTL=ceil(3 * self._timeout_s)))) is not None:
                put = yield PUT, rpc_pb2.PutRequest(key=key, lease=lease.ID)
        while (read := (yield RANGE, rpc_pb2.RangeRequest(key=key))) is None or read.kvs:
            pass
        self.worked_s["expiry"] = self.world.now


def next_step(script: Script, response: Any) -> tuple[str, Any] | None:
    try:
        return script.send(response)
    except StopIteration:
        return None


class LivenessRun:
    """One run: the world and its parts."""

    def __init__(self, plan: Plan, scratch: Path, stack: ExitStack) -> None:
        self.plan = plan
        self.world = World(plan)
        self.network = Network(self.world, lambda message: self.cluster.deliver(message))
        self.cluster = Cluster(self.world, self.network, Invariants(self.world), scratch)
        self.hosts = [self.cluster.add_host(member_id) for member_id in self.cluster.first_members]
        for host in self.hosts:
            stack.callback(host.close)
        self.probes = [Probe(host) for host in self.hosts]
        self._draw = self.world.source("sickness")
        self._sick: list[str] = []

    def run(self) -> None:
        """Raises Violation."""
        self.settle()
        self.stay_sick(self._choose_sick())

    def settle(self) -> None:
        """The usual faults, and their end."""
        for host in self.hosts:
            host.start()
        faults = Faults(self.world, self.network, self.hosts)
        self.world.run_until(self.plan.safety_s)
        faults.is_over = True
        self.network.heal()
        for host in self.hosts:
            heal(host)
            host.keeps_power = True
        self._wait(
            "put and read", self.probes, lambda probe: probe.worked_s.get("put", 0) > self.plan.safety_s
        )

    def _choose_sick(self) -> dict[Host, list[str]]:
        draw = self._draw
        order = draw.sample(self.hosts, len(self.hosts))
        if draw.random() < 0.75:
            order.sort(key=lambda host: host is not self.leader())
        sick = order[: len(order) - majority(len(order))]
        return {host: draw.sample(list(SICKNESSES), draw.choice([1, 1, 2])) for host in sick}

    def leader(self) -> Host | None:
        leaders = (host for host in self.hosts if host.process and host.process.engine.state.is_leader)
        return next(leaders, None)

    def stay_sick(self, sicknesses: dict[Host, list[str]]) -> None:
        """Make these members sick, and check the others."""
        world, timeout_s = self.world, self.plan.election_timeout_s
        probes = [probe for probe in self.probes if probe.host not in sicknesses]
        for probe in probes:
            probe.watch()
            probe.follow(probe.hold_lease())
        self._wait("lease", probes, lambda probe: probe.holds_lease)
        begun_s, first_term = world.now, self._term(probes)
        for host, names in sicknesses.items():
            for name in names:
                world.after(self._draw.uniform(0, 2 * timeout_s), self._sicken, host, name)
        while world.now < begun_s + 2 * BOUND * timeout_s:
            world.run_until(world.now + timeout_s / 2)
            for probe in probes:
                for kind in ("put", "read", "watch", "keepalive"):
                    if world.now - max(begun_s, probe.worked_s.get(kind, 0)) > BOUND * timeout_s:
                        raise self._violation(f"no {kind} at {probe.host.name}")
        probes[0].follow(probes[0].abandon_lease())
        self._wait("expiry", probes[:1], lambda probe: "expiry" in probe.worked_s)
        if (terms := self._term(probes) - first_term) > MOST_TERMS:
            raise Violation("storm of elections", f"{terms} terms; {', '.join(self._sick)}")

    def _sicken(self, host: Host, name: str) -> None:
        who = f"{host.name} (leader)" if host is self.leader() else host.name
        self._sick.append(f"{who}: {name}")
        self.world.trace(host.name, "is sick for good", name)
        self.world.counts[f"sick: {name}"] += 1
        SICKNESSES[name](host, self._draw)

    def _term(self, probes: list[Probe]) -> int:
        return max(probe.host.process.node.term for probe in probes if probe.host.process is not None)

    def _wait(self, what: str, probes: list[Probe], holds: Callable[[Probe], bool]) -> None:
        world = self.world
        end_s = world.now + BOUND * self.plan.election_timeout_s
        while waiting := [probe for probe in probes if not holds(probe)]:
            if world.now > end_s:
                raise self._violation(f"no {what} at {waiting[0].host.name}")
            world.run_until(world.now + 0.25)

    def _violation(self, text: str) -> Violation:
        return Violation("majority serves", f"{text} for {BOUND} election timeouts; {', '.join(self._sick)}")

    def is_void(self) -> bool:
        """Whether the run proves nothing."""
        return not self._sick
