"""A host and an operator of `fleet_world`: the real membership, coordinator and commands; modelled files."""

from __future__ import annotations

import copy
import json
import math
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

from greenlet import getcurrent, greenlet

from etcd_agent.errors import CheckError, HealthError, ProbeError, StoreError
from etcd_agent.model import settings
from etcd_agent.model.blame import Verdict
from etcd_agent.model.gate import ApplyKind, HostFiles
from etcd_agent.model.results import (
    APPLIED,
    HELD,
    PLANNED,
    ROLLED_BACK,
    UNCHANGED,
    WAITING,
    WRITTEN,
    Entry,
    PassOutcome,
    Snapshot,
)
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.coordinator.driver import Coordinator
from etcd_agent.rollout.host.membership import Membership
from etcd_agent.rollout.host.reconciler import Surroundings
from etcd_client import EtcdError, WatchBatch, ops
from etcd_fleet.operator import actions, held
from etcd_fleet.operator.actions import halt_group
from etcd_fleet.operator.doubts import find_doubts
from etcd_fleet.operator.errors import KeysNotRestored, NotApplicable
from etcd_fleet.operator.queries import read_group
from etcd_fleet.operator.restore_keys import keys_to_put_back
from etcd_fleet.operator.review import undone_rollouts
from etcd_fleet.operator.status import all_held, rollouts_of, warnings_of
from etcd_fleet.operator.stored_keys import StoredKeys
from etcd_fleet.operator.undo import plan_undo, request_undo
from etcd_fleet.protocol.entries import revisions_of
from etcd_fleet.protocol.paths import Paths, host_key, resource_key
from etcd_fleet.state.undo_scope import undoable_rollouts
from tests.properties.fleet_oracle import has, render
from tests.properties.memory_client import MemoryClient

STEP_S = 0.5
TTL_S = 9.0
PATHS = Paths(settings.Rollout().prefix, "web")
SHARED = tuple(each.encode() for each in PATHS.shared)


@dataclass
class Content:
    files: dict
    keys: dict
    revision: int
    version: HostVersion | None = None


@dataclass
class Disk:
    """`files` are those of `target` while an apply is unfinished, and otherwise those of `current`."""

    files: dict | None = None
    current: Content | None = None
    target: Content | None = None
    held: tuple = ()
    failed: HostVersion | None = None  # rolled back, whatever the urgent keys
    before_crash: tuple[Content, ...] = ()  # the ways back from files with which the service will crash
    crashes_at: float = math.inf
    is_held_by_hand: bool = False
    old_files_fail: bool = False
    version: bytes = field(default=b"", repr=False)

    def read(self):
        return self.version

    def write(self, content):
        self.version = content

    def has_failed_with(self, version):
        """As `UrgentKeys.with_earlier_failure`."""
        running = self.current and self.current.version
        is_staged = self.failed and running and not running.equals_except_urgent(self.failed)
        return bool(is_staged and version and self.failed.has_same_staged_writes(version))

    def observe(self):
        current, is_unfinished = self.current, self.target is not None
        if current is None:
            return HostFiles(is_unfinished=is_unfinished, old_files_fail=self.old_files_fail)
        is_missing, keys = self.files is None, current.keys
        return HostFiles(
            repr(current.files),
            keys,
            current.revision,
            is_unfinished,
            is_missing,
            self.is_held_by_hand,
            version=current.version if current.version and current.version.expects_urgent_keys else None,
            old_files_fail=self.old_files_fail,
        )


def newest(content):
    """With the files, it tells what a host has rolled back, as `Hold.is_of` does."""
    return max(content.keys.values(), default=0)


