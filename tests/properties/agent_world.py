"""One host with an agent, its services and a store, in virtual time, with random faults.

The host has three resources. The store is unavailable, slow, compacted, restored from an old copy, or
replaced by another one. At any step of an apply the services may stop, start slowly, restart or ignore a
reload. Commands hang, reject files and fail. An operator rolls back, and edits a file. The agent is
killed and restarted. In half of the worlds the stage is kept, and the check edits and litters it.
Nothing waits in real time: a pass ends when its commands would have ended. Equal seeds give equal runs.
"""

from __future__ import annotations

import heapq
import itertools
import math
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Any, cast

from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.service import service_watch
from etcd_agent.apply.service.service_watch import ServiceWatch
from etcd_agent.daemon import passes
from etcd_agent.daemon.control import Order
from etcd_agent.daemon.scheduler import Scheduler
from etcd_agent.daemon.status import AgentStatus
from etcd_agent.disk.files import FileSystem, Signature
from etcd_agent.errors import GuardError, ReloadError
from etcd_agent.hooks.builtin import BuiltinPlugin
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.hooks.specs import hookimpl
from etcd_agent.model.results import Applied, Entry, FileState, PassOutcome, Problem, Snapshot, Staged, State
from etcd_agent.model.service import Activity, ServiceState
from etcd_agent.model.settings import (
    AgentConfig,
    Backend,
    Health,
    PluginsConfig,
    Reload,
    Resource,
    Retry,
    Rollout,
    Safety,
    Template,
    Wait,
)
from etcd_agent.render.renderer import Renderer
from etcd_agent.store.follower import Follower, Store
from etcd_agent.store.keyspace import in_subtree
from etcd_agent.store.watch_groups import Group, GroupChanged, GroupFailed, GroupListed, WatchGroups
from etcd_client import Event, EventKind, KeyValue, WatchBatch

KEYS = ("/p/base/v", "/p/top/v", "/p/other/a", "/p/other/b")
MARKS = ("BAD", "FAIL", "SICK", "CRASH")
INTERVAL_S = 300.0
RETRY = Retry(backoff_s=0.5, max_backoff_s=20.0)
MIN_INTERVAL_S = 30.0
NOTICED_S = 3.0
EACH = "/out/each-"
EDITED = "edited"
TEMPLATES = {
    "base": '{{ getv("/base/v", "none") }}',
    "top": '{{ getv("/top/v", "none") }} {{ getv("/base/v", "none") }}',
    "other": '{% for pair in gets("/other/*") %}{{ pair.value }} {% endfor %}end',
    "each": '{{ item.value }}{% if item.name == "b" %} {{ exists("/other/a") }}{% endif %}',
}


class Killed(BaseException):
    """The process was killed; no code may handle this exception."""


