"""Dependents of units, and other rules for systemd. `booted/test_several_units.py` has a real one."""

import os
from random import Random

import pytest

from etcd_agent import Activity, Applied, units
from etcd_agent.cli.samples import samples
from etcd_agent.errors import BusyError, StoppedError
from etcd_agent.hooks.builtin import BuiltinPlugin
from etcd_agent.model.results import APPLIED, ROLLED_BACK
from etcd_agent.process import commands, daemons, procfs, workers
from etcd_agent.process.commands import Result
from etcd_agent.systemd.unit_state import UnitState
from tests.unit.agent.support import KEY, Host, configure, snapshot

REVERSE = {"PartOf": "ConsistsOf", "BindsTo": "BoundBy", "Requires": "RequiredBy"}


class Systemd:
    """Stands for `commands.run`. The unit `web.service` crashes with the value "bad".

    relations: (unit, relation, the unit that it depends on). Like systemd, it forgets those of stopped units.
    """

    def __init__(self, folder, monkeypatch, *relations):
        self.file, self.relations = folder / "a.conf", relations
        self.states = {name: "active" for relation in relations for name in relation[::2]}
        self.loaded, self.pids, self.more = {}, dict.fromkeys(self.states, 1), {}
        monkeypatch.setattr(commands, "run", self.run)

    def run(self, command, **options):
        words = [
            word for word in (command.split() if isinstance(command, str) else command) if word[0] != "-"
        ]
        if "systemctl" not in words:
            return Result(0, "")
        verb, *names = words[words.index("systemctl") + 1 :]
        if verb == "show":
            return Result(0, self.show(names[0]))
        for name in names:
            if verb == "reset-failed":
                self.states[name] = self.states[name].replace("failed", "inactive")
            elif verb != "try-restart" or self.states[name] == "active":
                self.restart(name)
        return Result(0, "")

    def show(self, name):
        lines = [f"Id={name}", f"ActiveState={self.states[name]}", f"MainPID={self.pids[name]}"]
        for unit, relation, other in self.relations:
            if unit == name:
                lines.append(f"{relation}={other}")
            if other == name and self.states[unit] != "inactive":
                lines.append(f"{REVERSE[relation]}={unit}")
        return "\n".join([*lines, *self.more.get(name, "").split()])

    def restart(self, name):
        self.loaded[name] = self.file.read_text().strip()
        self.pids[name] += 1
        self.states[name] = "failed" if (name, self.loaded[name]) == ("web.service", "bad") else "active"
        for unit, relation, other in self.relations:
            if other == name and self.states[unit] == "active" and relation != "Requires":
                self.restart(unit) if self.states[name] == "active" else self.stop(unit)

    def stop(self, name):
        self.states[name] = "inactive"
        for unit, relation, other in self.relations:
            if (relation, other) == ("BindsTo", name):
                self.stop(unit)

    @property
    def serving(self):
        return {name: self.loaded.get(name) for name, state in self.states.items() if state == "active"}


def host_with(tmp_path, reload):
    return Host(tmp_path, configure(tmp_path, f'cmd = "true"\n[reload]\n{reload}'))


RELOADS = ('unit = "{}"\naction = "restart"', 'cmd = "true && systemctl try-restart {}"')
BOUND = (("worker.service", "BindsTo", "web.service"), ("second.service", "BindsTo", "worker.service"))
NESTED = (("inner.target", "PartOf", "shop.target"), ("web.service", "PartOf", "inner.target"))


@pytest.mark.parametrize("reload", RELOADS)
@pytest.mark.parametrize(("unit", "relations"), [("web.service", BOUND), ("shop.target", NESTED + BOUND)])
def test_all_units_that_ran_are_back_after_a_rollback(tmp_path, monkeypatch, unit, relations, reload):
    systemd = Systemd(tmp_path, monkeypatch, *relations, ("stopped.service", "PartOf", unit))
    systemd.stop("stopped.service")
    running, host = list(systemd.serving), host_with(tmp_path, reload.format(unit))
    assert (host.apply("good"), host.apply("bad")) == (APPLIED, ROLLED_BACK)
    assert systemd.serving == dict.fromkeys(running, "good")


def test_bound_units_come_back_with_the_corrected_key(tmp_path, monkeypatch):
    systemd = Systemd(tmp_path, monkeypatch, *BOUND)
    host = host_with(tmp_path, RELOADS[0].format("web.service"))
    host.apply("good")
    systemd.file.write_text("bad")
    systemd.restart("web.service")
    assert host.apply("better") == APPLIED
    assert systemd.serving == dict.fromkeys(systemd.states, "better")


def test_a_worker_that_a_person_has_stopped_stays_stopped(tmp_path, monkeypatch):
    systemd = Systemd(tmp_path, monkeypatch, *BOUND)
    host = host_with(tmp_path, RELOADS[0].format("web.service"))
    host.apply("good")
    systemd.stop("worker.service")
    assert (host.apply("better"), host.apply("bad")) == (APPLIED, ROLLED_BACK)
    assert systemd.serving == {"web.service": "better"}


@pytest.mark.parametrize(("failed_at", "is_reported"), [(1, False), (3, True)])
def test_a_dependent_counts_if_it_has_failed_since_the_last_restart(
    tmp_path, monkeypatch, failed_at, is_reported
):
    systemd = Systemd(tmp_path, monkeypatch, ("worker.service", "Requires", "web.service"))
    systemd.states["worker.service"] = "failed"
    systemd.more = {
        "web.service": "ActiveExitTimestampMonotonic=2",
        "worker.service": f"StateChangeTimestampMonotonic={failed_at}",
    }
    host = host_with(tmp_path, RELOADS[0].format("web.service"))
    outcome = host.applier.run(host.resource, snapshot({KEY: "good"}, 50))
    assert (outcome.kind, "worker.service" in outcome.findings.service) == (APPLIED, is_reported)


