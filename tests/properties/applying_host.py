"""A host of `fleet_world` with the real gate and the real applier, which renders, checks, probes and reloads.

Only its disk and its services are simulated. Each pass runs in a greenlet, which gives way whenever the pass
would wait, so that time is virtual and equal seeds give equal runs.
"""

from __future__ import annotations

import json
import math
import threading
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

from greenlet import getcurrent, greenlet

from etcd_agent.apply import applier, dry_run
from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.service import health, impatient, survey
from etcd_agent.errors import AgentError, unexpected
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.hooks.specs import hookimpl
from etcd_agent.masking import redact
from etcd_agent.model.probe import Probe, ProbeResult, Target
from etcd_agent.model.results import Problem
from etcd_agent.model.settings import Health, ProbeSettings, Template
from etcd_agent.rollout.gate import FleetGate
from tests.properties.agent_world import MemoryFiles
from tests.properties.fleet_host import Disk, Host
from tests.properties.fleet_oracle import has

TARGETS = ("a", "b", "c")
TEMPLATES = {
    "app": """{
        "template": "NAME",
        {% for name in ("a", "b", "c", "site", "leader", "weight") %}
        "{{ name }}": {{ (getv("/app/" ~ name, "") or none) | tojson }},
        {% endfor %}
        {% set servers = gets("/app/servers/" ~ getv("/app/site") ~ "/*") %}
        "servers": {{ servers | map(attribute="key") | list | tojson }},
        "services": {{ gets("/services/*") | map(attribute="key") | list | tojson }}
    }""",
    "second": """{"template": "NAME", "a": {{ (getv("/app/a", "") or none) | tojson }}}""",
}
"""They give the files of `fleet_oracle.render`."""


def dest_of(resource):
    return f"/out/{resource}"


class FileOnDisk(Disk):
    """One resource of a host. `files` is the content of its destination; setting it to None deletes that."""

    def __init__(self, host, resource):
        self.host, self.dest, self.version = host, dest_of(resource), b""

    @property
    def files(self):
        state = self.host.disk.files.get(self.dest)
        return state and json.loads(state.content)

    @files.setter
    def files(self, _):
        self.host.disk.files.pop(self.dest, None)


class Services:
    """The plugin for a host's services. A bad value fails at once, or late in the bake time."""

    HEALTH_BEFORE_APPLY = True

    def __init__(self, host):
        self.host, self.world = host, host.world
        self.running, self.unwell_at = {}, {}

    @hookimpl
    def agent_validate(self, resource, staged, snapshot):
        files = json.loads(self.host.disk.files[staged.files[0].path].content)
        is_refused = resource.name == "second" and not self.world.accepts(self.host, files["a"])
        return Problem("invalid") if has(files, "invalid") or is_refused else None

    @hookimpl
    def agent_targets(self, resource, files, snapshot):
        values = json.loads(files[dest_of(resource.name)])
        return [Target("services", name, (values[name] or "default",)) for name in TARGETS]

    @hookimpl
    def agent_probe(self, resource, targets):
        return [
            Probe(each.name, ProbeResult.WORKS)
            if self.world.accepts(self.host, each.addresses[0])
            else Probe(each.name, ProbeResult.FAILS, each.addresses[0], "refused")
            for each in targets
        ]

    @hookimpl
    def agent_reload(self, resource, applied):
        name, world = resource.name, self.world
        files, before = self.host.disks[name].files, self.running.get(name, {})
        if applied.rollback:
            self.host.tell(world.went_back, name, files, world.failing_checks(before))
        if not has(files, "bad"):
            self.unwell_at[name] = math.inf
        elif self.unwell_at.get(name, math.inf) == math.inf:
            self.unwell_at[name] = world.now + world.random.choice(world.failure_delays) * world.policy.bake_s
        self.running[name], getcurrent().wakes_at = files, world.now  # The bake time begins no earlier.
        self.host.tell(world.loaded, name, files)
        return "reloaded"

    @hookimpl
    def agent_health(self, resource, applied):
        if self.world.now < self.unwell_at.get(resource.name, math.inf):
            return None
        checks = self.world.failing_checks(self.running[resource.name]) or ("",)
        return [Problem("unhealthy", check=name) for name in checks]


class Turns(AbstractContextManager):
    """Stands in for the gate's lock and its event, because one greenlet runs at a time."""

    def __init__(self, host):
        self.host = host

    def __exit__(self, *_):
        return None

    def acquire(self):
        return True

    release = acquire

    def set(self):
        self.host.tick_at = 0.0

    def wait_for(self, is_answered, _):
        for _ in range(self.host.world.random.choice((0, 3, 3, 3))):
            if not is_answered():
                getcurrent().parent.switch()