class MemoryFiles(FileSystem):
    """A disk in memory. ``fuse``: the number of steps until the process is killed."""

    def __init__(self, on_step: Callable[[], None] = lambda: None) -> None:
        self.files: dict[str, FileState] = {}
        self.edited_at: dict[str, float] = {}  # of the person's resource files
        self.fuse = -1
        self.on_step = on_step
        self._signed: dict[int, FileState | None] = {}  # so that no identity is used again

    def step(self, what: str, path: str) -> None:
        self.on_step()
        if self.fuse == 0:
            self.fuse = -1
            raise Killed
        self.fuse -= self.fuse > 0

    def read(self, path: str, **options: bool) -> FileState | None:
        return self.files.get(path)

    def signatures(self, files: Iterable[str]) -> dict[str, Signature | None]:
        """Each change makes a new FileState, so its identity stands for the ctime."""
        states = {path: self.files.get(path) for path in files}
        self._signed.update((id(state), state) for state in states.values())
        return {path: state and (id(state),) for path, state in states.items()}

    def modified_at(self, files: Iterable[str]) -> float:
        return max((self.edited_at.get(path, 0.0) for path in files), default=0.0)

    def is_private_directory(self, path: str) -> bool:
        return True

    def is_private_file(self, path: str) -> bool:
        return path in self.files and self.files[path].mode == 0o600

    def names(self, path: str) -> list[str]:
        below = [name[len(path) + 1 :] for name in self.files if name.startswith(f"{path}/")]
        return sorted({name.split("/")[0] for name in below})

    def attributes(self, path: str) -> dict[str, bytes]:
        return {}

    def prepare(self, files: Mapping[str, FileState]) -> None:
        for path, state in files.items():
            self.step("prepare", path)
            self.files[f"{path}.new"] = state

    def sync_above(self, files: Iterable[str]) -> None:
        self.step("sync directory", "")

    def commit(self, path: str, state: FileState, *, in_place: bool = False) -> str:
        self.step("rename", path)
        self.files[path] = self.files.pop(f"{path}.new")
        return path

    def remove(self, path: str) -> None:
        self.step("unlink", path)
        self.files.pop(path, None)

    def discard(self, path: str) -> None:
        self.files.pop(f"{path}.new", None)

    def write_unsynced(self, path: str, content: bytes) -> None:
        self.step("create", path)
        self.files[path] = FileState(content, 0o600, 0, 0)

    def make_directory(self, path: str, *, durable: bool = True) -> None:
        self.step("mkdir", path)

    def remove_directory(self, path: str) -> None:
        for name in [name for name in self.files if f"{name}/".startswith(f"{path}/")]:
            self.step("unlink", name)
            del self.files[name]

    def rename_directory(self, path: str, new_path: str) -> None:
        self.step("rename", path)
        for name in [name for name in self.files if name.startswith(f"{path}/")]:
            self.files[new_path + name.removeprefix(path)] = self.files.pop(name)


@dataclass
class Cluster:
    """A store that keeps every revision until it is compacted."""

    cluster_id: int
    revision: int = 1
    keys: dict[str, Entry] = field(default_factory=dict)
    log: list[tuple[int, str, Entry | None]] = field(default_factory=list)

    def put(self, key: str, value: str | None) -> None:
        self.revision += 1
        entry = None if value is None else Entry(value.encode(), self.revision)
        if entry is None:
            self.keys.pop(key, None)
        else:
            self.keys[key] = entry
        self.log.append((self.revision, key, entry))

    def snapshot(self) -> Snapshot:
        return Snapshot(self.cluster_id, self.revision, dict(self.keys))


@dataclass(eq=False)
class Watcher:
    """Replaces the follower: returns a list, then batches, each some time after its changes were written."""

    world: World
    group: Group
    agent: int
    cluster_id: int = 0
    seen: int = 0
    listed: bool = False
    away: bool = False
    denied: bool = False
    rejected: bool = False

    def relist(self) -> None:
        self.world.later(self.world.delay(), self.list)

    def list(self) -> None:
        if self.agent != self.world.agent_number:
            return
        world = self.world
        if world.is_away:
            if not self.away:
                self.away = True
                world.agent.take(GroupFailed(self.group))
            world.later(world.random.uniform(0.5, 5.0), self.list)
            return
        self.away, self.listed = False, True
        self.cluster_id, self.seen = world.store.cluster_id, world.store.revision
        world.agent.take(GroupListed(self.group, world.store.snapshot()))

    def poll(self) -> None:
        """Return the changes since the last revision, as a resumed watch does."""
        world, store = self.world, self.world.store
        if self.agent != world.agent_number or not self.listed or world.is_away:
            return
        if world.gap or store.cluster_id != self.cluster_id:
            world.gap = False  # compacted, or another cluster: only a new list helps
            self.relist()
            return
        if store.revision < self.seen:
            self.away = True  # an old copy: the watch waits until the store has reached its revision
            return
        self.away = False
        new = [each for each in store.log if each[0] > self.seen]
        self.seen = store.revision
        if new:
            events = tuple(_event(*each) for each in new if in_subtree(each[1], self.group.above))
            world.agent.take(GroupChanged(self.group, WatchBatch(new[-1][0], events, store.cluster_id)))

    def trouble(self, now: float) -> str | None:
        return "away" if self.away else None

    def stop(self) -> None:
        self.listed = False


