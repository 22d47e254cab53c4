"""Probes, with a plugin whose servers and passwords are the test's, and a clock that the test moves."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_agent import Probe, ProbeResult, Target, hookimpl
from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.preview import Change, preview_of
from etcd_agent.apply.service.probe_memory import ProbeMemory
from etcd_agent.apply.service.probes import decide
from etcd_agent.daemon.metrics import Metrics
from etcd_agent.errors import ProbeError, ReloadError
from etcd_agent.fleet.plans import document_of
from etcd_agent.hooks.builtin import BuiltinPlugin
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import Entry, Snapshot, State
from tests.unit.agent.live import MemoryStore, running
from tests.unit.agent.support import load_config

WORKS, FAILS, CANNOT_BE_TRIED = ProbeResult
TEMPLATE = "{% for pair in gets('/*') %}{{ pair.value }} {% endfor %}."
RESOURCE = """
[resource]
prefix = "/app"
keys = ["/"]
[[template]]
src = "app.j2"
dest = "{folder}/app.conf"
sensitive = true
{probe}
"""
OFF = "[probe]\nenabled = false"


class Database:
    """The plugin, and its server. ``logins`` has each address and password that were sent."""

    def __init__(self) -> None:
        self.addresses, self.password = {"db1", "db2"}, "first-secret"
        self.standbys: set[str] = set()
        self.logins: list[tuple[str, str]] = []

    @hookimpl
    def agent_targets(self, snapshot):
        values = {key: entry.value.decode() for key, entry in snapshot.entries.items()}
        if "/app/host" not in values:
            return None
        return [Target("db", "database", (values["/app/host"],), login={"password": values["/app/password"]})]

    @hookimpl
    def agent_probe(self, targets):
        return [self._probe(target.addresses[0], target.login) for target in targets]

    def _probe(self, address, login):
        if address not in self.addresses:
            return Probe("database", FAILS, address, "connection refused", ruled_out=("no file",))
        if login is None:
            return Probe("database", CANNOT_BE_TRIED, address, "it answers")
        self.logins.append((address, login["password"]))
        if login["password"] != self.password:
            return Probe("database", FAILS, address, "wrong password", is_rejected=True)
        return Probe("database", WORKS, doubts=("it takes no writes",) if address in self.standbys else ())

    def count(self, password):
        return sum(sent == password for _, sent in self.logins)


class Host:
    """An applier with one resource, and its keys."""

    def __init__(self, folder: Path, probe: str = "[probe]", head: str = "") -> None:
        self.folder, self.head, self.database = folder, head, Database()
        self.entries: dict[str, Entry] = {}
        self.revision, self.now = 1, 1e6
        self.restart(probe)

    def restart(self, probe: str = "[probe]") -> None:
        text = RESOURCE.format(folder=self.folder, probe=probe)
        self.config = config = load_config(self.folder, {"app": text}, {"app.j2": TEMPLATE}, self.head)
        (self.resource,) = config.resources
        plugins = PluginSet(config.plugins, [("builtin", BuiltinPlugin()), ("db", self.database)])
        self.context = ApplyContext(config.state_dir, plugins, safety=config.safety, clock=lambda: self.now)
        self.applier = ResourceApplier(config, plugins, self.context)

    @property
    def snapshot(self) -> Snapshot:
        return Snapshot(7, self.revision, dict(self.entries))

    @property
    def file(self) -> str:
        return (self.folder / "app.conf").read_text()

    def put(self, *, force=False, leased=False, **values):
        """Change the keys (None deletes one), and run a pass."""
        self.revision += bool(values)
        for name, value in values.items():
            self.entries.pop(f"/app/{name}", None)
            if value is not None:
                self.entries[f"/app/{name}"] = Entry(value.encode(), self.revision, leased)
        return self.applier.run(self.resource, self.snapshot, force=force)

    def waits(self, **values) -> ProbeError:
        before = self.file
        with pytest.raises(ProbeError) as caught:
            self.put(**values)
        assert self.file == before
        return caught.value

    def plan(self, memory=None, **values):
        change = Change({f"/app/{name}": value.encode() for name, value in values.items()})
        return preview_of(self.applier, self.resource, lambda _: self.snapshot, change, through_store=memory)


@pytest.fixture
def host(tmp_path: Path) -> Host:
    made = Host(tmp_path)
    assert not made.put(host="db1", password="first-secret").findings.warnings
    return made


@pytest.mark.parametrize("result", ProbeResult)
@pytest.mark.parametrize("changed", [(), ("a",)])
@pytest.mark.parametrize("worked", [(), ("a",)])
@pytest.mark.parametrize("is_forced", [False, True])
def test_only_a_change_that_breaks_what_has_worked_waits(result, changed, worked, is_forced):
    decision = decide([Probe("a", result)], changed=changed, worked=worked, is_forced=is_forced)
    waits = (result, changed, worked, is_forced) == (FAILS, ("a",), ("a",), False)
    assert bool(decision.obstacles) == waits
    assert bool(decision.warnings) == (result is not WORKS and not waits)


def test_a_wrong_address_waits_until_it_works(host):
    assert "database: db3: connection refused" in str(host.waits(host="db3"))
    host.restart()
    host.database.addresses = set()  # It has worked, whether or not it still does.
    host.waits()
    host.database.addresses = {"db3"}
    assert not host.put().findings.warnings and "db3" in host.file


def test_a_standby_waits_for_its_promotion(host):
    host.database.standbys = {"db2"}
    error = host.waits(host="db2")
    metrics = Metrics()
    metrics.passed("app", error, 0.0)
    labels = b'address="db2",cause="it takes no writes",resource="app",target="database"'
    assert b"etcd_agent_probe_failing{%s} 1" % labels in metrics.page(None)
    host.restart()
    host.database.addresses = {"db2"}
    host.waits()
    host.database.standbys = set()
    metrics.passed("app", host.put(), 0.0)
    assert "db2" in host.file and labels not in metrics.page(None)


def lack_a_right(host, address):
    """The login at this address lacks a right that many applications do without."""
    works, doubts = host.database._probe, ("the user may delete nothing",)
    confined = Probe("database", WORKS, doubts=doubts, minor_doubts=doubts)
    host.database._probe = lambda asked, login: confined if asked == address else works(asked, login)


def test_without_compare_a_minor_doubt_warns_and_leaves_a_way_back(tmp_path):
    host = Host(tmp_path, "[probe]\ncompare = false")
    host.put(host="db1", password="first-secret")
    lack_a_right(host, "db2")
    (warning,) = host.put(host="db2").findings.warnings
    assert "may delete nothing" in warning and "db2" in host.file
    confined = host.applier.manifest(host.resource).current
    host.put(host="db1")
    assert not host.context.prober(host.resource).failures(confined, dict)


def test_a_minor_doubt_stops_a_change_that_is_compared(host):
    host.restart("[probe]\ncompare = true")
    lack_a_right(host, "db2")
    assert "may delete nothing" in str(host.waits(host="db2"))


def test_a_doubt_that_the_value_in_force_has_stops_nothing(host):
    host.database.addresses.add("db3")
    host.database.standbys = {"db2", "db3"}
    host.put(host="db2", force=True)
    assert not host.put().findings.warnings
    host.restart()
    assert not host.put(host="db3").findings.warnings and "db3" in host.file


def test_a_step_that_cannot_be_tried_stops_a_change_only_if_the_value_in_force_passes_now(host):
    works, hidden = host.database._probe, Probe("database", CANNOT_BE_TRIED, doubts=("no file",))
    host.database._probe = lambda address, login: works(address, login) if address == "db1" else hidden
    assert "no file" in str(host.waits(host="db2"))
    host.database._probe = lambda address, login: hidden
    assert host.put().findings.warnings and "db2" in host.file


def make_untried(host, addresses, *doubts):
    works, untried = host.database._probe, Probe("database", CANNOT_BE_TRIED, doubts=doubts)
    host.database._probe = lambda address, login: untried if address in addresses else works(address, login)


@pytest.mark.parametrize("outage", [{"addresses": {"db2"}}, {"password": "second-secret"}])
def test_an_outage_releases_no_value_that_stops_at_a_step(host, outage):
    make_untried(host, {"db3"}, "no file")
    host.waits(host="db3")
    vars(host.database).update(outage)
    host.waits()
    host.restart()
    assert "no file" in str(host.waits())
    assert not host.put(host="db2", password=host.database.password).findings.warnings


def test_a_step_that_needs_the_server_counts_only_for_a_change_from_before_the_outage(host):
    make_untried(host, {"db3", "db4"}, "an unknown CA")
    host.waits(host="db3")
    host.database.addresses = set()
    host.waits()
    assert host.put(host="db4").findings.warnings and "db4" in host.file


def test_an_outage_holds_no_value_for_a_step_at_which_the_value_in_force_has_stopped(host):
    make_untried(host, untried := {"db3", "db4"}, "no file")
    host.put(host="db3", force=True)
    untried.remove("db3")
    assert host.put(host="db4").findings.warnings and "db4" in host.file


def test_a_rejected_old_password_releases_no_standby(host):
    host.database.standbys, host.database.password = {"db2"}, "second-secret"
    assert "no writes" in str(host.waits(host="db2", password="second-secret"))


def test_untried_values_keep_what_the_last_working_value_could_do(host):
    make_untried(host, {"db3", "db4"})
    host.put(host="db3")
    host.put(host="db4")
    host.restart()
    host.database.standbys = {"db2"}
    assert "no writes" in str(host.waits(host="db2"))
    assert not host.put(host="db1").findings.warnings


def test_a_doubt_that_an_earlier_release_has_not_looked_for_stops_nothing(host):
    (saved,) = host.folder.rglob("targets.json")
    saved.write_text(saved.read_text().replace('"plugin": "db"', '"plugin": "database"'))
    host.database.standbys = {"db1", "db2"}
    host.put(host="db2")
    assert "db2" in host.file


def test_no_doubt_holds_up_a_password_that_has_replaced_the_old_one(host):
    host.database.standbys, host.database.password = {"db1"}, "second-secret"
    host.put(password="second-secret")
    assert "second-secret" in host.file


def test_a_doubt_that_the_value_in_force_has_lost_counts_again(host):
    host.database.standbys = {"db2"}
    host.put(host="db2", force=True)
    host.put()
    host.database.standbys = {"db1"}
    host.waits(host="db1")


def test_a_command_that_passes_with_the_file_before_the_first_apply_has_worked(tmp_path):
    host = Host(tmp_path, '[probe]\ncmd = "grep -q good {{src}}"')
    (tmp_path / "app.conf").write_text("good by hand")
    host.waits(value="bad")
    (tmp_path / "app.conf").write_text("poor by hand")
    shutil.rmtree(tmp_path / "state")
    host.restart('[probe]\ncmd = "grep -q good {{src}}"')
    assert host.put().findings.warnings and "bad" in host.file


def test_an_old_primary_that_has_become_a_standby_is_no_way_back(host):
    old = host.applier.manifest(host.resource).current
    host.put(host="db2")
    host.database.standbys = {"db1"}
    (failure,) = host.context.prober(host.resource).failures(old, dict)
    assert str(failure) == "database: db1: it takes no writes"


def test_a_forced_change_warns_until_it_works_and_stops_no_other(host):
    host.waits(host="db3")
    assert "db3: connection refused" in host.put(force=True).findings.warnings[0]
    assert host.put(other="x").findings.warnings and host.file.startswith("db3 x")
    host.database.addresses.add("db3")
    assert not host.put().findings.warnings


def test_what_has_never_worked_is_applied_with_a_warning(tmp_path):
    host = Host(tmp_path)
    for address in ("db3", "db4"):
        assert (
            f"{address}: connection refused"
            in host.put(host=address, password="first-secret").findings.warnings[0]
        )
        assert address in host.file
    host.database.addresses.add("db4")  # No pass has seen that.
    host.waits(host="db5")


def test_a_resource_is_probed_once_when_it_gets_its_probe(tmp_path):
    host = Host(tmp_path, probe=OFF)
    host.put(host="db1", password="first-secret")
    assert not host.database.logins
    for _ in range(2):
        host.restart()
        host.put()
    assert len(host.database.logins) == 1
    host.waits(password="wrong-secret")


def test_a_password_may_be_written_early_and_is_sent_rarely(host):
    began = host.now
    error = host.waits(password="second-secret")
    assert "secret" not in str(error) and "db1" in str(error)
    while host.now < began + 60:
        host.now += error.pause_s
        error = host.waits()
    assert host.database.count("second-secret") == 3 and error.pause_s < 7
    host.database.password = "second-secret"
    host.put()
    assert "second-secret" in host.file


def test_a_login_that_never_works_is_sent_rarely(tmp_path):
    host = Host(tmp_path)
    for _ in range(60):
        assert host.put(host="db1", password="only-for-the-application").findings.warnings
        host.now += 60
    assert len(host.database.logins) < 10


def test_a_plan_through_the_store_sends_no_password_to_a_new_address(host):
    memory, before = ProbeMemory(), list(host.database.logins)
    assert not host.plan(memory, host="db2").waits
    answer = document_of(host.plan(memory, host="db3"), has_secrets=True)
    assert "db3: connection refused" in answer["error"] and host.database.logins == before
    for number in range(20):
        host.plan(memory, password=f"guess-{number}")
    assert sum(password.startswith("guess") for _, password in host.database.logins) == 3
    assert "wrong password" in host.plan(memory, password="guess-0").waits


def test_a_plan_on_the_host_warns_and_changes_nothing(host):
    before = {path: path.read_bytes() for path in host.folder.rglob("*") if path.is_file()}
    preview = host.plan(password="wrong-secret")
    assert preview.error is None and "wrong password" in preview.plan.warnings[0]
    assert not host.plan(host="db2").plan.warnings
    assert before == {path: path.read_bytes() for path in host.folder.rglob("*") if path.is_file()}


def test_earlier_files_can_be_probed(host):
    first = host.applier.manifest(host.resource).current
    host.put(host="db2")
    host.restart()
    prober, second = host.context.prober(host.resource), host.applier.manifest(host.resource).current
    assert not prober.failures(first)
    host.database.addresses = {"db2"}
    assert [probe.address for probe in prober.failures(first, instead_of=second)] == ["db1"]
    assert not prober.failures(second) and not prober.failures(first, instead_of=first)


def test_without_sensitive_backups_no_password_is_saved(tmp_path):
    host = Host(tmp_path, head="[safety]\nsensitive_backups = false\n")
    host.put(host="db1", password="first-secret")
    host.waits(password="wrong-secret")
    saved = [path for path in (tmp_path / "state").rglob("*") if path.is_file()]
    assert not [path for path in saved if b"first-secret" in path.read_bytes()]


def test_damaged_targets_are_found_again(host):
    (host.folder / "state/resources/app/targets.json").write_text('{"a": [{')
    host.waits(host="db3")


@pytest.mark.parametrize("probe", ["", OFF])
def test_only_a_resource_with_a_probe_keeps_its_last_key(tmp_path, probe):
    host = Host(tmp_path, probe)
    host.put(only="x")
    if probe != OFF:
        assert "there is none below /app" in str(host.waits(only=None))
    host.put(only=None, force=probe != OFF)
    assert host.file == "."


def test_keys_with_a_lease_may_end_but_not_be_mislaid(tmp_path):
    host = Host(tmp_path)
    host.put(only="x", leased=True)
    with pytest.raises(ProbeError):
        host.applier.run(replace(host.resource, prefix="/ap"), Snapshot(7, host.revision, {}))
    host.put(only=None)
    assert host.file == "."


def test_a_command_sees_the_new_files(tmp_path):
    host = Host(tmp_path, f'[probe]\ncmd = "cat {{{{src}}}} >>{tmp_path}/seen; ! grep bad $AGENT_SRC"')
    host.put(value="good", other="x")
    assert str(host.waits(value="bad-secret")).endswith("command: exit status 1")
    seen = (tmp_path / "seen").read_text()
    assert "bad-secret" in seen
    assert not host.plan(ProbeMemory(), value="elsewhere").waits
    assert (tmp_path / "seen").read_text() == seen
    host.put(value="better")
    assert "better" in host.file


def test_a_command_that_cannot_be_started_stops_nothing(tmp_path):
    host = Host(tmp_path, '[probe]\ncmd = "true"')
    host.put(value="a")
    host.restart('[probe]\ncmd = ["/nowhere/probe"]')
    assert "cannot be tried" in host.put(value="b").findings.warnings[0] and "b" in host.file


@pytest.mark.parametrize("on_error", ["hold", "exit"])
def test_the_running_agent_applies_a_waiting_change_by_itself(tmp_path, monkeypatch, on_error):
    host, store = Host(tmp_path, head=f'[commands]\non_error = "{on_error}"\n'), MemoryStore()
    store.put({"/app/host": "db1", "/app/password": "first-secret"})
    with running(monkeypatch, host.config, store, host.database) as agent:
        agent.wait(state=State.APPLIED)
        store.put({"/app/host": "db3"})
        assert "db3: connection refused" in agent.wait(state=State.WAITING_PROBE).error
        host.database.addresses.add("db3")
        agent.wait(state=State.APPLIED)
    assert "db3" in host.file


@pytest.mark.parametrize("is_old_one_dead", [False, True])
def test_no_rollback_goes_to_a_value_that_fails_its_probe(host, is_old_one_dead):
    refuses = host.folder / "refuses"
    host.restart(f'[probe]\n[reload]\ncmd = "! (grep -q db2 {host.folder}/app.conf && test -e {refuses})"')
    host.put()
    refuses.touch()
    if not is_old_one_dead:
        assert host.put(host="db2").kind == "rolled_back" and "db1" in host.file
        return
    host.database.addresses.remove("db1")
    with pytest.raises(
        ReloadError, match="the new files stay, because the old ones fail their probe: database"
    ):
        host.put(host="db2")
    refuses.unlink()
    host.now += 60
    assert host.put().kind == "resumed" and "db2" in host.file


def test_a_repair_does_not_bring_back_a_value_that_fails(host):
    (host.folder / "app.conf").write_text("a working password, by hand")
    host.database.password = "rotated"
    assert "wrong password" in str(host.waits())
    assert host.put(password="rotated").kind == "applied" and "rotated" in host.file


def test_an_edited_file_gets_no_dead_login_with_another_change(tmp_path):
    host = Host(tmp_path)
    host.put(host="db1", password="first-secret")
    host.database.password = "changed-by-hand"
    (tmp_path / "app.conf").write_text(host.file.replace("first-secret", "changed-by-hand"))
    assert "wrong password" in str(host.waits(workers="4"))
    host.put(password="changed-by-hand")
    assert host.file == "db1 changed-by-hand 4 ."
