"""A host without a group, with the real applier, under random writes. `stops_oracle` judges it."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from random import Random

from etcd_agent.apply.applier import ResourceApplier, exit_status
from etcd_agent.apply.context import ApplyContext
from etcd_agent.errors import AgentError, ConfigError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.hooks.specs import hookimpl
from etcd_agent.model.results import Entry, Problem, Snapshot
from etcd_agent.model.settings import Health, Resource, Template
from etcd_fleet.protocol.changes import PartPattern
from tests.properties.agent_world import MemoryFiles, configuration
from tests.properties.stops_oracle import StopsOracle, is_kind

KEYS = ("/p/a/1", "/p/a/2", "/p/b/1", "/p/b/2")
LEADER = "/p/leader"
TEMPLATE = "{" + ", ".join(f'"{key}": {{{{ getv("{key}", "") | tojson }}}}' for key in (*KEYS, LEADER)) + "}"
FILE = "/out/app"


def values_in(content):
    return {key: value or None for key, value in json.loads(content).items()}


class LoneHost:
    """The host, its store and its service, whose check refuses "invalid" and which is unwell with "bad"."""

    def __init__(self, *, has_parts=False, trigger=None):
        self.files, self.now, self.revision, self.entries = MemoryFiles(), 0.0, 1, {}
        self.running, self.loads, self.count, self.retries = {}, [], 0, {}
        self.findings = []
        parts = (PartPattern("/p/*", "*"),) if has_parts else ()
        self.resource = Resource(
            "app", "app.toml", "", ("/p",), (Template("contents", FILE, contents=TEMPLATE),),
            health=Health(retries=0), parts=parts, trigger=trigger,
        )  # fmt: skip
        self.oracle = StopsOracle(lambda key: key.split("/")[2] if has_parts else "")
        self.restart()
        self.write(dict.fromkeys(KEYS, "good"))

    # --- the service --------------------------------------------------------------------------------------

    @hookimpl
    def agent_validate(self, resource, staged, snapshot):
        return Problem("invalid") if b"invalid" in self.files.files[staged.files[0].path].content else None

    @hookimpl
    def agent_reload(self, resource, applied):
        values = values_in(self.files.files[FILE].content)
        if self.agent_health(resource):
            self.oracle.rolled_back("host", values)
        self.running = values
        self.loads.append(values)
        try:
            self.oracle.ran("host", values, self.now)
        except AssertionError as finding:  # The agent would take it for a failed reload.
            self.findings.append(finding)
        return "reloaded"

    @hookimpl
    def agent_health(self, resource):
        is_bad = (
            is_kind(value, "bad") and value not in self.oracle.started for value in self.running.values()
        )
        return Problem("unwell") if any(is_bad) else None

    # --- the agent ----------------------------------------------------------------------------------------

    def restart(self):
        config = replace(configuration(), resources=(self.resource,))
        plugins = PluginSet(config.plugins, [("service", self)])
        context = ApplyContext(
            "/state", plugins, files=self.files, clock=lambda: self.now, sleep=lambda seconds: None
        )
        self.applier = ResourceApplier(config, plugins, context, read_retries=lambda *_: self.retries)

    def deploy(self, template):
        self.resource = replace(self.resource, templates=(Template("contents", FILE, contents=template),))
        self.restart()

    @property
    def snapshot(self):
        return Snapshot(1, self.revision, dict(self.entries))

    def run(self, *, force=False, is_judged=True):
        """Returns the exit status of `once`."""
        self.now += 60
        try:
            status = exit_status(self.applier.run(self.resource, self.snapshot, force=force))
        except AgentError as error:
            status = exit_status(error)
        assert not self.findings, self.findings[0]
        if is_judged:
            self.oracle.check_at_rest(["host"], status == 0)
        return status

    # --- people and programs ------------------------------------------------------------------------------

    def put(self, values, *, leased=False, retries=()):
        self.revision += 1
        self.retries |= dict.fromkeys(retries, self.revision)
        self.oracle.retried(retries)
        for key, value in values.items():
            self.entries.pop(key, None)
            if value is not None:
                self.entries[key] = Entry(value.encode(), self.revision, leased)
        self.oracle.wrote(values, is_urgent=leased and values.keys() == {LEADER})

    def write(self, kinds, *, leased=False, retries=()):
        """One transaction, and a pass. Returns the values."""
        self.count += 1
        values = {key: kind and f"{kind} {self.count} of {key}" for key, kind in kinds.items()}
        self.put(values, leased=leased, retries=retries)
        self.run()
        return values

    def put_all_again(self):
        for key, entry in list(self.entries.items()):
            self.put({key: entry.value.decode()}, leased=entry.leased)

    def roll_back(self):
        before = self.running
        with suppress(ConfigError):  # It is rolled back already.
            self.applier.roll_back(self.resource, None, self.snapshot)
        withdrawn = [key for key in KEYS if self.running[key] != before[key]]
        writes = [self.oracle.writes[key] for key in withdrawn]
        if any(None in write.values.values() for write in writes):  # A deletion has no revision of its own.
            for write in writes:
                write.keys.update(withdrawn)
        self.oracle.undone(dict.fromkeys(withdrawn, self.oracle.count), self.now)


def lone_values_stay_stopped(seed):
    choose = Random(seed)
    host = LoneHost(has_parts=seed % 2)
    host.write({KEYS[0]: "good"})

    def write():
        keys = choose.sample(KEYS, choose.choice((1, 1, 1, 2)))
        kinds = choose.choices(("good", "bad", "invalid", None), (10, 5, 2, 1), k=len(keys))
        host.write(
            {
                key: kind or ("good" if key in KEYS[::2] else None)
                for key, kind in zip(keys, kinds, strict=True)
            }
        )

    def fail_over():
        leader = host.write({LEADER: "leader"}, leased=True)[LEADER]
        assert host.running[LEADER] == leader, "a failover waits"

    def override():
        """A key whose value in use has a lease is a program's, and would keep a bad value."""
        key = choose.choice(KEYS[::2])
        is_setting = "leased" not in host.running[key]
        host.write({key: choose.choice(("bad", "good leased")) if is_setting else "good leased"}, leased=True)

    def retry():
        host.write({choose.choice(KEYS[::2]): "good"}, retries=KEYS)

    events = {write: 10, retry: 1, fail_over: 2, host.put_all_again: 2, host.restart: 2, host.roll_back: 1}
    events[override] = 4 * (seed % 3 == 2)
    for event in choose.choices(list(events), list(events.values()), k=20):
        event()
        host.run()
    wanted = host.write(dict.fromkeys(KEYS, "good"))
    assert host.run() == 0 and wanted.items() <= host.running.items(), "corrected keys do not arrive"