class SteppedGate(FleetGate):
    """The gate without its threads, whose work `Host.step` does."""

    def __init__(self, host):
        super().__init__(host.config, host.client, host.wake, host.disks.get)
        self.host, self._member = host, host.member
        self._lock = self._tick_needed = Turns(host)
        self._sleep, self._tell_coordinator = host._pause, host._tell_coordinator

    def _start_threads(self):
        return None

    def acquire(self, resource, revision):
        had_slot = self.host.holds_slot
        notice = super().acquire(resource, revision)
        if notice is None and not had_slot:
            self.host.tell(self.host.world.began)
        return notice


class InlineThread:
    """Runs a check or a probe to its end at once. None of the simulated ones takes time."""

    def __init__(self, target, args, **_):
        self.start = partial(target, *args)


INLINE_THREADS = SimpleNamespace(Thread=InlineThread, Event=threading.Event, Condition=threading.Condition)


@contextmanager
def replaced(*attributes):
    """Each of them is an owner, a name and a value."""
    originals = [(owner, name, getattr(owner, name)) for owner, name, _ in attributes]
    for owner, name, value in attributes:
        setattr(owner, name, value)
    try:
        yield
    finally:
        for owner, name, value in originals:
            setattr(owner, name, value)


class ApplyingHost(Host):
    disk = None

    def start(self):
        """Start the agent. An earlier one is killed wherever its passes wait."""
        world = self.world
        if self.disk is None:
            self.disk = MemoryFiles()
            self.plugins = PluginSet(
                self.config.plugins, [("services", Services(self))], self.config.resources
            )
            self.disks = {name: FileOnDisk(self, name) for name in self.disks}
        else:
            self._kill_passes()
        resources = tuple(world.with_features(self._with_file(each)) for each in self.config.resources)
        self.config = replace(self.config, resources=resources, state_dir="/state", safety=world.safety)
        super().start()
        plugins, gate = self.plugins, SteppedGate(self)
        context = ApplyContext(
            self.config.state_dir, plugins, safety=world.safety, files=self.disk, clock=self.wall,
            sleep=self._sleep, gate=gate, resources=resources,
        )  # fmt: skip
        self.applier = applier.ResourceApplier(self.config, plugins, context, gate=gate)
        self.running_passes, self.findings = {}, []

    def tell(self, sense, *arguments):
        """Call an oracle from within a pass. The agent would take its finding for an error of a plugin."""
        try:
            sense(self, *arguments)
        except AssertionError as finding:
            self.findings.append(finding)

    def _note_bug(self, error):
        self.findings.append(error)
        return unexpected(error)

    def _with_file(self, resource):
        return replace(
            resource,
            templates=(Template("main", dest_of(resource.name)),),
            health=Health(retries=0),
            probe=ProbeSettings(compare=False) if resource.name == "app" else None,
        )

    def _kill_passes(self):
        """Unwind the passes, and forget what they write meanwhile: a killed process cleans nothing up."""
        files, versions = dict(self.disk.files), {name: each.version for name, each in self.disks.items()}
        self.client.is_cut = True
        for resume in list(self.running_passes.values()):
            resume(greenlet.throw)
        self.disk = MemoryFiles()
        self.disk.files = files
        for name, version in versions.items():
            self.disks[name].version = version

    def _sleep(self, seconds):
        """Wait in virtual time. Waits that are shorter than a step of the world add up."""
        current = getcurrent()
        current.wakes_at = max(current.wakes_at, self.world.now - 0.5) + seconds
        while self.world.now < current.wakes_at:
            current.parent.switch()

    def _read_keys(self):
        super()._read_keys()
        for resource in self.config.resources:
            self.applier.notice(resource, partial(self.snapshots.get, resource.name))

    def _pass(self, resource, snapshot):
        name = resource.name
        resource = replace(resource, sources=(("main", TEMPLATES[name].replace("NAME", self.template)),))
        running = greenlet(partial(self._run, resource, snapshot))
        running.wakes_at = self.world.now
        resume = self.running_passes[name] = partial(self._resume, running, threading.local())
        result = resume(greenlet.switch)
        while not running.dead:
            yield
            result = resume(greenlet.switch)
        del self.running_passes[name]
        self._schedule(name, result)

    def _run(self, resource, snapshot):
        try:
            return self.applier.run(resource, snapshot)
        except AgentError as error:
            return error

    def _resume(self, running, thread_state, how):
        """Run a pass up to its next wait, in which it sees this host's disk, virtual time and no threads."""
        clock = SimpleNamespace(monotonic=lambda: self.world.now)
        paths = SimpleNamespace(path=SimpleNamespace(lexists=self.disk.files.__contains__))
        with replaced(
            *((module, "threading", INLINE_THREADS) for module in (dry_run, impatient, survey)),
            *((module, "time", clock) for module in (dry_run, health, survey)),
            (applier, "os", paths),
            (applier, "unexpected", self._note_bug),
            (redact, "_here", thread_state),
        ):
            result = how(running)
        if self.findings:
            raise self.findings[0]
        assert not any(each.errors for each in self.plugins.records), self.plugins.records
        return result
