"""After an edit of a resource, its files are known by their destinations, and its state by its files."""

from __future__ import annotations

import os
import stat
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from etcd_agent.apply.files.plan import diff
from etcd_agent.daemon.scheduler import Scheduler
from etcd_agent.hooks.specs import hookimpl
from etcd_agent.model.results import APPLIED, HELD, ROLLED_BACK, Applied, PassOutcome, Problem
from etcd_agent.model.settings import Health, Resource, Retry, Template
from tests.unit.agent.support import Service, load_config, make_applier, snapshot

KEYS = {"/v": "1", "/sites/a": "1"}


class Daemon(Service):
    """A service that notes the action of each reload, and must be able to read the file ``needs``."""

    def __init__(self) -> None:
        super().__init__()
        self.actions: list[str | None] = []
        self.needs: Path | None = None

    @hookimpl
    def agent_health(self, applied: Applied) -> Problem | None:
        if self.needs is not None and not self.needs.stat().st_mode & stat.S_IROTH:
            return Problem("cannot read its file")
        return super().agent_health(applied)

    @hookimpl
    def agent_reload(self, resource: Resource, applied: Applied) -> str | None:
        self.actions.append(applied.action)
        return super().agent_reload(resource, applied)


class Host:
    """A host whose resource is replaced by ``edit``. Its files are in ``out``."""

    def __init__(self, folder: Path) -> None:
        self.config, self.service, self.out = load_config(folder, {}, {}), Daemon(), folder / "out"
        self.out.mkdir()
        self.keys = snapshot(KEYS)

    def fixed(self, name: str, **more: Any) -> Template:
        return Template(name, f"{self.out}/{name}", contents="{{ getv('/v') }}", **more)

    def each(self, pattern: str, **more: Any) -> Template:
        settings = {"contents": "{{ item.value }}", "for_each": "/sites/*", "prune": True, **more}
        return Template(pattern, f"{self.out}/" + pattern.replace("*", "{{ item.name }}"), **settings)

    def edit(self, *templates: Template, beside: tuple[Resource, ...] = (), **changes: Any) -> None:
        resource = Resource("app", "app.toml", "", ("/v", "/sites"), templates, health=Health(retries=0))
        self.resource = replace(resource, **changes)
        config = replace(self.config, resources=(self.resource, *beside))
        self.applier, _ = make_applier(config, self.service)

    def apply(self, keys: dict[str, str] | None = None) -> str:
        if keys is not None:
            self.keys = snapshot(keys, self.keys.revision + 1)
        return self.applier.run(self.resource, self.keys).kind

    def roll_back(self, number: int | None = None) -> PassOutcome:
        return self.applier.roll_back(self.resource, number, self.keys)

    def files(self) -> dict[str, str]:
        return {path.name: path.read_text() for path in self.out.iterdir()}

    def mode(self, name: str) -> int:
        return stat.S_IMODE((self.out / name).stat().st_mode)

    def states(self) -> list[str]:
        return sorted(os.listdir(f"{self.config.state_dir}/resources"))


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


@pytest.mark.parametrize("pattern", ["*.conf", "{{ item.name | upper }}.conf"])
@pytest.mark.parametrize("keys", [KEYS, {"/v": "1"}])
def test_the_file_of_a_removed_template_stays(host: Host, pattern: str, keys: dict[str, str]) -> None:
    host.edit(host.fixed("main.conf"), host.each(pattern))
    host.apply(keys)
    before = host.files()
    host.edit(host.each(pattern))
    host.apply()
    assert host.files() == before


@pytest.mark.parametrize("pattern", ["up-*.conf", "{{ item.name | upper }}.conf"])
def test_the_last_file_is_pruned_after_reordering_and_a_secret_is_not_shown(host: Host, pattern: str) -> None:
    kept, pruned = host.each("*.conf", prune=False), host.each(pattern, sensitive=True)
    host.edit(kept, pruned)
    host.apply({"/v": "1", "/sites/a": "swordfish"})
    host.edit(pruned, kept)
    shown = diff(host.applier.plan(host.resource, snapshot({"/v": "1"}, 20)))
    assert "remove (sensitive" in shown and "-swordfish" not in shown
    host.apply({"/v": "1"})
    assert list(host.files()) == ["a.conf"]


