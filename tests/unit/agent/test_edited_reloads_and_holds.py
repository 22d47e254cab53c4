"""A hold is about keys and templates, and APPLIED about the service that the resource names today."""

import os
import time
from dataclasses import replace

import pytest

from etcd_agent import Activity, ServiceState, hookimpl
from etcd_agent.apply.installer import Installer
from etcd_agent.model.gate import WaitNotice
from etcd_agent.model.results import APPLIED, HELD, RESUMED, ROLLED_BACK, UNCHANGED, WAITING, PassOutcome
from etcd_fleet.protocol.codes import WaitReason
from tests.unit.agent.support import KEY, Host, configure, make_applier, snapshot

TEMPLATE = '{{ getv("/value") }} {{ getenv("RELEASE") }}\n'


@pytest.fixture
def host(tmp_path, monkeypatch):
    """A host whose template gives other bytes when the variable RELEASE changes."""
    monkeypatch.setenv("RELEASE", "old")
    host = Host(tmp_path, configure(tmp_path))
    (tmp_path / "templates/a.j2").write_text(TEMPLATE)
    assert host.apply("good") == APPLIED
    return host


def hold(host, how):
    """Have a new value held, and return it."""
    value = "BAD" if how == "failure" else "unwanted"
    host.apply(value)
    if how == "by hand":
        host.applier.roll_back(host.resource, None, snapshot({KEY: value}, host.revision))
    assert host.text == "good old\n"
    return value


def as_an_earlier_release_stores_it(host):
    folder = host.folder / "state/resources/app"
    (folder / "service.json").unlink()
    for path in (host.resource.source, host.folder / "templates/a.j2"):
        os.utime(path, (0, time.time() - 120))
    os.utime(folder / "manifest.json", (0, time.time() - 60))


def restart(host, config=None, service=None):
    host.config = config or host.config
    host.resource = host.config.resources[0]
    host.applier, host.executor = make_applier(host.config, service or host.service)


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("how", ["failure", "by hand"])
def test_other_bytes_from_the_same_keys_end_no_hold(host, monkeypatch, how, is_old):
    value = hold(host, how)
    if is_old:
        as_an_earlier_release_stores_it(host)
    for release in ("new", "newer"):
        monkeypatch.setenv("RELEASE", release)
        restart(host)
        plan = host.applier.plan(host.resource, snapshot({KEY: value}, host.revision))
        assert host.applier.hold_of(host.resource, plan)
        assert (host.again(value), host.text) == (HELD, "good old\n")
    assert (host.apply("better"), host.text) == (APPLIED, "better newer\n")


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("how", ["failure", "by hand"])
def test_an_edit_of_the_template_takes_no_stopped_value_along(host, how, is_old):
    value = hold(host, how)
    if is_old:
        as_an_earlier_release_stores_it(host)
    (host.folder / "templates/a.j2").write_text('{{ getv("/value") | lower }}\n')
    restart(host)
    assert (host.again(value), host.text) == (HELD, "good\n")


@pytest.mark.parametrize("how", ["failure", "by hand"])
@pytest.mark.parametrize("edit", ['mode = "0640"', '[[template]]\ncontents = "more"\ndest = "FOLDER/more"'])
def test_other_settings_bring_no_withdrawn_value_back(host, how, edit):
    value = hold(host, how)
    restart(host, configure(host.folder, template=edit.replace("FOLDER", str(host.folder))))
    (host.folder / "templates/a.j2").write_text(TEMPLATE)
    assert (host.again(value), host.text) == (HELD, "good old\n")


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_rollback_restores_what_was_applied_and_not_a_later_edit(host, is_deleted):
    file = host.folder / "a.conf"
    file.unlink() if is_deleted else file.write_text("SICK by hand")
    restart(host)
    assert (host.apply("BAD"), host.text) == (ROLLED_BACK, "good old\n")
    assert host.service.running == {str(file): b"good old\n"}
    assert is_deleted or host.applier.history(host.resource)[-1].states[str(file)].content == b"SICK by hand"


@pytest.mark.parametrize("how", ["failure", "by hand"])
def test_a_deleted_file_comes_back_during_a_hold(host, how):
    value = hold(host, how)
    (host.folder / "a.conf").unlink()
    restart(host)
    reloads = host.service.reloads
    assert [host.again(value), host.again(value)] == [RESUMED, HELD]
    assert (host.text, host.service.reloads) == ("good old\n", reloads + 1)