def _event(revision: int, key: str, entry: Entry | None) -> Event:
    kind = EventKind.DELETE if entry is None else EventKind.PUT
    return Event(kind, KeyValue(key.encode(), entry.value if entry else b"", revision, revision, 1))


class SimulatedGroups(WatchGroups):
    world: World

    def _start(self, group: Group, config: AgentConfig, store: Store) -> None:
        watcher = Watcher(self.world, group, self.world.agent_number)
        group.follower = cast(Follower, watcher)
        self.world.watchers.append(watcher)
        watcher.relist()


class Host:
    """The host's services and their commands: the check rejects ``BAD``, the reload fails for ``FAIL``, and
    the health test for ``SICK``. A command that hangs takes its full time limit.

    ``CRASH`` ends a service, which starts again after some seconds.
    While the services do not run, their health test fails for ``base`` and ``top``, and the reload of
    ``base`` fails; the rest succeeds without effect, as with a unit. A start reads the files some time before
    the services run. ``fuses``: the numbers of steps until the next events.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.rollbacks = 0
        self.running: dict[str, str] = {}
        self.reloaded_at: dict[str, list[float]] = {}
        self.activity = Activity.RUNNING
        self.down_since = 0.0
        self.pid = 1
        self.reloads: Counter[str] = Counter()
        self.reloads_at_start: Counter[str] = Counter()
        self.attempts: Counter[tuple[str, str]] = Counter()  # reloads with new files, by resource and text
        self.crashes: Counter[str] = Counter()
        self.crashed: set[str] = set()
        self.refuses_all = False
        self.reloads_to_ignore = 0
        self.fuses: list[int] = []

    @property
    def is_up(self) -> bool:
        return self.activity is Activity.RUNNING

    def step(self) -> None:
        due = self.fuses.count(0)
        self.fuses = [each - 1 for each in self.fuses if each]
        for _ in range(due):
            self.random_event()

    def random_event(self) -> None:
        match self.world.random.randrange(5):
            case 0:
                self.stop()
            case 1:
                self.stop()
                self.start()
            case 2 if self.activity is not Activity.STARTING:
                self.stop()
                self.begin_start()
            case 3 if self.is_up:
                self.reloads_to_ignore += 1
            case _:
                self.start()

    def stop(self) -> None:
        self.down_since = self.world.now if self.is_up else self.down_since
        self.activity = Activity.STOPPED

    def begin_start(self) -> None:
        self.activity = Activity.STARTING
        self.pid = pid = self.pid + 1
        self.reloads_at_start = self.reloads.copy()
        self.running = {each.name: self.world.text(each) for each in self.world.config.resources}
        seconds = self.world.random.choice([0.01, 1.0, 20.0])
        self.world.later(seconds, lambda: self.start() if self.pid == pid and not self.is_up else None)

    def start(self) -> None:
        if self.activity is Activity.STOPPED:
            self.begin_start()
        self.activity = Activity.RUNNING

    def restart(self, resource: Resource) -> None:
        self.crashed.discard(resource.name)
        self.running[resource.name] = self.world.text(resource)
        self.reloads[resource.name] += 1

    @hookimpl
    def agent_observe(self, resource: Resource) -> ServiceState:
        self.step()
        name = resource.name
        activity = Activity.FAILED if name in self.crashed else self.activity
        workers = frozenset({f"{self.pid}.{self.reloads[name]}"})
        return ServiceState(name, activity, self.pid, self.crashes[name], workers)

    @hookimpl
    def agent_validate(self, resource: Resource, staged: Staged, snapshot: Snapshot) -> Problem | None:
        self.world.spend(self.world.random.uniform(0.0, 0.2))
        texts = [self.world.files.files[file.path].content for file in staged.files]
        if resource.name == "other" and snapshot.entries:
            self.world.inspect_stage(staged, snapshot)
        return Problem("bad") if self.refuses_all or any(b"BAD" in text for text in texts) else None

    @hookimpl
    def agent_reload(self, resource: Resource, applied: Applied) -> str:
        self.step()
        text = self.world.text(resource)
        self.attempts[resource.name, text] += not applied.rollback
        self.rollbacks += applied.rollback
        if resource.name in self.crashed or (not self.is_up and resource.name == "base"):
            raise ReloadError("it does not run")
        if not self.is_up:
            return "it does not run"
        if self.world.hanging:
            self.world.spend(resource.reload.timeout_s)
            raise ReloadError("ran too long and was killed")
        self.world.spend(self.world.random.uniform(0.0, 1.0))
        if self.reloads_to_ignore:
            self.reloads_to_ignore -= 1
            return "reloaded"
        if "FAIL" in text:
            raise ReloadError("exit status 1")
        if "CRASH" in text:
            self.crashed.add(resource.name)
            self.crashes[resource.name] += 1
            self.world.later(3.0, lambda: self.restart(resource))
        self.reloads[resource.name] += 1
        self.world.note_reload(resource, text, applied)
        return "reloaded"

    @hookimpl
    def agent_health(self, resource: Resource) -> Problem | None:
        self.step()
        if not self.is_up and resource.name == "other":
            return None
        is_well = self.is_up and not re.search("SICK|CRASH", self.running.get(resource.name, ""))
        return None if is_well and resource.name not in self.crashed else Problem("sick")


class Agent:
    """One process of the agent: does the work of ``daemon.agent.Agent`` without threads."""

    def __init__(self, world: World) -> None:
        self.world = world
        config = world.config
        plugins = PluginSet(config.plugins, world.plugins())
        executor = ApplyContext(
            config.state_dir,
            plugins,
            retry=RETRY,
            files=world.files,
            clock=lambda: world.now,
            sleep=world.spend,
            keep_stage=world.keeps_stage,
            resources=config.resources,
            on_swap=lambda name: self.scheduler.swapping(name),
        )
        self.executor, host = executor, world.host
        executor.service_watch = ServiceWatch(executor._observer, lambda pid: host.is_up and pid == host.pid)
        self.applier = ResourceApplier(config, plugins, executor)
        self.applier._planner._renderers = lambda sources: world.renderer
        self.scheduler = Scheduler(
            RETRY, INTERVAL_S, "retry", random=world.random.random, clock=lambda: world.now
        )
        self.sources = SimulatedGroups(put=self.take)
        self.sources.world = world
        self.passes = 0
        self.started_at = world.now
        self.orders: dict[str, Order] = {}

    def start(self) -> None:
        self.scheduler.set_resources(self.world.config.resources, self.world.now)
        for resource in self.world.config.resources:
            current = self.applier.manifest(resource).current
            self.sources.expect({current.cluster_id: current.revision})
        self.sources.follow(self.world.config, cast(Store, None))
        self.watch_services()

    def watch_services(self) -> None:
        if self.world.agent is self:
            for resource in self.applier.changed_services():
                self.scheduler.service_changed(resource, self.world.now)
            self.world.later(service_watch.INTERVAL_S, self.watch_services)

    def take(self, seen: GroupListed | GroupChanged | GroupFailed) -> None:
        for resource in self.sources.take(seen):
            self.scheduler.changed(resource, self.world.now)

    def turn(self) -> None:
        self.sources.relist_if_due(self.world.now, INTERVAL_S)
        for resource in self.scheduler.due(self.world.now):
            self._pass(resource)
        if self.sources.check_troubles(self.world.now):
            self.scheduler.set_unseen(self.sources.unseen, self.world.now)

    def status(self) -> AgentStatus:
        resources = tuple(self.scheduler.statuses.values())
        return AgentStatus(1, "", 0.0, 0.0, (), 0, self.sources.trouble, False, True, 7, {}, resources)

    def _pass(self, resource: Resource) -> None:
        self.passes += 1
        assert self.passes < 200 + 20 * (self.world.now - self.started_at), "passes without an end"
        world = self.world
        defer = self.scheduler.started(resource, world.now)
        snapshot = self.sources.reader(resource, cast(Store, None))()
        if resource.name in self.scheduler.settling:
            snapshot = None
        world.spent_s = 0.0
        order = self.orders.pop(resource.name, None)
        if order is not None:
            # If the agent cannot use the store, it holds the keys that it had before.
            stored = expected(resource.name, texts(world.true_store.keys))
            world.held.setdefault(resource.name, set()).update((world.wanted(resource), stored))
            world.applied_revision.pop(resource.name, None)
        ended: list[passes.Finished] = []
        rollbacks = world.host.rollbacks
        try:
            passes.run(
                world.config,
                self.applier,
                resource,
                lambda: snapshot,
                defer=defer,
                order=order,
                report=ended.append,
            )
        except Killed:
            if order is not None:  # The next process completes the rollback.
                world.interrupted_rollbacks.add(resource.name)
            raise
        (done,) = ended
        assert "unexpected" not in str(done.result) and "a bug" not in str(done.result), done.result
        if (
            done.went_back
            or world.host.rollbacks != rollbacks
            or resource.name in world.interrupted_rollbacks
        ):
            world.interrupted_rollbacks.discard(resource.name)
            world.note_stopped(resource, snapshot)
        world.check(resource, done)
        number, edits = world.agent_number, world.edits

        def finish() -> None:
            if world.agent_number == number:
                if resource.name == "other" and done.complete:
                    world.edits_before_pass = edits
                self.scheduler.finished(
                    resource, done.result, world.now, pending=done.pending, complete=done.complete
                )
                if done.went_back:
                    self.scheduler.changed(resource, world.now)
                if isinstance(done.result, GuardError):
                    self.sources.relist(resource)

        world.later(world.spent_s + 0.001, finish)


class World:
    """All parts of the simulation, and the time of the next event. ``spent_s``: the duration of
    the current pass. ``held``: by resource, the texts that an operator has rolled back from."""

    def __init__(self, seed: int, renderer: Renderer) -> None:
        self.random = Random(seed)
        self.renderer = renderer
        self.now = 0.0
        self.spent_s = 0.0
        self.numbers = itertools.count()
        self.happenings: list[tuple[float, int, Callable[[], None]]] = []
        self.values = itertools.count(1)
        self.store = self.true_store = Cluster(7, revision=100)
        self.is_away = False
        self.is_slow = False
        self.gap = False
        self.hanging = False
        self.keeps_stage = seed % 2 == 1
        self.wrong_stages: list[dict[str, str]] = []
        self.violations: list[str] = []
        self.edits = self.edits_before_pass = 0
        self.host = Host(self)
        self.files = MemoryFiles(self.host.step)
        self.config = self.first_configuration()
        self.accepted = {7}
        self.applied_revision: dict[str, int] = {}
        self.held: dict[str, set[str | None]] = {}
        self.stopped: defaultdict[str, set[tuple[str, str | None]]] = defaultdict(set)
        self.interrupted_rollbacks: set[str] = set()
        self.watchers: list[Watcher] = []
        self.agent_number = 0
        self.agent = Agent(self)
        for key in KEYS:
            self.store.put(key, self.value())
        self.agent.start()

    def plugins(self) -> list[tuple[str, Any]]:
        return [("builtin", BuiltinPlugin()), ("host", self.host)]

    def first_configuration(self) -> AgentConfig:
        return configuration()

    def later(self, seconds: float, what: Callable[[], None]) -> None:
        heapq.heappush(self.happenings, (self.now + seconds, next(self.numbers), what))

    def spend(self, seconds: float) -> None:
        self.spent_s += seconds

    def delay(self) -> float:
        return self.random.uniform(5.0, 30.0) if self.is_slow else self.random.uniform(0.001, 0.05)

    def value(self, mark: str = "") -> str:
        return f"{next(self.values):05d}{mark}"

    def text(self, resource: Resource) -> str:
        state = self.files.read(resource.templates[0].dest)
        return state.content.decode() if state else ""

    def each_files(self) -> dict[str, str]:
        files = self.files.files
        names = (f"{EACH}a", f"{EACH}b")
        return {path: files[path].content.decode() for path in names if path in files}

    def wanted(self, resource: Resource) -> str | None:
        """The text for the keys that have reached the agent; None before the first have."""
        snapshot = self.agent.sources.reader(resource, cast(Store, None))()
        return expected(resource.name, texts(snapshot.entries)) if snapshot else None

    # Events

    def run(self, seconds: float) -> None:
        """Advance the time from event to event."""
        end = self.now + seconds
        while True:
            turn_at = max(self.now, self.agent.scheduler.next_at())
            next_at = min(turn_at, self.happenings[0][0] if self.happenings else math.inf)
            if next_at > end:
                self.now = end
                return
            self.now = next_at
            try:
                while self.happenings and self.happenings[0][0] <= self.now:
                    heapq.heappop(self.happenings)[2]()
                self.agent.turn()
            except Killed:
                self.restart()
            assert not self.violations, self.violations[0]
            self.check_applied()

    def restart(self) -> None:
        self.agent_number += 1
        self.watchers.clear()
        self.agent = Agent(self)
        self.agent.start()

    def write(self, key: str, value: str | None) -> None:
        self.store.put(key, value)
        self.notice()

    def notice(self) -> None:
        for watcher in list(self.watchers):
            self.later(self.delay(), watcher.poll)

    def mishap(self) -> None:
        """A random fault or change."""
        random = self.random
        match random.randrange(20):
            case 0 | 1 | 2 | 3:
                self.write(random.choice(KEYS), self.value())
            case 4:
                self.write(random.choice(KEYS), self.value(random.choice(MARKS)))
            case 5:
                self.write(random.choice(KEYS[2:]), None)
            case 6:
                self.is_away = not self.is_away
                for watcher in list(self.watchers):
                    watcher.relist()
            case 7:
                self.is_slow = not self.is_slow
            case 8:
                self.gap = True
                self.notice()
            case 9:
                self.hanging = not self.hanging
            case 10:
                self.files.fuse = random.randrange(1, 60)
            case 11 | 12:
                self.host.random_event()
            case 13:
                self.host.fuses = [random.randrange(60) for _ in range(random.choice([1, 3, 10]))]
                self.write(random.choice(KEYS), self.value())
            case 14:
                self.host.refuses_all = not self.host.refuses_all
            case 15:
                name = random.choice(["top", "other"])
                self.agent.orders[name] = Order("rollback", name)
                self.agent.scheduler.wake(name, goes_back=True)
            case 16:
                self.restart()
            case 17:
                self.edit_by_hand()
            case 18:  # a key changes just after a start has read the files
                self.host.stop()
                self.host.begin_start()
                self.write(random.choice(KEYS[2:]), self.value())
            case _:
                self.replace_store()

    def edit_by_hand(self) -> None:
        """A file is edited or deleted, and then a key changes that it does not depend on."""
        if self.files.files.pop(f"{EACH}a", None) and self.random.random() < 0.7:
            self.files.files[f"{EACH}a"] = FileState(EDITED.encode(), 0o644, 0, 0)
        self.edits += 1
        self.write("/p/other/b", self.value())

    def inspect_stage(self, staged: Staged, snapshot: Snapshot) -> None:
        """A check finds exactly the files of its keys, whatever an earlier one has done to the stage."""
        files, keys = self.files.files, texts(snapshot.entries)
        wanted = {"/out/other": expected("other", keys), **expected_each(keys)}
        dests = {file.path: file.dest for file in staged.files}
        inside = (path for path in files if path.startswith(f"{staged.directory}/"))
        found = {dests.get(path, path): files[path].content.decode() for path in inside}
        if found != wanted:
            self.wrong_stages.append(found)
        if self.keeps_stage and self.random.random() < 0.3:
            path = self.random.choice(staged.files).path + self.random.choice(["", ".orig"])
            files[path] = FileState(b"from the check", 0o600, 0, 0)

    def stop_keeping_the_stage(self) -> None:
        self.keeps_stage = self.agent.executor._keep_stage = False

    def replace_store(self) -> None:
        """For a while, use an old copy of the store, or another cluster."""
        self.store = Cluster(7 if self.random.random() < 0.5 else 8)
        for key in KEYS:
            self.store.put(key, f"{0:05d}foreign")
        self.notice()
        if self.random.random() < 0.5:
            for watcher in list(self.watchers):
                watcher.relist()
        back_s = self.random.uniform(5.0, 40.0)

        def back() -> None:
            self.store = self.true_store
            self.notice()

        self.later(back_s, back)

    # Invariants

    def note_reload(self, resource: Resource, text: str, applied: Applied) -> None:
        times = self.host.reloaded_at.setdefault(resource.name, [])
        at = self.now + self.spent_s
        times.append(at)
        self.host.running[resource.name] = text
        # A pending reload of files that were written earlier does not wait for the required resource.
        if resource.name == "top" and text and not applied.rollback and self.host.attempts["top", text] == 1:
            base, seen = self.host.running.get("base", ""), text.split()[1]
            if self.host.reloads["base"] == self.host.reloads_at_start["base"]:
                # A service that was starting holds nothing back, since it may need the dependent's files.
                base = max(base, *(self.text(each) for each in self.config.resources if each.name == "base"))
            # Before its first deletion, a missing key is older than each of its values.
            is_deleted = any(key == "/p/base/v" and entry is None for _, key, entry in self.true_store.log)
            if base < seen and (seen != "none" or is_deleted):
                # The agent would take an AssertionError here for a plugin's failure.
                self.violations.append(f"top runs with base {seen}, base itself with {base!r}")

    def check_applied(self) -> None:
        """APPLIED is reported only while files and service agree with keys that the agent can follow.

        Only the end of a service may go unnoticed for a moment.
        """
        for resource in self.config.resources:
            if self.agent.scheduler.statuses[resource.name].state is State.APPLIED:
                down_s = 0.0 if self.host.is_up else self.now - self.host.down_since
                assert down_s <= NOTICED_S, f"{resource.name} is APPLIED, but stopped for {down_s:.0f} s"
                text = self.text(resource)
                loaded = self.host.running.get(resource.name) if self.host.is_up else text
                found = (text, loaded, self.wanted(resource))
                assert len(set(found)) == 1, f"{resource.name} is APPLIED with file, service and keys {found}"
                if resource.name == "other" and self.edits == self.edits_before_pass:
                    snapshot = self.agent.sources.reader(resource, cast(Store, None))()
                    assert snapshot and self.each_files() == expected_each(texts(snapshot.entries)), (
                        f"other is APPLIED with the files {self.each_files()}"
                    )
                assert not (self.host.is_up and "SICK" in text), f"{resource.name} is APPLIED, but unhealthy"
                assert not any(each.away for each in self.watchers), (
                    f"{resource.name} is APPLIED without a store"
                )

    def check(self, resource: Resource, done: passes.Finished) -> None:
        """After a pass, the file is rendered from one revision but for stopped writes, and is allowed."""
        text = self.text(resource)
        assert "foreign" not in text, f"{resource.name}: {text}"
        assert text == "" or text in self.renderings(resource), (
            f"{resource.name}: {text!r} was never rendered"
        )
        assert not self.wrong_stages, f"a check has found {self.wrong_stages}"
        if resource.name == "other":
            values = {each.split()[0] for each in self.each_files().values()} - {EDITED}
            assert values <= set(text.split()), f"old and new files: {self.each_files()} beside {text!r}"
        result = done.result
        if isinstance(result, PassOutcome) and result.kind == "applied" and not done.went_back:
            before = self.applied_revision.get(resource.name, 0)
            assert result.revision >= before, f"{resource.name}: {before} -> {result.revision}"
            self.applied_revision[resource.name] = result.revision

    def renderings(self, resource: Resource) -> Iterator[str]:
        """The possible texts of the resource's file: those of a revision, perhaps without stopped writes."""
        values: dict[str, list[str | None]] = {key: [None] for key in KEYS if key.startswith(resource.ranges)}
        stopped = self.stopped[resource.name]
        for _, key, entry in self.true_store.log:
            values.get(key, []).append(entry and entry.value.decode())
            choices = (each if (key, each[-1]) in stopped else each[-1:] for key, each in values.items())
            for chosen in itertools.product(*choices):
                keys = {key: value for key, value in zip(values, chosen, strict=True) if value is not None}
                yield expected(resource.name, keys)

    def note_stopped(self, resource: Resource, snapshot: Snapshot | None) -> None:
        """After a rollback: the values that the file lacks are stopped."""
        for keys in (texts(each.entries) for each in (snapshot, self.true_store.snapshot()) if each):
            shown, own = self.text(resource).split(), [key for key in KEYS if key.startswith(resource.ranges)]
            self.stopped[resource.name] |= {(key, keys.get(key)) for key in own if keys.get(key) not in shown}