def test_the_files_of_an_earlier_pattern_are_pruned_and_come_back_with_a_rollback(host: Host) -> None:
    host.edit(host.each("old-*"))
    host.apply()
    host.edit(host.fixed("main"), host.each("new-*"))
    host.apply()
    assert sorted(host.files()) == ["main", "new-a"]
    host.roll_back()
    assert sorted(host.files()) == ["old-a"]


def test_the_files_of_an_earlier_prefix_are_pruned(host: Host) -> None:
    host.edit(host.each("*.conf"), prefix="/test")
    host.apply({"/test/sites/a": "1"})
    host.edit(host.each("*.conf"), prefix="/live")
    host.apply({"/live/sites/b": "1"})
    assert list(host.files()) == ["b.conf"]


@pytest.mark.parametrize("is_new", [False, True])
def test_a_rollback_has_the_action_of_its_apply(host: Host, is_new: bool) -> None:
    restarting = host.fixed("port", action="restart")
    host.edit(host.fixed("main") if is_new else restarting)
    host.apply()
    host.edit(host.fixed("main"), restarting)
    assert host.apply({"/v": "SICK"}) == ROLLED_BACK
    assert host.service.actions[1:] == ["restart", "restart"]


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_rollback_leaves_a_released_file_alone_and_says_so(host: Host, is_applied: bool) -> None:
    host.edit(host.fixed("users.conf"), host.fixed("main"), host.each("*.conf"))
    host.apply()
    host.apply({**KEYS, "/v": "2"})
    host.edit(host.each("*.conf"), host.fixed("main"))
    if is_applied:
        host.apply()
    (host.out / "users.conf").write_text("by hand")
    (warning,) = host.roll_back().findings.warnings
    assert "users.conf is not restored" in warning
    assert host.files() == {"users.conf": "by hand", "main": "1", "a.conf": "1"}


@pytest.mark.parametrize("first", ["mine", "2"])
def test_a_rollback_keeps_a_file_that_was_there_before_its_template(host: Host, first: str) -> None:
    (host.out / "users").write_text(first)
    host.edit(host.fixed("main"))
    host.apply()
    host.apply({"/v": "2"})
    host.edit(host.fixed("main"), host.fixed("users"))
    host.apply()
    host.roll_back(2)
    assert host.files() == {"main": "1", "users": first}


@pytest.mark.parametrize("stricter", [{"mode": 0o600}, {"sensitive": True}])
@pytest.mark.parametrize("value", ["2", "SICK"])
def test_a_rollback_keeps_a_stricter_mode(host: Host, stricter: dict[str, Any], value: str) -> None:
    host.edit(host.fixed("users"))
    host.apply()
    host.edit(host.fixed("users", **stricter))
    if host.apply({"/v": value}) == APPLIED:
        host.roll_back()
    assert (host.files(), host.mode("users")) == ({"users": "1"}, 0o600)


@pytest.mark.parametrize(("value", "reloads"), [("1", 2), ("2", 3)])
def test_a_mode_that_locks_the_service_out_is_rolled_back(host: Host, value: str, reloads: int) -> None:
    host.edit(host.fixed("main"))
    host.apply()
    host.service.needs, host.service.reloads = host.out / "main", 0
    host.edit(host.fixed("main", mode=0o600))
    assert host.apply({"/v": value}) == ROLLED_BACK
    assert (host.files(), host.mode("main"), host.service.reloads) == ({"main": "1"}, 0o644, reloads)
    assert host.apply() == HELD


def withdrawn(host: Host) -> Template:
    """Let the resource ``app`` hold a value that was rolled back by hand; returns its template."""
    host.edit(host.fixed("main"))
    host.apply()
    host.apply({"/v": "2"})
    host.roll_back()
    return host.fixed("main")


def test_a_renamed_resource_keeps_its_state_and_only_a_pass_moves_it(host: Host) -> None:
    host.edit(withdrawn(host), name="shop")
    assert len(host.applier.history(host.resource)) == 3
    host.applier.plan(host.resource, host.keys)
    host.applier.run(host.resource, host.keys, noop=True)
    assert host.states() == ["app"]
    assert (host.apply(), host.files(), host.states()) == (HELD, {"main": "1"}, ["shop"])
    assert host.applier.manifest(host.resource).resource == "shop"


def test_a_renamed_resource_is_known_by_a_file_that_its_rollback_has_deleted(host: Host) -> None:
    host.edit(host.fixed("main"))
    host.apply()
    host.edit(host.fixed("main"), host.fixed("second"))
    host.apply({"/v": "2"})
    host.roll_back()
    host.edit(host.fixed("second"), name="shop")
    assert (host.apply(), host.files()) == (HELD, {"main": "1"})


