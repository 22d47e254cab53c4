"""Single stories in `unit_world.py` that random ones do not reach."""

from dataclasses import replace

import pytest

from etcd_agent.errors import FilesError
from etcd_agent.model.settings import Health, Reload, Rollback, Template
from etcd_agent.process.commands import Result
from etcd_agent.systemd import units
from tests.properties.unit_world import DEST, RESOURCE, UnitWorld

NOTE = Template("note", "/out/note", contents='{{ getv("/note") }}', action="none")
WITH_NOTE = replace(RESOURCE, keys=("/value", "/note"), templates=(*RESOURCE.templates, NOTE))


@pytest.fixture
def running(monkeypatch):
    """Makes a world whose application runs with a good value."""

    def make(resource, **habits):
        monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
        world = UnitWorld(0, resource)
        application = world.application
        usual = {"start_s": 0.5, "notifies": False, "restarts_itself": False, "exits_on_trouble": False}
        vars(application).update(usual | habits)
        monkeypatch.setattr("etcd_agent.process.commands.run", application.run)
        monkeypatch.setattr(units, "time", world)
        world.store.put("/p/note", "first")
        world.put("good")
        world.run(20.0)
        application.start()
        world.run(500.0)
        assert application.answer == world.value
        return world, application

    return make


def put_note(world, text):
    world.store.put("/p/note", text)
    world.scheduler.changed(world.resource, world.now)


def test_a_file_without_an_action_does_not_cancel_the_reload_after_a_start(running):
    world, application = running(replace(WITH_NOTE, health=Health()), notifies=True, start_s=70.0)
    application.start()
    world.put("good")
    world.run(6.0)
    put_note(world, "second")
    world.run(1000.0)
    assert application.answer == world.value


@pytest.mark.parametrize("note", ["second", ""], ids=["applied", "refused"])
def test_a_crash_on_probation_is_rolled_back_and_logged_after_another_change(running, caplog, note):
    world, application = running(WITH_NOTE)
    before = application.answer
    world.put("good at first")
    world.run(8.0)
    put_note(world, note)
    world.run(1000.0)
    assert application.answer == before and "rolled back" in caplog.text


def test_an_outage_that_has_ended_does_not_excuse_a_bad_template(running):
    world, application = running(RESOURCE)
    start = application.start

    def start_without_database():
        application.has_database = False
        return start()

    application.start = start_without_database
    world.put("good")
    world.run(1.0)
    assert "with the old files" in world.status.error
    application.start, application.has_database = start, True
    world.now += 200.0
    world.resource = replace(RESOURCE, templates=(Template("app", DEST, contents="bad"),))
    world.config = replace(world.config, resources=(world.resource,))
    world.start_agent()
    world.run(1000.0)
    assert application.answer


def fill_disk(world):
    prepare = world.files.prepare

    def full(states):
        if DEST in states:
            raise FilesError("no space left on device")
        return prepare(states)

    world.files.prepare = full


def test_failed_swaps_do_not_renew_the_restarts(running, monkeypatch):
    world, application = running(RESOURCE)

    def run(command, **options):
        result = application.run(command, **options)
        return Result(1, "failed") if {"restart", "try-restart"} & set(command) else result

    monkeypatch.setattr("etcd_agent.process.commands.run", run)
    world.put("good")
    world.run(1000.0)
    fill_disk(world)
    world.put("good")
    world.run(2000.0)
    assert application.disturbances[world.value] <= 4


def test_failed_swaps_keep_the_saved_generations(running):
    world, _ = running(RESOURCE)
    first = world.text
    world.put("good")
    world.run(200.0)
    fill_disk(world)
    world.put("good")
    world.run(1000.0)
    saved = [generation.states[DEST] for generation in world.applier.history(world.resource)]
    assert first.encode() in [each.content for each in saved if each]


def test_refused_keys_do_not_cancel_the_reload_after_a_start(running):
    resource = replace(WITH_NOTE, health=Health(), rollback=Rollback(enabled=False))
    world, application = running(resource, notifies=True, start_s=70.0)
    application.start()
    world.put("good")
    world.run(6.0)
    put_note(world, "")
    world.run(1000.0)
    assert application.answer == world.text


def test_a_rollback_by_hand_without_the_store_holds_the_failed_keys(running):
    resource = replace(RESOURCE, rollback=Rollback(enabled=False))
    world, application = running(resource, notifies=True, exits_on_trouble=True)
    before = application.answer
    world.put("bad")
    world.run(4.0)
    world.applier.roll_back(resource, None)
    assert world.text == before
    world.run(1000.0)
    assert (world.text, application.answer) == (before, before)


def test_a_late_rollback_keeps_an_edit_of_a_file_that_the_apply_has_not_changed(running):
    world, application = running(replace(WITH_NOTE, drift="ignore"))
    before = application.answer
    world.put("good at first")
    world.run(4.0)
    edited = {"/out/note": replace(world.files.read("/out/note"), content=b"by hand")}
    world.files.prepare(edited)
    world.files.commit_all(edited, lambda dest: False)
    assert world.files.read("/out/note").content == b"by hand"
    world.run(500.0)
    assert application.answer == before
    assert world.files.read("/out/note").content == b"by hand"


def test_disabling_the_rollback_holds_for_files_on_probation(running):
    world, _ = running(RESOURCE)
    world.put("good at first")
    world.run(4.0)
    world.resource = replace(RESOURCE, rollback=Rollback(enabled=False))
    world.config = replace(world.config, resources=(world.resource,))
    world.start_agent()
    world.run(300.0)
    assert world.text == world.value


def test_a_shutdown_during_the_rollback_is_no_evidence_against_the_old_files(running, monkeypatch):
    world, application = running(RESOURCE, notifies=True, exits_on_trouble=True)
    before = application.answer

    def refuse_the_old_files(command, **options):
        is_rollback = "restart" in command and world.text == before
        return Result(1, "shutting down") if is_rollback else application.run(command, **options)

    monkeypatch.setattr("etcd_agent.process.commands.run", refuse_the_old_files)
    world.put("bad")
    world.run(1.0)
    assert "with the old files" in world.status.error
    monkeypatch.setattr("etcd_agent.process.commands.run", application.run)
    application.is_stopped = True
    world.start_agent()
    world.run(4.0)
    application.start()
    world.run(1000.0)
    assert application.answer == before


def test_a_reload_that_is_added_after_a_bad_change_is_rolled_back(running):
    world, application = running(replace(RESOURCE, reload=Reload(), health=Health()), exits_on_trouble=True)
    before = application.answer
    world.put("bad")
    world.run(20.0)
    world.resource = RESOURCE
    world.config = replace(world.config, resources=(RESOURCE,))
    world.start_agent()
    world.run(1000.0)
    assert (application.answer, world.text) == (before, before)


def test_a_file_that_someone_has_written_before_its_key_is_still_loaded(running):
    world, application = running(RESOURCE)
    world.put("good")
    world.files.files[DEST] = replace(world.files.read(DEST), content=world.value.encode())
    world.run(200.0)
    assert application.answer == world.value
