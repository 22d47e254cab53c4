"""A rollout group in virtual time: the real membership, coordinator, rules and commands; modelled files.

Each host follows /app, which all share, /hosts/NAME, and the urgent /services. A value that begins with "bad"
fails the health test at the end of the bake time.
`python -m tests.properties.fleet_world FIRST LAST` runs seeds.
"""

from __future__ import annotations

import json
import math
import random
import sys
from collections import defaultdict
from contextlib import suppress

from etcd_agent.errors import AgentError, StoreError
from etcd_agent.fleet import control
from etcd_agent.fleet.coordinator import Coordinator
from etcd_agent.fleet.member import Membership
from etcd_agent.fleet.records import Paths, Phase
from etcd_agent.fleet.report import host_key, resource_key
from etcd_agent.model.results import (
    APPLIED,
    HELD,
    ROLLED_BACK,
    UNCHANGED,
    WRITTEN,
    Entry,
    PassOutcome,
    Snapshot,
    Standing,
)
from etcd_agent.model.settings import (
    AgentConfig,
    Backend,
    PluginsConfig,
    Report,
    Resource,
    Rollout,
    Safety,
    Wave,
)
from etcd_client import EtcdError, WatchBatch, compare, ops
from tests.properties.memory_client import MemoryClient, MemoryStore

STEP_S = 0.5
TTL_S = 9.0
PATHS = Paths(Rollout().prefix, "web")


def values(entries, prefix=""):
    return {key: entry.value for key, entry in (entries or {}).items() if key.startswith(prefix)}


def revisions(entries):
    return None if entries is None else {key: entry.mod_revision for key, entry in entries.items()}


def is_bad(entries):
    return any(value.startswith(b"bad") for value in values(entries).values())