def test_the_deletion_of_an_older_key_ends_a_hold(host):
    (host.folder / "templates/a.j2").write_text('{{ getv("/value") }} {{ getv("/value/more", "") }}\n')
    assert host.applier.run(host.resource, snapshot({KEY: "new"}, 20)).kind == APPLIED
    both = snapshot({KEY: "new", f"{KEY}/more": "BAD"}, 21)
    assert host.applier.run(host.resource, both).kind == ROLLED_BACK
    assert host.applier.run(host.resource, snapshot({KEY: "new"}, 21)).kind == UNCHANGED


def test_a_failure_that_no_key_has_caused_holds_only_its_bytes(host, monkeypatch):
    for path in (host.resource.source, host.folder / "templates/a.j2"):
        os.utime(path, (0, 500))  # the applier's clock says 1000
    monkeypatch.setenv("RELEASE", "BAD")
    assert [host.again("good"), host.again("good")] == [ROLLED_BACK, HELD]
    monkeypatch.setenv("RELEASE", "new")
    assert (host.again("good"), host.text) == (APPLIED, "good new\n")


def test_a_bad_edit_of_a_template_stays_held_with_other_bytes(host, monkeypatch):
    (host.folder / "templates/a.j2").write_text(f"BAD {TEMPLATE}")
    assert host.again("good") == ROLLED_BACK
    monkeypatch.setenv("RELEASE", "new")
    restart(host)
    assert host.again("good") == HELD


def with_command(host, word):
    """Reload the configuration with a command that logs this word."""
    extra = f'[reload]\ncmd = "echo {word} >>{host.folder}/reloads"' if word else ""
    restart(host, configure(host.folder, extra))


def test_an_added_or_changed_command_is_run_once(tmp_path):
    host = Host(tmp_path, configure(tmp_path))
    host.apply("one")
    for word in ("first", "second"):
        with_command(host, word)
        assert [host.again("one"), host.again("one")] == [RESUMED, UNCHANGED]
    with_command(host, "")
    assert [host.again("one"), host.apply("two")] == [UNCHANGED, APPLIED]
    with_command(host, "second")
    assert host.again("two") == RESUMED
    assert (tmp_path / "reloads").read_text().split() == ["first", "second", "second"]
    assert "echo" not in (tmp_path / "state/resources/app/service.json").read_text()


def test_a_command_is_run_for_a_file_that_someone_has_written_before_its_key(tmp_path):
    host = Host(tmp_path, configure(tmp_path))
    with_command(host, "first")
    host.apply("one")
    (tmp_path / "a.conf").write_text(host.text.replace("one", "two"))
    assert [host.apply("two"), host.again("two")] == [RESUMED, UNCHANGED]
    assert (tmp_path / "reloads").read_text().split() == ["first", "first"]


def test_an_upgrade_reloads_nothing(tmp_path):
    host = Host(tmp_path, configure(tmp_path))
    with_command(host, "first")
    host.apply("one")
    as_an_earlier_release_stores_it(host)
    restart(host)
    assert host.again("one") == UNCHANGED
    with_command(host, "second")
    assert host.again("one") == RESUMED


class Unit:
    """A unit that the test starts, and whose reloads it counts."""

    def __init__(self, activity, age_s):
        self.state = ServiceState("app.service", activity, pid=7, start_timeout_s=90.0, age_s=age_s)
        self.reloads = 0

    @hookimpl
    def agent_observe(self):
        return self.state

    @hookimpl
    def agent_reload(self):
        self.reloads += 1
        return "reloaded"


@pytest.mark.parametrize(
    ("activity", "age_s", "reloads"),
    [(Activity.RUNNING, 600.0, 1), (Activity.RUNNING, 400.0, 0), (Activity.STOPPED, None, 0)],
)
def test_a_new_unit_is_reloaded_only_if_it_is_older_than_the_files(tmp_path, activity, age_s, reloads):
    host, unit = Host(tmp_path, configure(tmp_path)), Unit(activity, age_s)
    host.apply("one")
    os.utime(tmp_path / "a.conf", (0, 500))  # the applier's clock says 1000
    restart(host, service=unit)
    host.again("one")
    assert (host.again("one"), unit.reloads) == (UNCHANGED, reloads)


def test_in_a_group_a_changed_reload_needs_a_slot(tmp_path):
    class Group:
        notice = WaitNotice(WaitReason.SLOT, "slot: 1 of 1 taken")

        def acquire(self, resource, revision):
            return self.notice

    def follow_up():
        installer = Installer(replace(host.executor.begin(host.resource).work, gate=group))
        return installer.follow_up(PassOutcome(UNCHANGED, host.revision)).kind

    host, group = Host(tmp_path, configure(tmp_path)), Group()
    host.apply("one")
    with_command(host, "first")
    assert follow_up() == WAITING and not (tmp_path / "reloads").exists()
    group.notice = None
    assert follow_up() == RESUMED and (tmp_path / "reloads").read_text() == "first\n"