def texts(entries: Mapping[str, Entry]) -> dict[str, str]:
    return {key: entry.value.decode() for key, entry in entries.items()}


def expected(name: str, keys: Mapping[str, str]) -> str:
    """The expected result of the templates."""
    base = keys.get("/p/base/v", "none")
    if name == "base":
        return base
    if name == "top":
        return f"{keys.get('/p/top/v', 'none')} {base}"
    values = [keys[key] for key in sorted(keys) if key.startswith("/p/other/")]
    return "".join(f"{value} " for value in values) + "end"


def expected_each(keys: Mapping[str, str]) -> dict[str, str]:
    """The files that ``other`` has for its keys, beside its main file."""
    files = {f"{EACH}{name}": keys[f"/p/other/{name}"] for name in "ab" if f"/p/other/{name}" in keys}
    if f"{EACH}b" in files:
        files[f"{EACH}b"] += f" {'/p/other/a' in keys}"
    return files


def configuration() -> AgentConfig:
    def resource(name: str, keys: tuple[str, ...], **more: Any) -> Resource:
        each = Template("each", EACH + "{{ item.name }}", for_each="/other/*", prune=True)
        return Resource(
            name=name,
            source=f"{name}.toml",
            prefix="/p",
            keys=keys,
            templates=(Template(name, f"/out/{name}"), *([each] if name == "other" else [])),
            health=Health(retries=1, interval_s=0.5),
            **more,
        )

    return AgentConfig(
        source="agent.toml", confdir="/none", state_dir="/state", nodes=(), prefix="/p", watch=True,
        interval_s=INTERVAL_S, start_grace_s=1.0, noop=False, log_level="info", log_format="text",
        host_id="h", labels={}, backend=Backend(retry=RETRY), on_error="retry", safety=Safety(backups=2),
        plugins=PluginsConfig("/none"), rollout=Rollout(),
        resources=(
            resource("top", ("/top", "/base"), requires=("base",)),
            resource("base", ("/base",), wait=Wait(0.2, 1.0)),
            resource("other", ("/other",), wait=Wait(1.0, 5.0),
                     reload=Reload(min_interval_s=MIN_INTERVAL_S, splay_s=3.0, timeout_s=10.0)),
        ),
    )  # fmt: skip
