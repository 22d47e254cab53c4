"""The guarantees for services without a unit, and for files. `test_unit_simulation.py` has the others."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcd_agent import Activity, AgentError, Applied, ReloadError, ServiceState, hookimpl, units
from etcd_agent.apply.applier import ResourceApplier, exit_status
from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.installer import Installer
from etcd_agent.apply.service.startup import Startup
from etcd_agent.daemon.passes import answer_of
from etcd_agent.errors import GuardError, StoreError
from etcd_agent.hooks.builtin import BuiltinPlugin
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import APPLIED, ROLLED_BACK, UNCHANGED, WAITING, Entry, PassOutcome, Snapshot
from etcd_agent.model.service import FailedCheck
from etcd_agent.systemd.unit_state import UnitState
from etcd_client import PermissionDenied
from etcd_fleet.protocol.codes import WaitNotice, WaitReason
from tests.unit.agent.live import MemoryStore, running
from tests.unit.agent.support import KEY, Host, configure, make_applier, snapshot, with_resource, write_tree
from tests.waiting import wait_until


def attempt(host, value):
    return host.applier.run(host.resource, snapshot({KEY: value}, 50))


@pytest.mark.parametrize("rollback", ["", "enabled = false", "reload = false"])
@pytest.mark.parametrize("failing", ["reload", "health", "both"])
def test_a_service_that_fails_with_all_files_is_restarted_at_most_four_times(tmp_path, failing, rollback):
    starts = tmp_path / "starts"
    only_once = f"test $(wc -l <{starts}) = 1"
    health = "" if failing == "reload" else f'cmd = "{only_once}"'
    reload = f'cmd = "echo >>{starts}; {"true" if failing == "health" else only_once}"'
    host = Host(tmp_path, configure(tmp_path, f"{health}\n[reload]\n{reload}\n[rollback]\n{rollback}"))
    assert host.apply("old") == APPLIED
    for minute in range(8):
        host.executor.clock = lambda now=60.0 * minute: now
        try:
            result = attempt(host, "new")
        except AgentError as error:
            result = error
        assert exit_status(result) == {"old\n": 5, "new\n": 6}[host.text]
    assert 1 <= len(starts.read_text()) - 1 <= 4


def test_status_5_is_not_given_for_a_leased_value_that_stays(tmp_path):
    host = Host(tmp_path, configure(tmp_path, ""))

    def status_after(value, revision):
        keys = Snapshot(7, revision, {KEY: Entry(value.encode(), revision, True)})
        try:
            result = host.applier.run(host.resource, keys)
        except AgentError as error:
            result = error
        return exit_status(result), answer_of(result)["exit_status"], host.text

    assert status_after("old", 2) == (0, 0, "old\n")
    assert status_after("SICK", 3) == status_after("SICK", 3) == (6, 6, "SICK\n")


def test_explicit_attempts_are_left_to_the_scheduler(tmp_path):
    config = configure(tmp_path, '[reload]\ncmd = "false"', head="[backend.retry]\nattempts = 5")
    host = Host(tmp_path, config)
    assert [attempt(host, "new").kind for _ in range(5)] == [ROLLED_BACK] * 5


def test_only_the_check_that_failed_before_is_excused(tmp_path):
    host = Host(tmp_path, configure(tmp_path, f'cmd = "test -e {tmp_path}/up"'))
    outcome = attempt(host, "new")
    assert (outcome.kind, exit_status(outcome), host.text) == (APPLIED, 6, "new\n")
    assert attempt(host, "SICK").kind == ROLLED_BACK
    assert "test -e" in attempt(host, "new").findings.service_problem
    reloads = host.service.reloads
    (tmp_path / "up").touch()
    assert host.resource in [resource for _ in range(2) for resource in host.applier.changed_services()]
    assert (exit_status(attempt(host, "new")), host.service.reloads) == (0, reloads)


@pytest.mark.parametrize(("argument", "checks"), [("restart", 91), ("-s reload", 1)])
def test_a_command_that_may_restart_gets_time_to_start(tmp_path, monkeypatch, argument, checks):
    config = configure(tmp_path, f'http = "http://127.0.0.1:1/"\n[reload]\ncmd = "true {argument}"')
    health = replace(config.resources[0].health, waits_for_start=True)
    host, seen = Host(tmp_path, with_resource(config, health=health)), []
    (tmp_path / "a.conf").write_text("old\n")

    def ask(*arguments):
        seen.append(host.text)
        return FailedCheck("no answer") if host.text == "new\n" else None

    monkeypatch.setattr("etcd_agent.hooks.builtin.http_problem", ask)
    assert (host.apply("new"), seen.count("new\n")) == (ROLLED_BACK, checks)


def test_no_keys_replace_only_the_agents_own_file(tmp_path):
    config = configure(tmp_path)
    write_tree(tmp_path, {"templates/a.j2": '# {{ ls("/value") or "nothing" }}', "a.conf": "by hand"})
    host = Host(tmp_path, config)
    with pytest.raises(GuardError, match=r"no key below /app/value.*allow_no_keys"):
        host.applier.run(host.resource, snapshot({}))
    assert host.text == "by hand"
    assert host.applier.plan(replace(host.resource, allow_no_keys=True), snapshot({})).changed
    host.apply("one")
    unprobed = replace(host.resource, probe=None)  # A probe keeps the last key.
    assert host.applier.run(unprobed, snapshot({}, 50)).kind == APPLIED and host.text == "# nothing"


def test_a_template_unit_stands_for_its_running_instances(tmp_path):
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(
        '#!/bin/sh\ncase "$*" in\n'
        'list-units*"worker@*.service") echo "worker@1.service loaded"; echo "● worker@2.service loaded" ;;\n'
        "show*@1.service) echo ActiveState=active ;;\nshow*) echo ActiveState=failed ;;\n"
        f'*) echo "$2 $4" >>{tmp_path}/asked ;;\nesac\n'
    )
    systemctl.chmod(0o755)
    unit = units.Unit("worker@.service", configure(tmp_path).resources[0], str(systemctl))
    assert [state.is_running for state in unit.observe()] == [True, False]
    unit.reload(Applied(1, (), (), rollback=True, was_stopped=("worker@2.service",)), units.RESTART)
    assert (tmp_path / "asked").read_text() == "try-restart worker@1.service\n"


def test_a_service_that_speaks_of_a_rollback_is_no_operator(tmp_path):
    class Refusing:
        @hookimpl
        def agent_reload(self, applied):
            if not applied.rollback:
                raise ReloadError("rolled back to generation 1 by itself")

    host = Host(tmp_path, configure(tmp_path))
    host.applier, _ = make_applier(host.config, Refusing())
    assert host.apply("new") == ROLLED_BACK
    assert not Host(tmp_path, host.config).record.hold.is_by_hand


def test_keys_that_the_agent_may_not_read_do_not_hold_up_the_boot(tmp_path, monkeypatch):
    class Denying(MemoryStore):
        def read(self, tops, above=None):
            raise StoreError("store: denied") from PermissionDenied("denied")

    with running(monkeypatch, configure(tmp_path, head='start_grace = "10ms"'), Denying()) as live:
        wait_until(lambda: "READY=1" in live.sent)
        assert not live.agent.ready


def test_no_plugin_is_called_under_the_lock_of_the_gate(tmp_path):
    """It could run a command, and then wait for a worker's place that another pass keeps at that lock."""
    calls = []

    class Stopped:
        @hookimpl
        def agent_observe(self):
            calls.append("plugin")
            return ServiceState("app", Activity.STOPPED)

    class Gate:
        def reconcile(self, resource, snapshot, observe, apply, force):
            calls.extend(["lock", observe().is_service_stopped])
            return PassOutcome(UNCHANGED, snapshot.revision)

    config = configure(tmp_path, head='[rollout]\ngroup = "web"')
    applier, context = make_applier(config, Stopped())
    applier._gate, context._startup = Gate(), Startup(print)
    applier.run(config.resources[0], snapshot({KEY: "new"}))
    assert calls == ["plugin", "lock", True]


