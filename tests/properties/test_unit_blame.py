"""Which change a late crash takes back in `unit_world.py`, after an undo and with two resources."""

from dataclasses import replace

import pytest

from etcd_agent.model.gate import ApplyKind, ApplyStep
from etcd_agent.model.settings import Reload, Rollout, Template
from etcd_agent.systemd import units
from tests.properties.unit_world import RESOURCE, UnitWorld

SETTINGS = replace(
    RESOURCE,
    name="settings",
    keys=("/cache",),
    templates=(Template("settings", "/out/settings", contents='{{ getv("/cache") }}'),),
)


class Group:
    """A gate that applies the present keys as a step of `kind`."""

    kind, is_catching_up = ApplyKind.CHANGE, False

    def reconcile(self, resource, snapshot, observe, apply, force):
        return apply(
            ApplyStep(resource, snapshot, self.kind, is_present=True, is_catching_up=self.is_catching_up)
        )

    def rendered(self, resource, files_hash): ...


class Shop(UnitWorld):
    """The application also has settings. With a huge cache it crashes; `values` are those of its starts."""

    def __init__(self, monkeypatch, action, restarts_itself):
        super().__init__(
            0,
            replace(RESOURCE, rollout=Rollout(group="web")),
            (replace(SETTINGS, reload=Reload(unit="app.service", action=action)),),
        )
        self.gate, self.values = Group(), []
        self.start_agent()
        application = self.application
        vars(application).update(
            start_s=0.5, notifies=False, restarts_itself=restarts_itself, exits_on_trouble=False
        )
        self._start, application.start = application.start, self._start_with_settings
        monkeypatch.setattr("etcd_agent.process.commands.run", self._run_command)
        monkeypatch.setattr(units, "time", self)
        self.put_cache("small")
        self.put("good")
        self.run(20.0)
        application.start()
        self.run(500.0)

    @property
    def cache(self):
        return self.files.read("/out/settings").content.decode()

    def put_cache(self, size):
        self.store.put("/p/cache", size)
        self.scheduler.changed(self.others[0], self.now)

    def _start_with_settings(self, at=None):
        is_allowed = self._start(at)
        self.values.append(self.text)
        if self.cache == "huge":
            self.application.exits_at = self.application.started_at + 10.0
        return is_allowed

    def _run_command(self, command, **options):
        if "reload" in " ".join(command) and self.cache == "huge":
            self.application.exits_at = self.now + 10.0
        return self.application.run(command, **options)


@pytest.fixture(params=["restart", "reload", "restart, Restart=", "reload, Restart="])
def shop(request, monkeypatch):
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    return Shop(monkeypatch, request.param.split(",")[0], "Restart=" in request.param)


def change(shop):
    shop.put("good")
    shop.run(6.0)


def undo(shop):
    change(shop)
    shop.run(500.0)
    shop.gate.kind = ApplyKind.RESTORE
    change(shop)
    shop.gate.kind = ApplyKind.REPAIR


def revert(shop, changes=1):
    before = shop.text
    for _ in range(changes):
        change(shop)
    shop.store.put("/p/value", before)
    shop.scheduler.changed(shop.resource, shop.now)
    shop.run(6.0)


def revert_two(shop):
    revert(shop, changes=2)


def revert_of_settings(shop):
    change(shop)
    for size in ("large", "small"):
        shop.put_cache(size)
        shop.run(4.0)


def rollback(shop):
    shop.put("bad")
    shop.run(6.0)


@pytest.mark.parametrize("restarts_agent", [False, True])
@pytest.mark.parametrize("earlier", [change, undo, revert, revert_of_settings, rollback])
def test_a_crash_takes_back_only_the_newest_change(shop, earlier, restarts_agent):
    earlier(shop)
    database, shop.values = shop.text, []
    shop.put_cache("huge")
    shop.run(4.0)
    if restarts_agent:
        shop.start_agent()
    shop.run(600.0)
    assert (set(shop.values), shop.cache, shop.application.answer) == ({database}, "small", database)


@pytest.mark.parametrize("earlier", [undo, revert, revert_two])
def test_an_undone_value_is_no_way_back(shop, earlier):
    earlier(shop)
    database, shop.values, application = shop.text, [], shop.application
    application.exits_on_trouble, application.has_database, application.exits_at = True, False, shop.now
    shop.run(100.0)
    application.has_database = True
    shop.run(600.0)
    assert (set(shop.values), application.answer) == ({database}, database)


def test_a_crash_by_a_setting_during_an_undo_does_not_cancel_the_undo(shop):
    change(shop)
    shop.put_cache("huge")
    shop.run(4.0)
    shop.gate.kind, shop.values, shop.application.start_s = ApplyKind.RESTORE, [], 20.0
    change(shop)
    shop.gate.kind = ApplyKind.REPAIR
    shop.run(600.0)
    assert (set(shop.values), shop.cache, shop.application.answer) == ({shop.value}, "small", shop.value)


def test_an_undo_that_breaks_the_service_by_itself_is_rolled_back(shop):
    before, shop.gate.kind, shop.application.exits_on_trouble = shop.text, ApplyKind.RESTORE, True
    shop.put("bad")
    shop.run(600.0)
    assert shop.application.answer == before


def test_a_repair_does_not_await_the_start_of_a_unit_that_has_crashed(shop):
    application, began = shop.application, shop.now
    application.dead_values.add(shop.text)
    application.start()
    application.exits_at = began + 5.0
    change(shop)
    assert application.answer == shop.value and application.started_at - began < 10.0


def test_if_the_older_change_is_the_cause_the_newer_change_comes_back(shop):
    before = shop.text
    shop.put("good at first")
    shop.run(2.0)
    shop.put_cache("large")
    shop.run(1000.0)
    assert (shop.application.answer, shop.cache) == (before, "large")


def test_a_host_that_catches_up_keeps_its_way_back(shop):
    shop.application.restarts_itself = False
    before = shop.text
    shop.gate.kind, shop.gate.is_catching_up = ApplyKind.RESTORE, True
    change(shop)
    shop.gate.kind = ApplyKind.REPAIR
    assert shop.text != before
    shop.application.exits_at = shop.now + 2.0
    shop.run(8.0)
    assert shop.values[-1] == before