class Host:
    """`files`, `target` and `held` are on its disk, and outlast the process."""

    def __init__(self, world, name):
        self.world, self.name, self.zone = world, name, world.random.choice("ab")
        self.resource = Resource(
            "app", "", "", ("/app", f"/hosts/{name}", "/services"), (), rollout=world.policy
        )
        self.config = AgentConfig(
            source="", confdir="", state_dir="/", nodes=(), prefix="", watch=True, interval_s=0,
            start_grace_s=0, noop=False, log_level="", log_format="", host_id=name, backend=Backend(),
            labels={"zone": self.zone}, on_error="retry", safety=Safety(), plugins=PluginsConfig(""),
            resources=(self.resource,), rollout=world.policy, report=Report(True, ttl_s=TTL_S),
        )  # fmt: skip
        self.files = self.target = self.held = None
        self.files_revision = 0
        self.start()

    def start(self):
        world = self.world
        self.client = MemoryClient(world.store)
        self.member = Membership(
            self.config, self.client, self.wake, session=world.random.getrandbits(40) + 1,
            clock=lambda: world.store.now, wall=lambda: world.store.now,
        )  # fmt: skip
        self.track = self.member.tracks["app"]
        self.is_alive, self.is_due, self.is_changing = True, True, False
        self.paused_until = self.cut_until = self.tick_at = 0.0
        self.accepts_at = None  # of a restored store
        self.disturbed_at = -math.inf
        self.coordinator = self.snapshot = self.order = self.running = None

    def wake(self, name):
        self.is_due = True

    def step(self):
        world, now = self.world, self.world.store.now
        if not self.is_alive or now < self.paused_until:
            return
        self.client.is_cut = now < self.cut_until
        if not self.client.is_cut and world.random.random() < 0.7:
            self.read_keys()
        if self.snapshot is None:
            return
        if not self.client.is_cut and world.random.random() < 0.7:
            order = world.store.keys.get(PATHS.order(self.member.id).encode())
            if order != self.order:
                self.order = order
                self.member.take_order(order)
        if self.running is None and self.is_due:
            self.is_due, self.running = False, self.one_pass(self.snapshot)
        if self.running is not None and next(self.running, "end") == "end":
            self.running = None
        with suppress(EtcdError):
            self.member.tick()
            self.report()
        self.coordinate()

    def report(self):
        key, store = host_key(Report().prefix, self.name), self.world.store
        if self.name in self.world.policy.canary and key.encode() not in store.keys:
            self.client.put(key, "{}", self.member._life.lease.lease_id)
            self.client.put(resource_key(Report().prefix, self.name, "app"), '{"state": "PENDING"}')

    def read_keys(self):
        store = self.world.store
        entries = self.world.keys_of(self.name)
        if self.accepts_at is not None:
            if store.now < self.accepts_at:
                return
            self.snapshot = self.accepts_at = None
        if self.snapshot is None or entries != self.snapshot.entries:
            self.snapshot, self.is_due = Snapshot(1, store.revision, entries), True
            self.track.is_interrupted = True

    def coordinate(self):
        store = self.world.store
        try:
            if self.coordinator is None and self.order is None and self.world.random.random() < 0.3:
                self.coordinator = Coordinator.campaign(self.client, self.config)
            if self.coordinator is not None and not self.client.is_cut:
                self.coordinator.lease.keep_alive_once()
                start, end = (each.encode() for each in PATHS.shared)
                behind = self.world.random.choice((0, 0, 0, 1, 4))
                for batch in store.log[self.coordinator.revision + 1 : len(store.log) - behind]:
                    events = tuple(each for each in batch.events if start <= each.kv.key < end)
                    self.coordinator.take(WatchBatch(batch.revision, events, 1))
                self.coordinator.step(store.now)
        except EtcdError:
            if self.coordinator is not None:
                with suppress(EtcdError):
                    self.coordinator.lease.revoke()
            self.coordinator = None

    # The flow of `ResourceApplier._in_group`.

    def one_pass(self, snapshot):
        self.observe(snapshot)
        is_over = yield from self.detour(snapshot)
        if is_over:
            return
        result = yield from self.apply(snapshot, is_gated=True)
        self.observe(snapshot)
        if result is not None:
            self.release(result)
        if getattr(result, "kind", "") == ROLLED_BACK:
            yield from self.detour(snapshot)

    def detour(self, snapshot):
        try:
            detour = self.member.detour("app")
        except (EtcdError, AgentError):
            self.is_due = True
            return False
        if detour is None:
            return False
        self.is_changing = detour.uses_slot
        result = yield from self.apply(detour.snapshot, is_gated=detour.is_gated)
        self.observe(snapshot)
        if detour.is_final or detour.uses_slot:
            self.release(result)
        if detour.is_gated and result.kind == ROLLED_BACK:
            yield from self.detour(snapshot)
        return detour.is_final or result.kind == WRITTEN

    def observe(self, snapshot):
        standing = Standing(revisions(self.files), self.files_revision, revisions(self.target))
        self.track.observe(self.resource, snapshot, standing)

    def release(self, result):
        self.is_due = self.is_due or isinstance(result, AgentError) or result.kind == WRITTEN
        self.member.release("app", result)
        self.is_changing = self.track.use is not None
        with suppress(EtcdError):
            self.member.flush()

    def apply(self, snapshot, *, is_gated):
        entries = snapshot.entries
        if self.target is None and self.files is not None and values(entries) == values(self.files):
            self.files, self.files_revision = entries, snapshot.revision
            return PassOutcome(UNCHANGED, snapshot.revision)
        if self.held == entries:
            return PassOutcome(HELD, snapshot.revision, error="unhealthy")
        if is_gated:
            try:
                self.member.ask("app")
                if self.member.claim("app", snapshot.revision) is not None:
                    return None
            except EtcdError as error:
                return StoreError(str(error))
            if not self.is_changing:
                self.is_changing = True
                self.world.began(self)
        self.target = entries
        self.world.reloaded(self, entries, is_gated)
        yield
        while is_gated and (rest_s := self.track.bake(STEP_S)) != 0:
            if rest_s is None:
                return PassOutcome(WRITTEN, snapshot.revision)
            yield
        self.target = None
        if is_bad(entries):
            self.held = entries
            return PassOutcome(ROLLED_BACK, snapshot.revision, error="unhealthy")
        self.files, self.files_revision, self.held = entries, snapshot.revision, None
        return PassOutcome(APPLIED, snapshot.revision)