class Unit:
    """A unit whose state the test sets."""

    state = ServiceState("app.service", Activity.RUNNING, pid=7, start_timeout_s=90.0, age_s=1000.0)

    @hookimpl
    def agent_observe(self):
        return self.state


@pytest.mark.parametrize(("job", "activity"), [("", Activity.FAILED), ("71", Activity.STOPPED)])
def test_an_exit_is_no_failure_once_a_start_is_queued(job, activity):
    events = enumerate(("ActiveEnter", "ExecMainExit", "ActiveExit"), 1)
    times = {f"{event}TimestampMonotonic": str(time) for time, event in events}
    assert (
        UnitState("app", {"ActiveState": "inactive", "ExecMainStatus": "0", "Job": job, **times}).activity
        is activity
    )


def test_a_crash_loop_is_not_a_running_service(tmp_path):
    host, unit = Host(tmp_path, configure(tmp_path)), Unit()
    host.applier, _ = make_applier(host.config, unit)
    unit.state = replace(unit.state, restarts=9)
    assert not attempt(host, "new").findings.service
    unit.state = replace(unit.state, age_s=1.0)
    assert "keeps crashing" in attempt(host, "new").findings.service


def test_an_interrupted_change_is_rolled_back_without_a_slot(tmp_path):
    class FullGroup:
        def acquire(self, resource, revision):
            return WaitNotice(WaitReason.SLOT, "slot: 1 of 1 taken")

    host, unit = Host(tmp_path, configure(tmp_path)), Unit()
    host.applier, context = make_applier(host.config, unit)
    host.apply("old")
    host.applier.run(host.resource, snapshot({KEY: "new"}, 50), defer=True)
    installer = Installer(replace(context.begin(host.resource).work, gate=FullGroup()))
    assert (installer.finish_pending().kind, host.text) == (WAITING, "new\n")
    unit.state = replace(unit.state, activity=Activity.FAILED)
    assert host.resource in [resource for _ in range(2) for resource in host.applier.changed_services()]
    assert (installer.finish_pending().kind, host.text) == (ROLLED_BACK, "old\n")