@pytest.mark.parametrize("other", ["files", "keys", "still configured"])
def test_another_resource_does_not_take_the_state(host: Host, other: str) -> None:
    template = withdrawn(host)
    if other == "files":
        host.edit(host.fixed("second"), name="shop")
    elif other == "keys":
        host.edit(template, name="shop", prefix="/shop")
    else:
        host.edit(template, name="shop", beside=(replace(host.resource, templates=(host.fixed("second"),)),))
    assert host.apply({"/v": "3", "/shop/v": "3"}) == APPLIED
    assert host.states() == ["app", "shop"]


@pytest.mark.parametrize("new_name", ["app", "shop"])
@pytest.mark.parametrize("how", ["failure", "by hand"])
def test_a_hold_follows_its_keys_when_a_resource_is_split(host: Host, how: str, new_name: str) -> None:
    sites = host.each("*.conf")
    host.edit(host.fixed("main"), sites)
    host.apply()
    host.apply({"/v": "BAD" if how == "failure" else "2", "/sites/a": "2"})
    if how == "by hand":
        host.roll_back()
    entries, reloads = host.keys.entries, host.service.reloads
    halves = {"/v": host.fixed("main"), "/sites/a": sites}
    first, second = (
        replace(host.resource, name=name, keys=(key.removesuffix("/a"),), templates=(template,))
        for name, (key, template) in zip(("main", new_name), halves.items(), strict=True)
    )
    for _ in range(2):  # also after a restart of the agent
        applier, _ = make_applier(replace(host.config, resources=(first, second)), host.service)
        for resource, key in zip((second, first), reversed(halves), strict=True):
            assert applier.run(resource, replace(host.keys, entries={key: entries[key]})).kind == HELD
    assert (host.files(), host.service.reloads) == ({"main": "1", "a.conf": "1"}, reloads)
    assert applier.run(first, snapshot({"/v": "3"}, 30)).kind == APPLIED


@pytest.mark.parametrize(
    ("changes", "kind"),
    [({"keys": ("/v",)}, HELD), ({"keys": ("/v", "/sites", "/more")}, HELD), ({"prefix": "/shop"}, APPLIED)],
)
def test_other_ranges_end_a_hold_only_without_its_keys(
    host: Host, changes: dict[str, Any], kind: str
) -> None:
    host.edit(withdrawn(host), **changes)
    older = snapshot({"/more": "1", "/shop/v": "3"}, 5).entries
    entries = {**host.keys.entries, **older}
    wanted = {key: entries[key] for key in entries if key.startswith(host.resource.ranges)}
    assert host.applier.run(host.resource, replace(host.keys, entries=wanted)).kind == kind


def test_a_renamed_resource_waits_for_the_pass_under_its_former_name(host: Host) -> None:
    host.edit(host.fixed("main"))
    old, new = host.resource, replace(host.resource, name="shop")
    other = replace(old, name="other", templates=(host.fixed("second"),))
    scheduler = Scheduler(Retry(), 300.0, "retry", random=lambda: 0.0, clock=lambda: 0.0)
    scheduler.set_resources([old], 0.0)
    scheduler.started(old, 0.0)
    scheduler.set_resources([new, other], 1.0)
    assert scheduler.due(2.0) == [other]
    scheduler.started(other, 2.0)
    scheduler.finished(old, PassOutcome(APPLIED, 1), 3.0, pending=False)
    assert scheduler.due(3.0) == [new]


def test_a_new_key_that_replaces_someones_file_gives_a_warning(host: Host) -> None:
    host.edit(host.each("*.conf"))
    host.apply()
    (host.out / "z.conf").write_text("mine")
    outcome = host.applier.run(host.resource, snapshot({**KEYS, "/sites/z": "1"}, 20))
    assert "z.conf was not written by the agent" in outcome.findings.warnings[0]
    host.roll_back()
    assert host.files()["z.conf"] == "mine"


def test_a_resource_that_gets_another_name_and_pattern_at_once_prunes_its_old_files(host: Host) -> None:
    host.edit(host.each("old-*"))
    host.apply()
    host.edit(host.each("new-*"), name="shop")
    host.apply()
    assert (list(host.files()), host.states()) == (["new-a"], ["shop"])
