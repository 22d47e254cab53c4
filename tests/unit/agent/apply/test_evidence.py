"""What a host tells its group about failures and repairs, and what it does not wait for."""

import threading
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from etcd_agent import Probe, ProbeResult, Problem, Target, UpstreamCheck, hookimpl
from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.dry_run import DryRuns
from etcd_agent.apply.modes import Override
from etcd_agent.apply.one_pass import Pass
from etcd_agent.apply.planner import Planner
from etcd_agent.errors import HealthError, ProbeError
from etcd_agent.hooks.builtin import BuiltinPlugin
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.blame import Verdict
from etcd_agent.model.results import APPLIED, ROLLED_BACK, WAITING, Entry, Snapshot
from etcd_agent.model.service import Activity, ServiceState
from etcd_agent.model.settings import Health, Rollout
from etcd_fleet.protocol.changes import PartPattern
from etcd_fleet.protocol.codes import WaitNotice, WaitReason
from tests.unit.agent.support import load_config
from tests.waiting import WAIT_S, wait_until

NO_SLOT = WaitNotice(WaitReason.SLOT, "no slot")


class Host:
    """A proxy with the upstreams a and b, its plugin, and its gate."""

    HEALTH_BEFORE_APPLY = True

    def __init__(self, folder):
        self.dead, self.sick, self.silent = set(), set(), set()
        self.timeout, self.timeouts = threading.Event(), 0
        self.logins, self.pauses, self.told = [], [], []
        self.notice = self.unit = None
        self.checks_all = False
        self.entries, self.revision = {}, 1
        text = '[resource]\nprefix = "/app"\nkeys = ["/"]\n[probe]\n'
        text += "".join(f'[[template]]\nsrc = "{name}.j2"\ndest = "{folder}/{name}"\n' for name in "ab")
        config = load_config(folder, {"app": text}, {f"{n}.j2": f"{{{{ getv('/{n}') }}}}" for n in "ab"})
        self.resource = replace(
            config.resources[0],
            parts=(PartPattern("/app/*", "upstream *"),),
            rollout=Rollout(group="web"),
            health=Health(upstreams=(UpstreamCheck("a", "unused"),)),
        )
        plugins = PluginSet(config.plugins, [("builtin", BuiltinPlugin()), ("proxy", self)])
        self.context = ApplyContext(config.state_dir, plugins, gate=self, sleep=self.pauses.append)
        self.planner = Planner(config, plugins, self.context)

    def put(self, *, is_restore=False, **values):
        self.revision += 1
        self.entries |= {f"/app/{name}": Entry(text.encode(), self.revision) for name, text in values.items()}
        self.told, self.logins = [], []
        one_pass = Pass(
            self.resource,
            Snapshot(7, self.revision, dict(self.entries)),
            self.planner,
            self.context.begin(self.resource),
            override=Override.GUARDS if is_restore else Override.NONE,
            is_restore=is_restore,
        )
        return one_pass.apply(self.context.manifest(self.resource))

    @hookimpl
    def agent_targets(self, files):
        return [
            Target("proxy", f"upstream {dest[-1]}", (text.decode(),), login={"password": "secret"})
            for dest, text in files.items()
        ]

    @hookimpl
    def agent_probe(self, targets):
        self.logins += [each.addresses[0] for each in targets if each.login]
        return [
            Probe(each.name, ProbeResult.FAILS, cause="refused", is_rejected="locked" in each.addresses)
            if each.addresses[0] in self.dead
            else Probe(each.name, ProbeResult.WORKS)
            for each in targets
        ]

    @hookimpl
    def agent_health(self, applied):
        files = applied.files if self.checks_all else applied.changed or applied.files
        servers = {dest[-1]: Path(dest).read_text() for dest in files}
        if self.silent.intersection(servers.values()):
            self.timeout.wait(WAIT_S)
            self.timeouts += 1
        broken = self.dead | self.sick | self.silent
        return [Problem("502", check=f"upstream {name}") for name in servers if servers[name] in broken]

    @hookimpl
    def agent_observe(self):
        return self.unit

    def acquire(self, resource, revision=0):
        return self.notice

    await_turn = acquire

    def is_forced(self, resource, targets):
        return False

    def bake(self, resource, baked_s):
        self.told.append("bake")
        return 0

    def note_failing(self, resource, names):
        self.told.append(("failing", *names))

    def note_repaired(self, resource, names):
        self.told.append(("repaired", *names))

    def await_report(self, *names):
        wait_until(lambda: ("failing", *names) in self.told, "the report")


@pytest.fixture
def host(tmp_path, monkeypatch):
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    made = Host(tmp_path)
    made.put(a="a1", b="b1")
    yield made
    made.timeout.set()