class Systemd:
    """A systemctl whose units have the states that the test sets.

    A reload refuses the value "bad", and `web` crashes with "fatal". UNIT.loaded has what a unit has read.
    """

    SCRIPT = """
        case $1 in -*) shift ;; esac
        test $1 = reload -a $# = 3 && { $0 $1 $2; first=$?; $0 $1 $3 && exit $first; exit 1; }
        for unit; do :; done
        case $1 in
            show) cat $unit ;;
            reload)
                grep -q =active $unit || { echo $unit.service is not active, cannot reload.; exit 1; }
                grep -q bad a.conf && { echo Job for $unit.service failed.; exit 1; }
                grep -q fatal a.conf && test $unit = web && echo ActiveState=failed >web
                cp a.conf $unit.loaded ;;
            restart) echo ActiveState=active >$unit ;;
            reset-failed) sed -i /NRestarts/d $unit ;;
            try-restart) sed -i s/PID=/PID=1/ $unit ;;
        esac
    """

    def __init__(self, folder, monkeypatch):
        self.folder = folder
        for name, script in (("systemctl", self.SCRIPT), ("journalctl", "cat journal")):
            (folder / name).write_text(f"#!/bin/sh\ncd {folder}\n{script}")
            (folder / name).chmod(0o755)
        monkeypatch.setenv("PATH", str(folder), prepend=":")

    def set(self, unit, properties):
        (self.folder / unit).write_text(properties.replace(" ", "\n"))


@pytest.mark.parametrize("first", ["systemctl reload web", "! grep -q bad {{dest}}"])
def test_a_stopped_unit_does_not_excuse_the_other_parts_of_a_command(tmp_path, monkeypatch, first):
    systemd = Systemd(tmp_path, monkeypatch)
    systemd.set("web", "ActiveState=active")
    systemd.set("exporter", "ActiveState=inactive")
    host = Host(tmp_path, configure(tmp_path, f'[reload]\ncmd = "{first} && systemctl try-restart exporter"'))
    assert (host.apply("good"), host.apply("bad"), host.text) == (APPLIED, ROLLED_BACK, "good\n")


def test_each_unit_of_a_command_is_observed(tmp_path, monkeypatch):
    systemd = Systemd(tmp_path, monkeypatch)
    systemd.set("web", "ActiveState=active")
    systemd.set("exporter", "ActiveState=inactive")
    command = "systemctl reload web; systemctl try-restart exporter"
    health = f'cmd = "! grep -q SICK {tmp_path}/a.conf"'
    host = Host(tmp_path, configure(tmp_path, f'{health}\n[reload]\ncmd = "{command}"'))
    assert (host.apply("good"), host.apply("SICK"), host.text) == (APPLIED, ROLLED_BACK, "good\n")


@pytest.mark.parametrize(("ran_s", "text"), [(30, "old\n"), (3000, "new\n")])
def test_only_an_early_crash_counts_although_no_agent_has_watched(tmp_path, monkeypatch, ran_s, text):
    systemd = Systemd(tmp_path, monkeypatch)
    systemd.set("app", "ActiveState=active MainPID=1")
    host = Host(tmp_path, configure(tmp_path, 'cmd = "true"\n[reload]\ncmd = "systemctl try-restart app"'))
    assert (host.apply("old"), host.apply("new")) == (APPLIED, APPLIED)
    events = {"InactiveExit": 1, "ExecMainStart": 1, "ExecMainExit": ran_s}
    times = " ".join(f"{event}TimestampMonotonic={at_s}000000" for event, at_s in events.items())
    systemd.set("app", f"ActiveState=failed Result=oom-kill {times}")
    an_hour_later = host.executor.clock() + 3600
    monkeypatch.setattr("etcd_agent.systemd.units.time", SimpleNamespace(time=int, monotonic=lambda: 3600))
    host.applier, context = make_applier(host.config, host.service)
    context.clock = lambda: an_hour_later
    host.again("new")
    assert host.text == text


