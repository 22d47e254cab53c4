"""One application under a model of systemd, with an agent that restarts it, in virtual time.

The application needs time to start, and systemd has its start limit. A bad value, or an outage of its
database, makes it unhealthy or ends its start. The agent's own module for units calls the model's systemctl.
"""

import math
from collections import Counter
from dataclasses import replace
from functools import partial
from random import Random

from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.service.service_watch import ServiceWatch
from etcd_agent.daemon import passes
from etcd_agent.daemon.scheduler import Scheduler
from etcd_agent.errors import StoppedError
from etcd_agent.hooks.builtin import BuiltinPlugin
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.settings import Health, Reload, Resource, Retry, Template
from etcd_agent.process.commands import Result
from tests.properties.agent_world import Cluster, MemoryFiles, configuration

DEST = "/out/app"
RESTART_S = 25.0
START_LIMIT_BURST, START_LIMIT_INTERVAL_S = 3, 60.0
RESOURCE = Resource(
    "app",
    "app.toml",
    "/p",
    ("/value",),
    (Template("app", DEST, contents='{{ getv("/value") }}'),),
    reload=Reload(unit="app.service", action="restart"),
    health=Health(cmd=("ask",), interval_s=4.0, waits_for_start=True),
)


class Application:
    """The unit. `disturbances` counts the restarts of a living process, by the key's value at that time."""

    def __init__(self, world):
        self.world = world
        self.start_s = world.random.choice([0.5, 10.0, 70.0])
        self.notifies = world.random.random() < 0.5
        self.exits_on_trouble = world.random.random() < 0.5
        self.restarts_itself = world.random.random() < 0.4
        self.restarts = 0
        self.is_stopped = True
        self.stops_at = math.inf
        self.has_database = True
        self.dead_values = set()
        self.pid, self.value, self.started_at, self.exits_at = 100, None, 0.0, math.inf
        self.recent_starts = []
        self.refused_starts = 0
        self.disturbances = Counter()

    @property
    def state(self):
        while self._awaits_restart and self.world.now >= self.exits_at + RESTART_S:
            restarts = self.restarts
            self.start(at=self.exits_at + RESTART_S)
            self.restarts = restarts + 1
        if self.is_stopped or self.started_at < self.stops_at <= self.world.now:
            return "inactive"
        if self.world.now >= self.exits_at:
            return "failed"
        return "activating" if self.notifies and not self._has_started else "active"

    @property
    def answer(self):
        """What a client gets; None if its request fails."""
        return self.value if self.state == "active" and self._has_started and self._can_work else None

    @property
    def _awaits_restart(self):
        is_stopped = self.is_stopped or self.started_at < self.stops_at <= self.world.now
        return self.restarts_itself and not is_stopped and self.world.now >= self.exits_at

    @property
    def _has_started(self):
        return self.world.now >= self.started_at + self.start_s

    @property
    def _can_work(self):
        return self.has_database and self.value.startswith("good") and self.value not in self.dead_values

    def start(self, at=None):
        """Returns whether the start limit has allowed it."""
        now, self.restarts = at or self.world.now, 0
        self.recent_starts = [then for then in self.recent_starts if then > now - START_LIMIT_INTERVAL_S] + [
            now
        ]
        self.is_stopped, self.pid, self.value, self.started_at = False, self.pid + 1, self.world.text, now
        self.exits_at = now + self.start_s if self.exits_on_trouble and not self._can_work else math.inf
        if self.value.startswith("good at first"):
            self.exits_at = now + self.start_s + 12.0
        if len(self.recent_starts) > START_LIMIT_BURST:
            self.refused_starts, self.exits_at = self.refused_starts + 1, now
            return False
        return True

    def run(self, command, *, timeout_s, env=None, ends_at_stop=False):
        """Stands for `commands.run`."""
        command = command.split() if isinstance(command, str) else command
        is_alive = self.state in ("active", "activating")
        if command == ("ask",):
            return Result(0 if self.answer else 1, "")
        if "show" in command:
            state = "activating\nSubState=auto-restart" if self._awaits_restart else self.state
            return Result(
                0,
                f"NRestarts={self.restarts}\nRestartUSec={RESTART_S}s\n"
                f"ActiveState={state}\nMainPID={self.pid * is_alive}\nTimeoutStartUSec=1min 30s\n"
                f"StartLimitBurst={START_LIMIT_BURST}\n"
                f"InactiveExitTimestampMonotonic={self.started_at * 1e6:.0f}",
            )
        if "reset-failed" in command:
            self.recent_starts, self.is_stopped = [], not is_alive and not self._awaits_restart
            self.restarts = 0
        elif "try-reload-or-restart" in command and is_alive:
            self.value = self.world.text
            if self.value.startswith("good at first"):
                self.exits_at = self.world.now + 12.0
        elif {"restart", "reload-or-restart"} & set(command) or ("try-restart" in command and is_alive):
            self.disturbances[self.world.value] += is_alive
            if not self.start():
                return Result(1, "start of the service was attempted too often")
            self.world.now += min(self.start_s, timeout_s) if self.notifies else 0.0
            return Result(int(self.state != "active"), "")
        return Result(0, "")