def test_a_healthy_host_says_that_nothing_fails(host):
    host.notice = NO_SLOT
    assert host.put(a="a2").kind is WAITING
    host.await_report()
    assert not host.logins
    host.notice = None
    assert host.put().kind is APPLIED
    assert (host.told, host.logins) == ([("failing",), "bake"], ["a2"])


@pytest.mark.parametrize("drops_packets", [False, True])
def test_a_repair_waits_for_nothing_and_is_reported_before_the_bake(host, drops_packets):
    host.dead, host.silent = {"a1"}, {"a1"} if drops_packets else set()
    assert host.put(a="a2").kind is APPLIED
    assert host.told == [("failing", "upstream a"), ("repaired", "upstream a"), "bake"]
    assert not host.pauses and not host.timeouts


@pytest.mark.parametrize("is_exposed", [False, True])
def test_among_many_upstreams_the_watch_covers_each_change_that_is_under_test(host, is_exposed):
    """An exposed host may have an earlier change of upstream b."""
    checks = tuple(UpstreamCheck(f"up{number}", "unused") for number in range(21))
    host.resource = replace(host.resource, health=Health(upstreams=checks, retries=0))
    host.is_exposed = lambda resource: is_exposed
    assert host.put(a="a2").kind is APPLIED
    check_health = partial(DryRuns(host.context, host.planner).check_health, host.resource)
    host.sick = {"b1"}
    with pytest.raises(HealthError) if is_exposed else nullcontext():
        check_health()
    host.sick = {"a2"}
    with pytest.raises(HealthError):
        check_health()


def test_a_slow_failure_is_reported_after_the_pass_and_not_repeated(host):
    host.silent, host.notice = {"a1"}, NO_SLOT
    assert (host.put(a="a2").kind, host.told, host.timeouts) == (WAITING, [], 0)
    host.timeout.set()
    host.await_report("upstream a")
    host.notice = None
    host.put()
    assert ("repaired", "upstream a") in host.told and (host.timeouts, host.pauses) == (1, [])


@pytest.mark.parametrize("value", ["a2", "locked"])
def test_a_refused_change_says_that_the_old_value_fails_too(host, value):
    host.dead = {"a1", value}
    with pytest.raises(ProbeError) as caught:
        host.put(a=value)
    host.await_report("upstream a")
    assert caught.value.is_rejected == (value == "locked")


def test_a_server_that_only_accepts_connections_is_no_repair(host):
    host.dead, host.sick = {"a1"}, {"a2"}
    assert host.put(a="a2").findings.failing_checks == ("upstream a",)
    assert host.told == [("failing", "upstream a"), "bake"]


def test_a_check_that_was_not_run_is_no_repair(host):
    host.dead = {"a1"}
    host.put(a="a1", b="b2")
    assert host.told[1:] == ["bake"]


@pytest.mark.parametrize("checks_all", [False, True])
def test_a_dead_part_does_not_delay_another(host, checks_all):
    host.dead, host.checks_all = {"a1"}, checks_all
    outcome = host.put(b="b2")
    assert (outcome.kind, host.pauses, host.told[1:]) == (APPLIED, [], ["bake"])
    assert outcome.findings.failing_checks == (("upstream a",) if checks_all else ())


def test_a_silent_part_does_not_delay_another(host):
    host.silent = {"a1"}
    assert (host.put(b="b2").kind, host.timeouts) == (APPLIED, 0)


def test_a_dead_part_does_not_excuse_another(host):
    host.dead, host.sick, host.checks_all = {"a1"}, {"b2"}, True
    outcome = host.put(b="b2")
    assert (outcome.kind, outcome.verdict) == (ROLLED_BACK, Verdict.CONTENT)
    assert outcome.findings.failing_checks == ("upstream b",)


@pytest.mark.parametrize(
    ("activity", "names"), [(Activity.FAILED, ["proxy.service"]), (Activity.STOPPED, [])]
)
def test_a_crashed_unit_fails_but_a_stopped_unit_does_not(host, activity, names):
    host.unit = ServiceState("proxy.service", activity, restarts=3, start_timeout_s=90.0)
    host.sick, host.notice = {"a1"}, NO_SLOT
    host.put(a="a2")
    host.await_report(*names)


def test_a_host_catches_up_past_a_probe_only_if_its_old_value_fails_too(host):
    host.dead = {"a2"}
    with pytest.raises(ProbeError):
        host.put(a="a2", b="b2", is_restore=True)
    host.dead.add("a1")
    outcome = host.put(is_restore=True)
    assert outcome.kind is APPLIED and outcome.findings.warnings and host.told == ["bake"]