class Host:
    """`away_until`: the group may take it for dead, or it may not have caught up."""

    def __init__(self, world, name, template, urgent):
        self.world, self.name, self.label, self.template = world, name, name, template
        self.zone = world.random.choice("ab")
        self.disks = {each: Disk() for each in world.resources}
        self.clock_offset_s, self.joined_at = 0, world.now
        self.is_service_running, self.has_broken_reload = True, False
        self.has_broken_check = False
        self.keys = ("/app", "/services")
        self.member = None
        self.configure(urgent)

    def configure(self, urgent):
        """As SIGHUP with another resource file."""
        policy = self.world.settings_of(self)
        layers = ("", *self.world.shared_layers(self.name), f"/hosts/{self.name}")
        app = settings.Resource(
            "app",
            "",
            "",
            self.keys,
            (),
            layers=layers,
            requires=self.world.requires,
            parts=self.world.parts_in(layers),
        )
        second = settings.Resource("second", "", "", ("/app",), (), rollout=policy)
        both = (replace(app, rollout=replace(policy, urgent=urgent)), second)
        self.config = settings.AgentConfig(
            source="", confdir="", state_dir="/", nodes=(), prefix="", watch=True, interval_s=0,
            start_grace_s=0, noop=False, log_level="", log_format="", host_id=self.name,
            backend=settings.Backend(), labels={"zone": self.zone}, on_error="retry",
            safety=settings.Safety(), plugins=settings.PluginsConfig(""),
            resources=tuple(each for each in both if each.name in self.disks),
            rollout=policy, report=settings.Report(True, ttl_s=TTL_S),
        )  # fmt: skip
        if self.member is not None and self.is_alive:
            self.stop()
        self.start()

    def stop(self):
        self.member.leave()
        if self.coordinator is not None:
            with suppress(EtcdError):
                self.coordinator.lease.revoke()

    def start(self):
        world = self.world
        self.client = MemoryClient(world.store)
        self.member = Membership(
            self.config, self.client, self.wake, self.disks.get, session=world.random.getrandbits(40) + 1,
            clock=lambda: world.now, wall=self.wall,
        )  # fmt: skip
        self.is_alive, self.away_until = True, world.now
        self.paused_until = self.cut_until = self.tick_at = self.accepts_at = self.renews_at = 0.0
        self.due_at = dict.fromkeys(self.disks, 0.0)
        self.snapshots, self.passes, self.in_force = {}, {}, set()
        self.coordinator = self.assignment = None
        self.events = 0

    def wall(self):
        return 10**6 + self.world.now + self.clock_offset_s

    def wake(self, name):
        self.due_at[name] = 0.0

    def deploy(self, template):
        self.template = template
        self.due_at = dict.fromkeys(self.disks, 0.0)

    def cloned(self):
        other = copy.copy(self)
        other.disks, other.label = copy.deepcopy(self.disks), f"clone of {self.name}"
        other.start()
        return other

    def lose_store(self, accepted_after_s):
        self.coordinator, self.events = None, 0
        self.member.distrust_store(is_replaced=True)
        self.accepts_at = self.away_until = self.world.now + accepted_after_s

    @property
    def is_going_back(self):
        attempts = (each.records.attempt for each in self.member.tracked.values())
        return any(attempt and attempt.kind is ApplyKind.RESTORE for attempt in attempts)

    @property
    def holds_slot(self):
        lease = self.member.slot.lease
        return self.member.is_changing and lease is not None and lease.id in self.world.store.leases

    # --- the agent's threads ------------------------------------------------------------------------------

    def is_awake(self):
        return self.is_alive and self.world.now >= self.paused_until

    def step(self):
        world, now = self.world, self.world.now
        self.client.is_cut = now < self.cut_until
        if not self.client.is_cut:
            if self.events != len(world.store.history) and now >= self.accepts_at and self._is_prompt():
                self._read_keys()
            assignment = world.store.keys.get(PATHS.assignment(self.member.id).encode())
            if assignment is not self.assignment and self.snapshots and self._is_prompt():
                self.assignment, self.tick_at = assignment, now
                self.member.take_assignment(assignment)
        if not self.snapshots:
            return
        for resource in self.config.resources if now >= self.accepts_at else ():
            name = resource.name
            if now >= self.disks[name].crashes_at:
                self.wake(name)
            if name not in self.passes and now >= self.due_at[name] and not self._is_blocked(resource):
                self.due_at[name], self.passes[name] = math.inf, self._pass(resource, self.snapshots[name])
            if name in self.passes and next(self.passes[name], "end") == "end":
                del self.passes[name]
                self.tick_at = now
        if now >= self.tick_at:
            with suppress(EtcdError):
                self.tick_at = self.member.tick()
                self._report()
        if self.coordinator is not None or self.member.assignment is None:
            self._coordinate()

    def _is_blocked(self, resource):
        """As the scheduler decides it."""
        return any(
            not self.member.awaits_group(name)
            if name in self.passes
            else self.due_at[name] < math.inf or not (name in self.in_force or self.member.awaits_group(name))
            for name in resource.requires
        )

    def _is_prompt(self):
        return self.world.random.random() < 0.8

    def _report(self):
        prefix = settings.Report().prefix
        if (
            self.name in self.world.policy.canary
            and host_key(prefix, self.name).encode() not in self.world.store.keys
        ):
            self.client.put(host_key(prefix, self.name), "{}", self.member._lease.id)
            for name in self.disks:
                self.client.put(resource_key(prefix, self.name, name), '{"state": "PENDING"}')

    def _read_keys(self):
        store = self.world.store
        self.events = len(store.history)
        for resource in self.config.resources:
            tops = tuple(f"{top}/".encode() for top in resource.ranges)
            found = (kv for key, kv in store.keys.items() if (key + b"/").startswith(tops))
            entries = {kv.key.decode(): Entry(kv.value, kv.mod_revision, bool(kv.lease)) for kv in found}
            before = self.snapshots.get(resource.name)
            if (
                before is None
                or entries != before.entries
                or store.revision < before.revision
                or self.accepts_at
            ):
                self.snapshots[resource.name] = Snapshot(1, store.revision, entries)
                self.wake(resource.name)
        self.accepts_at = 0.0

    def _coordinate(self):
        world, store = self.world, self.world.store
        try:
            if self.coordinator is None and world.random.random() < 0.3:
                self.coordinator, self.renews_at = Coordinator.campaign(self.client, self.config), 0.0
            coordinator = self.coordinator
            if coordinator is None or self.client.is_cut:
                return
            if (
                coordinator.revision == store.revision
                and world.now < self.renews_at
                and not coordinator.noticed
            ):
                return
            coordinator.lease.keep_alive_once()
            self.renews_at = world.now + TTL_S / 2
            behind = world.random.choice((0, 0, 0, 0, 1, 4))
            for batch in store.log[coordinator.revision + 1 : len(store.log) - behind]:
                events = tuple(each for each in batch.events if SHARED[0] <= each.kv.key < SHARED[1])
                coordinator.take(WatchBatch(batch.revision, events, 1))
            coordinator.step(world.now, self.wall())
        except EtcdError:
            if self.coordinator is not None:
                with suppress(EtcdError):
                    self.coordinator.lease.revoke()
            self.coordinator = None

    # --- a pass, as `FleetGate` and the executor run it ---------------------------------------------------

    def _pass(self, resource, snapshot):
        name = resource.name
        resource = replace(resource, sources=(("main", self.template),))
        agent = Surroundings(
            self.disks[name].observe, self._run_step, partial(self._tell_coordinator, name), self._pause
        )
        running = greenlet(self.member.begin_pass(resource).run_pass)
        result = running.switch(resource, snapshot, agent, False)
        while not running.dead:
            yield
            result = running.switch()
        with suppress(EtcdError):
            self.member.end_pass(name)
        self._schedule(name, result)

    def _run_step(self, step):
        waits = self._apply(step)
        try:
            while True:
                next(waits)
                getcurrent().parent.switch()
        except StopIteration as end:
            return end.value

    def _tell_coordinator(self, name, through_store):
        if through_store:
            self.member.tracked[name].publisher.is_urgent = True
            self.member.flush()
        elif self.coordinator is not None:
            self.coordinator.noticed.add(name)

    def _pause(self, seconds):
        """The gate's longest pause lets the world take a step. The others are too short for that."""
        if seconds > 0.1 and self._is_prompt():
            getcurrent().parent.switch()

    def _schedule(self, name, result):
        """Plan the next pass after this result, as the scheduler does."""
        is_in_force = getattr(result, "kind", "") in (APPLIED, UNCHANGED)
        self.in_force = self.in_force | {name} if is_in_force else self.in_force - {name}
        if isinstance(result, StoreError) or getattr(result, "kind", "") == WRITTEN:
            self.wake(name)
        elif isinstance(result, ProbeError):
            self.due_at[name] = min(self.due_at[name], self.world.now + result.pause_s)

    is_leaking = False  # Its service fails the health checks that come after the bake time.

    def _apply(self, step):
        name, disk, snapshot = step.resource.name, self.disks[step.resource.name], step.snapshot
        is_gated = step.kind not in (ApplyKind.FIRST_FILES, ApplyKind.URGENT)
        if step.only_checks_health:
            return HealthError("unhealthy: it leaks") if self.is_leaking else PassOutcome(PLANNED, 0)
        if step.surveyed:
            dead = self.world.failing(disk.files).intersection(step.surveyed)
            return PassOutcome(PLANNED, 0).with_findings(failing_checks=tuple(sorted(dead)))
        if snapshot is None:
            return PassOutcome(WRITTEN if disk.target else UNCHANGED, 0)
        for _ in range(self.world.rendering_steps):
            self.tick_at = 0.0  # The gate's thread writes the status meanwhile.
            yield
        if step.only_renders:
            keys = {key: each.value.decode() for key, each in snapshot.entries.items()}
            return PassOutcome(
                PLANNED, 0, hash=repr(render(name, self.name, step.resource.sources[0][1], keys))
            )
        if step.is_dry_run:
            files = render(
                name, self.name, "", {key: each.value.decode() for key, each in snapshot.entries.items()}
            )
            refusal = CheckError("invalid") if has(files, "invalid") else self.world.probe(self, files)
            return refusal or PassOutcome(PLANNED, snapshot.revision)
        if self.world.now >= disk.crashes_at and disk.target is None:
            return self._roll_back_late(name, snapshot.revision)
        keys = {key: entry.value.decode() for key, entry in snapshot.entries.items()}
        files = render(name, self.name, step.resource.sources[0][1], keys)
        content = Content(files, revisions_of(snapshot.entries), snapshot.revision, step.version)
        self.member.tracked[name].reconciler.runner.note_rendered(repr(files))
        service = "" if self.is_service_running else "the service does not run"
        if disk.target is None and files == disk.files and not step.force:
            if step.is_present or step.kind is not ApplyKind.REPAIR:
                disk.current, disk.held = content, ()
            return PassOutcome(UNCHANGED, snapshot.revision).with_findings(service=service)
        is_held = disk.held == (files, newest(content)) or disk.has_failed_with(step.version)
        if (is_held or (disk.is_held_by_hand and step.is_present)) and not step.force:
            return PassOutcome(HELD, snapshot.revision, error="unhealthy")
        if is_gated and disk.old_files_fail and self.world.is_outage(disk.files):
            return PassOutcome(HELD, snapshot.revision, error="unhealthy", verdict=Verdict.SUSPECT)
        if has(files, "invalid") or self.has_broken_check:
            return CheckError("invalid")
        records, failing = self.member.tracked[name].records, self.world.failing(disk.files)
        if step.kind is ApplyKind.CHANGE:
            records.note_failing({"the site"} if self.has_broken_reload else failing)
            if isinstance(error := self.world.probe(self, files), CheckError):
                return error
            if error and not self._is_forced(name, error.targets):
                turn = (
                    None
                    if records.status.refusal.waits_for
                    else (yield from self._acquire(name, 0, claims=False))
                )
                return turn or error
        if is_gated and (refusal := (yield from self._acquire(name, snapshot.revision))):
            return refusal
        disk.target, disk.files = content, files
        self.world.loaded(self, name, files)
        yield
        if (repaired := failing - self.world.failing(files)) and not has(files, "bad"):
            records.note_repaired(repaired)
            self.tick_at = 0.0
        while is_gated and (rest_s := self.member.bake(name, STEP_S)) != 0:
            if rest_s is None or self._has_newer_urgent_keys(step):
                return PassOutcome(WRITTEN, snapshot.revision)
            yield
        disk.target = None
        disk.old_files_fail = self.has_broken_reload or (is_gated and self.world.is_outage(files))
        if disk.old_files_fail or (has(files, "bad") and not service and files["a"] not in self.world.mended):
            disk.current = disk.current and self._with_urgent_keys(step.resource, disk.current)
            disk.held = () if disk.old_files_fail else (files, newest(content))
            disk.failed = None if disk.old_files_fail else step.version
            disk.files = disk.current and disk.current.files
            self.world.went_back(self, name, disk.files, self.world.failing_checks(files))
            if disk.files:
                self.world.loaded(self, name, disk.files)
            verdict = Verdict.SUSPECT if disk.old_files_fail else None
            return PassOutcome(
                ROLLED_BACK, snapshot.revision, error="unhealthy", verdict=verdict
            ).with_findings(failing_checks=self.world.failing_checks(files))
        if not has(files, "late"):
            disk.crashes_at = math.inf
        elif disk.crashes_at == math.inf and disk.current:
            disk.before_crash, disk.crashes_at = (disk.current,), self.world.now + self.world.crash_after_s
        elif step.kind is ApplyKind.CHANGE and disk.current and disk.current.files["b"] != files["b"]:
            disk.before_crash += (disk.current,)
        disk.current, disk.held = content, ()
        return PassOutcome(APPLIED, snapshot.revision).with_findings(service=service)

    def _is_forced(self, name, targets):
        with suppress(EtcdError):
            return self.member.is_forced(name, targets)

    def _with_urgent_keys(self, resource, old):
        """The files that a rollback writes."""
        version = old.version.with_urgent_keys_of(self.member.tracked[resource.name].versions.newest)
        keys = {key: entry.value.decode() for key, entry in version.entries.items()}
        files = render(resource.name, self.name, old.files["template"], keys)
        return (
            old
            if files == old.files
            else Content(files, revisions_of(version.entries), version.revision, version)
        )

    def _has_newer_urgent_keys(self, step):
        newest = HostVersion.of(step.resource, self.snapshots[step.resource.name])
        return not step.version.with_urgent_keys_of(newest).equals(step.version)

    def _roll_back_late(self, name, revision):
        """The service has crashed after its apply had ended."""
        disk = self.disks[name]
        disk.held, disk.crashes_at = (disk.files, newest(disk.current)), math.inf
        disk.current, disk.before_crash = disk.before_crash[-1], disk.before_crash[:-1]
        disk.files = disk.current.files
        if disk.before_crash:  # The newest change was not the cause.
            disk.crashes_at = self.world.now + 20
        self.world.went_back(self, name, disk.files)
        self.world.loaded(self, name, disk.files)
        return PassOutcome(ROLLED_BACK, revision, error="crashed", is_late=True)

    def _acquire(self, name, revision, claims=True):
        tracked = self.member.tracked[name]
        tracked.is_pass_waiting = True
        try:
            self.member.ask(name)
            for _ in range(self.world.random.choice((0, 3, 3, 3))):  # the gate waits a moment for the answer
                if not (tracked.records.attempt or tracked.records.current_grant):
                    yield
            had_slot = self.holds_slot
            notice = self.member.claim(name, revision) if claims else self.member.notice_for(name)
        except EtcdError as error:
            return StoreError(str(error))
        finally:
            tracked.is_pass_waiting = False
        if claims and notice is None and not had_slot:
            self.world.began(self)
        return None if notice is None else PassOutcome(WAITING, revision, detail=notice.text)