def test_a_stopped_unit_excuses_only_its_own_reload(tmp_path, monkeypatch):
    Systemd(tmp_path, monkeypatch).set("app", "ActiveState=inactive")
    command = "! grep -q bad {{dest}} && systemctl reload app"
    host = Host(tmp_path, configure(tmp_path, f'[reload]\ncmd = "{command}"'))
    assert (host.apply("good"), host.apply("bad"), host.text) == (APPLIED, ROLLED_BACK, "good\n")


def test_a_rollback_reaches_the_units_behind_one_that_has_crashed(tmp_path, monkeypatch):
    systemd = Systemd(tmp_path, monkeypatch)
    for unit in ("web", "app"):
        systemd.set(unit, "ActiveState=active")
    host = Host(
        tmp_path, configure(tmp_path, '[reload]\ncmd = "systemctl reload web && systemctl reload app"')
    )
    assert (host.apply("good"), host.apply("fatal")) == (APPLIED, ROLLED_BACK)
    assert (tmp_path / "app.loaded").read_text() == "good\n"


@pytest.mark.parametrize("exporter", ["inactive", "failed"])
def test_a_probation_ends_although_a_second_unit_never_runs(tmp_path, monkeypatch, exporter):
    systemd = Systemd(tmp_path, monkeypatch)
    systemd.set("web", "ActiveState=active")
    systemd.set("exporter", f"ActiveState={exporter}")
    command = "systemctl try-restart exporter; systemctl reload web"
    host = Host(tmp_path, configure(tmp_path, f'[reload]\ncmd = "{command}"'))
    assert (host.apply("old"), host.apply("new")) == (APPLIED, APPLIED)
    a_day_later = host.executor.clock() + 86400
    host.executor.clock = lambda: a_day_later
    outcome = host.applier.run(host.resource, snapshot({KEY: "new"}, host.revision))
    assert ("exporter" in outcome.findings.service) == (exporter == "failed")
    systemd.set("web", "ActiveState=failed Result=oom-kill")
    host.again("new")
    assert host.text == "new\n"


@pytest.mark.parametrize(("ran_s", "text"), [(3, "old\n"), (6, "new\n")])
def test_a_quick_exit_with_status_0_is_a_crash(tmp_path, monkeypatch, ran_s, text):
    systemd = Systemd(tmp_path, monkeypatch)
    systemd.set("app", "ActiveState=active MainPID=1 Restart=always")
    host = Host(tmp_path, configure(tmp_path, 'cmd = "true"\n[reload]\ncmd = "systemctl try-restart app"'))
    assert (host.apply("old"), host.apply("new")) == (APPLIED, APPLIED)
    systemd.set("app", "ActiveState=active MainPID=7 Restart=always NRestarts=4")
    started, succeeded = "39f53479d3a045ac8e11786248231fbf", "7ad2d189f7e94e70a38c781354912448"
    (tmp_path / "journal").write_text(
        "".join(
            f'{{"MESSAGE_ID": "{event}", "__MONOTONIC_TIMESTAMP": "{at_s}000000"}}\n'
            for event, at_s in ((started, 10), (succeeded, 10 + ran_s), (started, 20))
        )
    )
    host.again("new")
    assert host.text == text


@pytest.mark.parametrize("command", ["systemctl try-restart app", "true && systemctl try-restart app"])
def test_two_crashes_roll_back_one_change_while_the_restart_is_queued(tmp_path, monkeypatch, command):
    systemd = Systemd(tmp_path, monkeypatch)
    systemd.set("app", "ActiveState=active MainPID=1")
    host = Host(tmp_path, configure(tmp_path, f'cmd = "true"\n[reload]\ncmd = "{command}"'))
    assert [host.apply(value) for value in ("first", "second", "third")] == [APPLIED] * 3
    for restarts, text in ((1, "third\n"), (2, "second\n")):
        systemd.set("app", f"ActiveState=inactive Job=7 NRestarts={restarts}")
        for _ in range(2):
            host.again("third")
            assert host.text == text