class World:
    def __init__(self, seed, policy=None, hosts=0):
        self.random = choose = random.Random(seed)
        self.store = MemoryStore()
        self.client = MemoryClient(self.store)
        first = choose.choice(({}, {"canary": ("h0",)}, {"canaries": 2}))
        waves = (Wave(2, bake_s=4.0, pause=choose.random() < 0.3), Wave(50, is_percent=True))
        self.policy = policy or Rollout(
            "web", choose.choice((1, 2, 4)), bake_s=1.0, max_failures=choose.choice((0, 1)),
            waves=waves if not first or choose.random() < 0.5 else (), spread="zone", deadline_s=40.0,
            on_failure=choose.choice(("halt", "undo")), urgent=("/services",), lease_ttl_s=TTL_S, **first,
        )  # fmt: skip
        self.first_wave = 1 if self.policy.canary else 2
        self.count = 0
        self.put("/app/a", "good")
        self.hosts = [Host(self, f"h{number}") for number in range(hosts or choose.randint(3, 9))]
        self.exposed = defaultdict(set)  # the hosts that have run each bad value
        self.excused = defaultdict(int)  # further waves that people have allowed for it
        self.old_slot = None
        self.died_at = -math.inf

    def put(self, key, kind):
        self.count += 1
        self.client.put(key, f"{kind} {self.count}")

    def keys_of(self, name):
        tops = (b"/app/", f"/hosts/{name}/".encode(), b"/services/")
        found = (kv for key, kv in self.store.keys.items() if key.startswith(tops))
        return {kv.key.decode(): Entry(kv.value, kv.mod_revision) for kv in found}

    @property
    def living(self):
        return [host for host in self.hosts if host.is_alive]

    def rollout(self):
        group = control.read_group(self.client, PATHS)
        found = control.rollouts_of(group, control.unreported(self.client, group))
        return found[0] if found else None

    # --- invariants ---------------------------------------------------------------------------------------

    def began(self, host):
        # A host that has lost its slot finishes its change, as the manual says.
        now = self.store.now
        changing = [each for each in self.living if each.is_changing and each.member._slot is not None]
        changing = [each for each in changing if each.member._slot.lease.lease_id in self.store.leases]
        old = self.old_slot is not None and self.old_slot.lease_id in self.store.leases
        assert len(changing) + old <= self.policy.max_concurrent, "too many hosts at once"
        zone = [each for each in self.living if each.zone == host.zone]
        is_calm = (
            now - max(self.died_at, *(each.disturbed_at for each in self.hosts)) > 3 * TTL_S and now > 10
        )
        if self.policy.spread and is_calm and len(zone) > 1:
            assert not set(zone) <= set(changing), "a whole zone at once"

    def reloaded(self, host, entries, is_gated):
        for value in values(entries).values():
            if value.startswith(b"bad"):
                assert is_gated, "a bad value without a turn"
                self.exposed[value].add(host.name)
                allowed = self.first_wave * (1 + self.excused[value]) if self.excused[value] < 99 else 99
                assert len(self.exposed[value]) <= allowed, "a bad value beyond its wave"

    def excuse(self, waves=1):
        for value in values(self.keys_of("")).values():
            self.excused[value] += waves

    def check_urgent(self):
        wanted = values(self.keys_of(""), "/services")
        for host in self.living:
            on_disk = host.target or host.files
            if on_disk is not None and self.store.now - host.disturbed_at > 20:
                assert values(on_disk, "/services") == wanted, "urgent keys have not arrived"

    def check_end(self):
        rollout = self.rollout()
        if not is_bad(self.keys_of("")) and not (rollout.is_open and rollout.is_undone):
            assert (rollout.state, rollout.failed) == (Phase.DONE, ()), f"the status is false: {rollout}"
            for host in self.living:
                assert values(host.files) == values(self.keys_of(host.name)), "a host lacks the keys"
            assert not self.client.get_prefix(PATHS.failures).kvs, "a resolved failure is listed"
            return
        assert rollout.state in (Phase.HALTED, Phase.BLOCKED), f"the status is false: {rollout}"
        if rollout.state == Phase.HALTED:
            shared = {
                json.dumps(sorted(map(str, values(host.files, "/app").items()))) for host in self.living
            }
            assert all(host.files for host in self.living), "a host has no files"
            assert len(shared) == 1, "a host has neither the keys nor the last good state"

    # --- events -------------------------------------------------------------------------------------------

    def run(self, seconds):
        for _ in range(round(seconds / STEP_S)):
            self.store.advance(STEP_S)
            for host in self.random.sample(self.hosts, len(self.hosts)):
                host.step()

    def settle(self):
        """Until all is quiet, with an operator who promotes good changes."""
        for _ in range(30):
            self.run(10)
            rollout = self.rollout()
            if rollout and rollout.state in (Phase.PAUSED, Phase.BLOCKED) and not is_bad(self.keys_of("")):
                control.request(self.client, PATHS, "promote", rollout, "operator")
            elif (
                rollout and rollout.state != Phase.IN_PROGRESS and not self.client.get_prefix(PATHS.slots).kvs
            ):
                self.run(35)
                if self.rollout() == rollout:
                    return

    def change(self):
        self.excuse()
        if self.random.random() < 0.3:
            self.put("/app/b", "good") if self.random.random() < 0.6 else self.client.delete_prefix("/app/b")
        else:
            self.put("/app/a", "bad" if self.random.random() < 0.35 else "good")

    def change_one_host(self):
        self.excuse()
        self.put(f"/hosts/{self.random.choice(self.hosts).name}/a", "good")

    def change_urgent(self):
        key = f"/services/{self.random.randrange(3)}"
        self.client.delete_prefix(key) if key.encode() in self.store.keys else self.put(key, "good")
        self.run(8)
        self.check_urgent()

    def kill(self):
        if len(self.living) > 2:
            self.random.choice(self.living).is_alive = False
            self.died_at = self.store.now

    def restart(self):
        host = self.random.choice(self.hosts)
        host.start()
        host.disturbed_at = self.store.now

    def join(self):
        self.hosts.append(Host(self, f"h{len(self.hosts)}"))
        self.hosts[-1].disturbed_at = self.store.now

    def disturb(self):
        host, until = self.random.choice(self.living), self.store.now + self.random.choice((1, 5, 15))
        setattr(host, self.random.choice(("paused_until", "cut_until")), until)
        host.disturbed_at = max(host.disturbed_at, until)

    def lose_answer(self):
        self.random.choice(self.living).client.loses_answer = True

    def compact(self):
        self.store.compacted = self.store.revision

    def restore(self, backup, *accepted_after_s):
        """The hosts keep the lost keys until an operator accepts the store on each of them."""
        self.store.restore(backup, TTL_S)
        self.exposed.clear()
        for host, after_s in zip(self.hosts, accepted_after_s, strict=True):
            host.coordinator = None
            host.member.write_again()
            host.accepts_at = host.disturbed_at = self.store.now + after_s

    def old_agent(self):
        """An agent of 0.1.0 takes any free slot."""
        if self.old_slot is None or self.old_slot.lease_id not in self.store.leases:
            key, lease = PATHS.slot(self.random.randrange(self.policy.max_concurrent)), self.client.lease(3)
            if self.client.txn([compare.missing(key)], [ops.put(key, "{}", lease=lease.lease_id)]).succeeded:
                self.old_slot = lease

    def operate(self):
        rollout = self.rollout()
        if rollout.state == Phase.PAUSED:
            self.excuse(99)
            control.request(self.client, PATHS, "promote", rollout, "operator")
        elif self.random.random() < 0.5:
            control.request(self.client, PATHS, "undo", rollout, "operator")
        else:
            control.halt_group(self.client, PATHS, by="operator", reason="", now=self.store.now)
            self.run(3)
            self.excuse()
            control.resume_group(self.client, PATHS)


EVENTS = {
    World.change: 5, World.change_one_host: 1, World.change_urgent: 2, World.kill: 1, World.restart: 2,
    World.join: 1, World.disturb: 2, World.lose_answer: 2, World.compact: 1, World.old_agent: 2,
    World.operate: 1,
}  # fmt: skip


def simulate(seed):
    world = World(seed)
    world.settle()
    world.check_end()
    backups = []
    for event in world.random.choices(list(EVENTS), list(EVENTS.values()), k=25):
        backups.append(world.store.backup())
        event(world)
        world.run(world.random.choice((0, 0.5, 2, 6, 15)))
    if not world.hosts[0].is_alive:
        world.hosts[0].start()
    world.compact()
    world.join()
    world.settle()
    world.check_end()
    world.change_urgent()
    world.put("/app/a", "good")
    world.settle()
    world.check_end()
    world.restore(world.random.choice(backups), *(world.random.uniform(0, 30) for _ in world.hosts))
    world.run(30)
    world.settle()
    world.check_end()
    world.put("/app/a", "good")
    world.settle()
    world.check_end()


if __name__ == "__main__":
    for each in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
        try:
            simulate(each)
        except AssertionError as failure:
            print(f"seed {each}: {failure}")