class Operator:
    """The commands of `etcd-py-agent rollout`."""

    def __init__(self, world):
        self._world, self._client = world, world.client

    def __str__(self):
        group, stored = self.look()
        return f"{[each.reason for each in find_doubts(group, stored, {})]} {rollouts_of(group)}"

    def look(self):
        stored, group = StoredKeys(self._client, PATHS), read_group(self._client, PATHS)
        stored.read(group)
        return group, stored

    def rollout(self):
        return rollouts_of(*self.look())[0]

    def is_applied(self):
        group, stored = self.look()
        stored.ask_quiet_hosts(group)
        return group.halt is None and not any(find_doubts(group, stored, {}))

    def duplicates(self):
        warnings = warnings_of(self.look()[0], {})
        return [each.split(";")[0].split()[-1] for each in warnings if "same id" in each]

    def halt(self):
        halt_group(self._client, PATHS, by="ann", reason="", now=0)

    def resume(self):
        with suppress(NotApplicable):
            actions.end_halt(self._client, PATHS)

    def has_stopped_rollout(self):
        states = read_group(self._client, PATHS).resources.values()
        return any(state.undo or state.failures for state in states)

    def _tell(self, event):
        self._world.tell_writes()
        for oracle in self._world.stops.values():
            getattr(oracle, event)()

    def retry_held(self, number=0, *, is_forced=False):
        group = read_group(self._client, PATHS)
        for resource in dict(all_held(group)):
            self._tell("retried")
            held.release(self._client, group, resource, number, by="ann", is_forced=is_forced)

    def retry(self):
        self.retry_held()
        self._tell("retried")
        actions.resume_and_retry(self._client, PATHS, by="ann")

    def promote(self, *, to_all=False, is_now=False):
        group = read_group(self._client, PATHS)
        promoted = actions.promote(self._client, group, by="ann", to_all=to_all, is_now=is_now)
        if promoted:
            self._world.skip_canary()
        return [each.resource for each in promoted]

    def undo_in_console(self, resource):
        number = read_group(self._client, PATHS).resources[resource].progress.number
        self._world.has_undone = True
        self._client.put(PATHS.undo(resource), json.dumps({"rollout": number, "by": "ann"}))

    def _tell_undo(self, rollouts):
        """The command lists these changes."""
        world = self._world
        world.tell_writes()
        world.has_undone = True
        for rollout in rollouts:
            numbers = {
                key: max((number for at, number in world.numbers.items() if at <= change.revision), default=0)
                for change in rollout.changes
                for key in change.keys
                if key in rollout.keys
            }
            world.stops[rollout.resource].undone(numbers, world.now)

    def has_held_last_change(self):
        """The command then takes back only that change, which no host has."""
        group = read_group(self._client, PATHS)
        rollouts, stops = undoable_rollouts(group), held.latest_stops(group).values()
        latest = max((*rollouts, *stops), key=lambda each: each.revision, default=None)
        return latest in stops and not any(each.is_open for each in rollouts)

    def undo(self, *, keys, to=None, resource=None, is_forced=False):
        """Returns whether there was something to undo."""
        client, group = self._client, read_group(self._client, PATHS)
        try:
            targets = plan_undo(group, to, resource)
        except NotApplicable:
            return False
        self._tell_undo(undone_rollouts(group, targets))
        request_undo(client, group, targets, by="ann", is_forced=is_forced)
        changes = {}
        for pair in targets.items() if keys else ():
            with suppress(KeysNotRestored):  # the oracle sees what follows from it
                way = keys_to_put_back(client, group, *pair)
                changes.update({each.key: each.value for each in way.changes})
        client.txn(
            success=[
                ops.delete(key) if value is None else ops.put(key, value) for key, value in changes.items()
            ]
        )
        return True