@pytest.mark.parametrize(
    "command",
    ['"systemctl reload web app"', '["systemctl", "reload", "app", "web"]', '"systemctl -q reload app web"'],
)
def test_one_call_for_two_units(tmp_path, monkeypatch, command):
    systemd = Systemd(tmp_path, monkeypatch)
    for unit in ("web", "app"):
        systemd.set(unit, "ActiveState=active")
    host = Host(tmp_path, configure(tmp_path, f"[reload]\ncmd = {command}"))
    assert (host.apply("good"), host.apply("fatal")) == (APPLIED, ROLLED_BACK)
    assert [(tmp_path / name).read_text() for name in ("web", "app.loaded")] == [
        "ActiveState=active\n",
        "good\n",
    ]
    systemd.set("web", "ActiveState=inactive")
    assert (host.apply("better"), host.apply("bad")) == (APPLIED, ROLLED_BACK)
    assert (tmp_path / "app.loaded").read_text() == "better\n"


def test_a_command_that_ends_at_a_stopped_unit_has_not_reloaded_the_next(tmp_path, monkeypatch):
    systemd = Systemd(tmp_path, monkeypatch)
    systemd.set("web", "ActiveState=inactive")
    systemd.set("app", "ActiveState=active")
    command = "systemctl reload web && systemctl reload app"
    assert Host(tmp_path, configure(tmp_path, f'[reload]\ncmd = "{command}"')).apply("good") == ROLLED_BACK


def test_the_right_unit_is_reloaded_after_a_mistyped_one(tmp_path, monkeypatch):
    systemd = Systemd(tmp_path, monkeypatch)
    systemd.set("wbe", "ActiveState=inactive LoadState=not-found")
    systemd.set("web", "ActiveState=active")
    for unit in ("wbe", "web"):
        Host(tmp_path, configure(tmp_path, f'[reload]\ncmd = "systemctl reload {unit}"')).apply("new")
    assert (tmp_path / "web.loaded").read_text() == "new\n"


def test_the_status_tells_that_a_rollback_by_hand_has_failed(tmp_path):
    command = f"! cmp -s {{{{dest}}}} {tmp_path}/refused"
    host = Host(tmp_path, configure(tmp_path, f'[reload]\ncmd = "{command}"'))
    assert (host.apply("old"), host.apply("new"), host.apply("newer")) == (APPLIED,) * 3
    (tmp_path / "refused").write_text("new\n")
    assert (host.applier.roll_back(host.resource, None).kind, host.text) == (ROLLED_BACK, "newer\n")
    assert "has failed" in host.record.hold.error


@pytest.mark.parametrize(("crashes_at_s", "kind"), [((20,), APPLIED), ((20, 41), ROLLED_BACK)])
def test_one_crash_repeats_the_bake_time_so_far(tmp_path, crashes_at_s, kind):
    class Group:
        now_s = baked_s = 0.0

        def acquire(self, resource, revision):
            return None

        def note_failing(self, resource, names): ...

        def bake(self, resource, baked_s):
            self.baked_s += baked_s
            return max(0.0, 30.0 - self.baked_s)

        def sleep(self, seconds):
            self.now_s += seconds

        @hookimpl
        def agent_observe(self):
            """systemd restarts the unit a second after each crash with the new file."""
            crashes = [at_s for at_s in crashes_at_s if at_s <= self.now_s and host.text == "new\n"]
            if crashes and self.now_s < crashes[-1] + 1:
                return replace(
                    Unit.state, activity=Activity.FAILED, restarts=len(crashes) - 1, awaits_restart=True
                )
            return replace(Unit.state, restarts=len(crashes))

    host, group = Host(tmp_path, configure(tmp_path, head='[rollout]\ngroup = "web"')), Group()
    host.apply("old")
    plugins = PluginSet(host.config.plugins, [("builtin", BuiltinPlugin()), ("unit", group)])
    context = ApplyContext(host.config.state_dir, plugins, gate=group, sleep=group.sleep)
    host.applier = ResourceApplier(host.config, plugins, context)
    assert host.apply("new") == kind
    assert group.now_s >= 41


def test_a_unit_that_is_seen_between_two_crashes_is_still_brought_back(tmp_path, monkeypatch):
    systemd = Systemd(tmp_path, monkeypatch)
    systemd.set("app", "ActiveState=active MainPID=1")
    host = Host(tmp_path, configure(tmp_path, 'cmd = "true"\n[reload]\nunit = "app"\naction = "restart"'))
    assert host.apply("first") == APPLIED
    systemd.set("app", "ActiveState=inactive Job=7 NRestarts=1")
    host.apply("second")
    systemd.set("app", "ActiveState=failed Result=exit-code NRestarts=5")
    host.apply("third")
    assert (tmp_path / "app").read_text() == "ActiveState=active\n"