class UnitWorld:
    """`agent_stops_at`: the agent is restarted in its first wait after this time; `reboots`: the host."""

    def __init__(self, seed, resource=RESOURCE, others=()):
        self.others = others
        self.gate = None
        self.resource = resource
        self.reboots = False
        self.random = Random(seed)
        self.now = 1000.0
        self.agent_stops_at = math.inf
        self.value = ""
        self.files, self.store = MemoryFiles(), Cluster(7)
        self.application = Application(self)
        self.config = replace(configuration(), resources=(resource, *others))
        self.start_agent()

    def start_agent(self):
        plugins = PluginSet(self.config.plugins, [("builtin", BuiltinPlugin())])
        executor = ApplyContext(
            "/state",
            plugins,
            files=self.files,
            clock=self.time,
            sleep=self._sleep,
            resources=self.config.resources,
        )
        executor.service_watch = ServiceWatch(executor._observer, self._is_alive)
        self.applier = ResourceApplier(self.config, plugins, executor, gate=self.gate)
        self.scheduler = Scheduler(Retry(), 300.0, "retry", random=self.random.random, clock=self.time)
        self.scheduler.set_resources([self.resource, *self.others], self.now)

    def time(self):
        return self.now

    monotonic = time

    @property
    def text(self):
        file = self.files.read(DEST)
        return file.content.decode() if file else ""

    @property
    def status(self):
        return self.scheduler.statuses["app"]

    def put(self, quality):
        self.value = f"{quality} {self.store.revision}"
        self.store.put("/p/value", self.value)
        self.scheduler.changed(self.resource, self.now)

    def run(self, seconds):
        end = self.now + seconds
        while self.now < end:
            for resource in self.applier.changed_services():
                self.scheduler.service_changed(resource, self.now)
            for resource in self.scheduler.due(self.now):
                defer = self.scheduler.started(resource, self.now)
                read, report = partial(self._keys_of, resource), partial(self._finish, resource)
                passes.run(self.config, self.applier, resource, read, defer=defer, order=None, report=report)
            self.now += 2.0

    def _keys_of(self, resource):
        snapshot = self.store.snapshot()
        own = {key: entry for key, entry in snapshot.entries.items() if key in resource.ranges}
        return replace(snapshot, entries=own)

    def _finish(self, resource, done):
        assert "unexpected" not in str(done.result), done.result
        is_lost = self.applier.is_service_lost(resource)
        self.scheduler.finished(
            resource, done.result, self.now, pending=done.pending, is_service_lost=is_lost
        )
        if self.now > self.agent_stops_at:
            self.agent_stops_at = math.inf
            self.start_agent()
            if self.reboots:
                self.reboots, self.application.is_stopped, self.application.recent_starts = False, True, []
                self.run(1.0)
                self.application.start()

    def _sleep(self, seconds):
        self.now += seconds
        if self.now > self.agent_stops_at:
            raise StoppedError("stopping")

    def _is_alive(self, pid):
        return pid == self.application.pid and self.application.state in ("active", "activating")