def test_a_unit_that_is_only_reloaded_is_not_judged_by_those_that_require_it(tmp_path, monkeypatch):
    systemd = Systemd(tmp_path, monkeypatch, ("worker.service", "Requires", "web.service"))
    systemd.more["web.service"] = "CanReload=yes"
    resource = host_with(tmp_path, 'unit = "web.service"').resource
    assert [state.name for state in BuiltinPlugin().agent_observe(resource)] == ["web.service"]


def test_a_target_has_failed_if_a_part_that_it_needs_has(tmp_path, monkeypatch):
    relations = ("web.service", "PartOf", "shop.target"), ("shop.target", "Requires", "web.service")
    systemd = Systemd(tmp_path, monkeypatch, *relations)
    systemd.states = {"web.service": "failed", "shop.target": "inactive"}
    systemd.more["shop.target"] = "ActiveExitTimestampMonotonic=2"  # after the part has failed
    resource = host_with(tmp_path, RELOADS[0].format("shop.target")).resource
    assert str(BuiltinPlugin().agent_observe(resource)[-1]).endswith("it has failed (it needs web.service)")


@pytest.mark.parametrize("reload", RELOADS)
@pytest.mark.parametrize(("socket", "then"), [("failed", "active"), ("inactive", "inactive")])
def test_a_change_opens_a_socket_that_has_failed_with_its_service(
    tmp_path, monkeypatch, reload, socket, then
):
    systemd = Systemd(tmp_path, monkeypatch, ("web.service", "Requires", "web.socket"))
    systemd.states = {"web.service": "failed", "web.socket": socket}
    systemd.more["web.service"] = "TriggeredBy=web.socket Result=exit-code"
    assert host_with(tmp_path, reload.format("web.service")).apply("good") == APPLIED
    assert systemd.states == {"web.service": "inactive", "web.socket": then}


def test_names_are_read_as_systemctl_prints_them():
    random = Random(1)
    for _ in range(100):
        names = ["".join(random.choices(["a", "@", "-", "\\x2d"], k=4)) + ".service" for _ in range(3)]
        words = ('"' + name.replace("\\", "\\\\") + '"' if "\\" in name else name for name in names)
        assert UnitState("a", {"BoundBy": " ".join(words)}).names("BoundBy") == names


@pytest.mark.parametrize("state", ["inactive dead", "activating auto-restart-queued"])
def test_a_queued_restart_is_no_failure(state):
    active, sub = state.split()
    unit = UnitState("a", {"ActiveState": active, "SubState": sub, "Job": "7", "NRestarts": "5"})
    assert unit.activity is Activity.STOPPED and unit.is_restart_queued


def test_the_journal_ends_with_its_last_line_although_lines_with_since_gives_the_first(monkeypatch):
    def journalctl(command, **options):
        count = next(int(word.partition("=")[2]) for word in command if word.startswith("--lines="))
        lines = sorted(range(100), reverse="--reverse" in command)[:count]
        return Result(0, "".join(f"{line}\n" for line in lines))

    monkeypatch.setattr(commands, "run", journalctl)
    assert units.journal("--unit=web", 0.0).endswith("\n98\n99\n")


@pytest.mark.parametrize(("tail", "error"), [("", StoppedError), (" && true", BusyError)])
def test_the_agents_stop_ends_a_command_whose_units_wait_for_it(tmp_path, monkeypatch, tail, error):
    """After a StoppedError the reload may count as done, so a command with more to do is repeated."""
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(
        '#!/bin/sh\ntest "$1" = show || exec sleep 600\nprintf "ActiveState=inactive\\nJob=7\\n"'
    )
    systemctl.chmod(0o755)
    resource = host_with(tmp_path, f'cmd = "{systemctl} restart web worker{tail}"\nobserve = false').resource
    monkeypatch.setattr(workers, "is_stopping", lambda: True)
    with pytest.raises(error):
        BuiltinPlugin().agent_reload(resource, Applied(1, (), ()))


@pytest.mark.parametrize(("mode", "is_warned"), [("mixed", True), ("process", False)])
def test_a_daemon_that_would_end_with_the_agent_gets_a_warning(monkeypatch, caplog, mode, is_warned):
    parents = {os.getpid(): 1, 70: 1}
    monkeypatch.setattr(procfs, "own_unit", lambda: "etcd-py-agent.service")
    monkeypatch.setattr(procfs, "pids_of_own_unit", lambda: set(parents))
    monkeypatch.setattr(procfs, "parent", parents.get)
    monkeypatch.setattr(commands, "run", lambda command, timeout_s: Result(0, f"KillMode={mode}\n"))
    with daemons.warning_of_new_ones("app", "script"):
        parents[71] = os.getpid()  # the command of another resource
    assert not caplog.text
    with daemons.warning_of_new_ones("app", "script"):
        parents[72] = 1
    assert ("(pid 72) running inside etcd-py-agent.service" in caplog.text) == is_warned


@pytest.mark.parametrize(("target", "is_made"), [("/run/shop/db.env", True), ("/etc/shop/db.env", False)])
def test_init_lets_the_agent_make_a_folder_that_each_boot_removes(target, is_made):
    for sample in samples().values():
        for template in sample.adapted("/app", target).templates:
            assert template.get("make_directories", False) == is_made
