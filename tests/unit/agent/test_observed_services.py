"""APPLIED follows from what the service was seen to run, not from what the agent has done."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from etcd_agent import Activity, Applied, Problem, ServiceState, hookimpl, procfs, units
from etcd_agent.apply.service import hardening, service_watch
from etcd_agent.errors import CheckError
from etcd_agent.model.results import APPLIED, HELD, RESUMED, ROLLED_BACK, UNCHANGED, PassOutcome
from tests.unit.agent.support import KEY, Host, configure, make_applier, snapshot

ENDED = (
    "ActiveEnterTimestampMonotonic=1 ActiveExitTimestampMonotonic={left} "
    "ExecMainExitTimestampMonotonic={exited}"
)


class Daemon:
    """Like nginx: a reload never fails, and replaces the workers unless the file has ``BAD``."""

    def __init__(self) -> None:
        self.activity = Activity.RUNNING
        self.loaded = ""
        self.reloads = 0
        self.is_deaf = False
        self.log = ""

    @hookimpl
    def agent_observe(self) -> ServiceState:
        workers, known = frozenset({str(self.reloads)}), len(self.log)
        return ServiceState(
            "web", self.activity, os.getpid(), workers=workers, new_errors=lambda: self.log[known:]
        )

    @hookimpl
    def agent_reload(self, applied: Applied) -> str:
        text = Path(applied.files[0]).read_text().strip()
        if self.activity is Activity.RUNNING and not self.is_deaf:
            if "BAD" in text:
                self.log += "unknown directive"
            else:
                self.loaded, self.reloads = text, self.reloads + 1
        self.is_deaf = False
        return "reloaded"

    @hookimpl
    def agent_health(self) -> Problem | None:
        return Problem("sick") if self.activity is Activity.RUNNING and "SICK" in self.loaded else None


class World:
    def __init__(self, folder: Path, extra: str = "") -> None:
        self.daemon, self.host = Daemon(), Host(folder, configure(folder, extra))
        self.restart_agent()
        assert self.run("old").kind == APPLIED

    def restart_agent(self) -> None:
        self.applier, _ = make_applier(self.host.config, self.daemon)

    def run(self, value: str) -> PassOutcome:
        return self.applier.run(self.host.resource, snapshot({KEY: value}, 50))


def test_a_starting_service_is_reloaded_once_it_runs_even_by_the_next_agent(tmp_path: Path) -> None:
    world = World(tmp_path)
    world.daemon.activity = Activity.STARTING
    assert world.run("new").findings.service == "web is not running yet"
    world.daemon.activity = Activity.RUNNING
    world.restart_agent()
    outcome = world.run("new")
    assert (outcome.kind, outcome.findings.service, world.daemon.loaded) == (RESUMED, "", "new")
    assert (world.run("new").kind, world.daemon.reloads) == (UNCHANGED, 2)


@pytest.mark.parametrize("value", ["new", "SICK"])
def test_a_service_that_starts_later_is_tested_but_not_reloaded(tmp_path: Path, value: str) -> None:
    world = World(tmp_path)
    world.daemon.activity = Activity.STOPPED
    assert world.run(value).findings.service == "web is not running"
    world.daemon.activity, world.daemon.loaded = Activity.RUNNING, value
    if value == "SICK":
        assert world.run(value).kind is ROLLED_BACK and world.daemon.loaded != value
    else:
        assert (world.run(value).findings.service, world.daemon.reloads) == ("", 1)


def test_a_refused_reload_is_rolled_back_with_the_message_of_the_service(tmp_path: Path) -> None:
    world = World(tmp_path)
    outcome = world.run("BAD")
    assert outcome.kind == ROLLED_BACK and outcome.error.endswith("still serve; unknown directive")
    assert world.run("BAD").kind == HELD


def test_valid_keys_are_not_held_because_reloads_were_ignored(tmp_path: Path) -> None:
    world = World(tmp_path)
    for _ in range(2):
        world.daemon.is_deaf = True
        outcome = world.run("new")
        assert (outcome.kind, outcome.retry) == (ROLLED_BACK, True) and "no error" in outcome.error
    assert "etcd-py-agent apply app" in world.run("new").error
    world.applier.request_retry(world.host.resource)
    assert (world.run("new").kind, world.daemon.loaded) == (APPLIED, "new")


@pytest.mark.parametrize("setting", ["observe = false", 'action = "none"'])
def test_a_service_that_is_not_to_be_observed(tmp_path: Path, setting: str) -> None:
    world = World(tmp_path, f"[reload]\n{setting}")
    world.daemon.activity = Activity.STOPPED
    assert world.run("new").findings.service == ""


def test_a_stop_is_noticed_once_even_if_the_master_lives_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service_watch, "INTERVAL_S", 60.0)
    world = World(tmp_path)
    assert world.applier.changed_services() == []
    world.daemon.activity = Activity.STOPPED
    assert [world.applier.changed_services() for _ in range(2)] == [[world.host.resource], []]


@pytest.mark.parametrize(
    ("shown", "activity"),
    [
        ("ActiveState=active MainPID=7", Activity.RUNNING),
        ("ActiveState=reloading", Activity.RUNNING),
        ("ActiveState=activating SubState=start-pre", Activity.STARTING),
        ("ActiveState=activating SubState=auto-restart", Activity.FAILED),
        ("ActiveState=failed Result=exit-code", Activity.FAILED),
        ("ActiveState=inactive Type=notify TriggeredBy=", Activity.STOPPED),
        ("ActiveState=inactive Type=oneshot", None),
        ("ActiveState=inactive TriggeredBy=app.socket", None),
        ("ActiveState=failed Type=oneshot", None),
        ("ActiveState=active Type=simple TriggeredBy=app.timer", None),
        ("ActiveState=active Type=oneshot RemainAfterExit=yes", Activity.RUNNING),
        (f"ActiveState=failed Result=exit-code {ENDED.format(left=2, exited=3)}", Activity.STOPPED),
        (f"ActiveState=inactive ExecMainStatus=0 {ENDED.format(left=3, exited=2)}", Activity.FAILED),
        ("System has not been booted with systemd", None),
    ],
)
def test_the_state_of_a_unit(tmp_path: Path, shown: str, activity: Activity | None) -> None:
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(f"#!/bin/sh\nprintf '%s\\n' {shown}\n")
    systemctl.chmod(0o755)
    state = units.observe("app", 60.0, systemctl=str(systemctl))
    assert (state and state.activity) is activity


@pytest.mark.parametrize(
    ("message", "wanted"),
    [
        ('open() "/srv/logs/a.log" failed (30: Read-only file system)', "ReadWritePaths=-/srv/logs "),
        ("[Errno 30] Read-only file system: '/opt/app/x'", "ReadWritePaths=-/opt/app "),
        ("kill: (812) - Operation not permitted", "CapabilityBoundingSet=CAP_KILL "),
        ("runuser: cannot set groups: Operation not permitted", "=CAP_SETUID CAP_SETGID "),
    ],
)
def test_the_drop_in_is_named_only_in_the_unit(
    monkeypatch: pytest.MonkeyPatch, message: str, wanted: str
) -> None:
    monkeypatch.setattr(procfs, "own_unit", lambda: "etcd-py-agent@web.service")
    error = hardening.with_remedy(CheckError(message))
    assert isinstance(error, CheckError) and wanted in str(error)
    assert "systemctl edit etcd-py-agent@web.service" in str(error)
    assert str(hardening.with_remedy(CheckError("unknown directive"))) == "unknown directive"
    monkeypatch.setattr(procfs, "own_unit", lambda: None)
    assert str(hardening.with_remedy(CheckError(message))) == message


@pytest.mark.parametrize(("setting", "calls"), [("", "11"), ("HEALTH_BEFORE_APPLY = True", "0101")])
def test_a_health_hook_is_called_before_the_reload_only_if_it_allows_that(
    tmp_path: Path, setting: str, calls: str
) -> None:
    config = configure(tmp_path, "")
    plugin = Path(config.plugins.dir, "balancer.py")
    os.makedirs(plugin.parent, exist_ok=True)
    plugin.write_text(
        f"from etcd_agent import hookimpl\n{setting}\n@hookimpl\ndef agent_health(applied):\n"
        f"    with open('{tmp_path}/calls', 'a') as file: file.write(str(len(applied.changed)))\n"
    )
    host = Host(tmp_path, config)
    assert (host.apply("one"), host.apply("two")) == (APPLIED, APPLIED)
    assert (tmp_path / "calls").read_text() == calls


@pytest.mark.parametrize("reload", ["", '[reload]\ncmd = "true"'])
def test_a_reload_asks_for_the_state_before_it_after_it_and_after_the_health_test(
    tmp_path: Path, reload: str
) -> None:
    asked: list[str] = []

    class Counting:
        @hookimpl
        def agent_observe(self) -> ServiceState:
            asked.append("state")
            return ServiceState("web", Activity.RUNNING, os.getpid())

        @hookimpl
        def agent_health(self) -> None:
            asked.append("health")

    config = configure(tmp_path, reload)
    applier, _ = make_applier(config, Counting())
    assert applier.run(config.resources[0], snapshot({KEY: "new"})).kind == APPLIED
    assert asked == ["state", "health", "state", "state", "health", "state"]
