"""The agent's loop, sources, planning and execution under the random faults of ``agent_world.py``.

The invariants: APPLIED is reported only while files and service agree with the keys. After the faults, valid
keys are applied within the backoff, without another change. Files are rendered from one revision. Within a
cluster revisions do not decrease, and another cluster is only used after it was accepted. Reloads keep their
minimum interval, and none is lost. A dependent resource is not newer than the ones it requires. No pass is
repeated without a reason. Although unchanged files are not rendered, read or staged again, checks find all
files as they would be, and an edit by hand is repaired. ``agent_edits.py`` adds edits of resources.
"""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable
from typing import Any

import pytest

from etcd_agent.apply.carry_out import roll_back
from etcd_agent.apply.files import plan
from etcd_agent.apply.files.swap import Swap
from etcd_agent.apply.service import observer
from etcd_agent.apply.service.observer import Reloading
from etcd_agent.apply.service.service_watch import ServiceWatch
from etcd_agent.cli.main import _status_of
from etcd_agent.daemon.metrics import Metrics
from etcd_agent.daemon.scheduler import Pacer, Scheduler
from etcd_agent.fleet.report import document_of
from etcd_agent.model.blame import Verdict
from etcd_agent.model.results import State
from etcd_agent.model.service import Owed
from etcd_agent.model.settings import Resource
from etcd_agent.render import render_cache
from etcd_agent.render.renderer import Renderer
from etcd_agent.store.watch_groups import WatchGroups
from etcd_fleet.protocol.reports import is_well
from tests.properties.agent_edits import EditedWorld
from tests.properties.agent_world import (
    KEYS,
    MARKS,
    MIN_INTERVAL_S,
    RETRY,
    TEMPLATES,
    Cluster,
    MemoryFiles,
    World,
    expected,
    texts,
)

METRICS = Metrics()
# One backoff, then a delayed reload or the backoff of a dependent resource, and the commands' own time.
CONVERGES_S = RETRY.max_backoff_s + MIN_INTERVAL_S + 20.0


@pytest.fixture(scope="module")
def renderer(tmp_path_factory: pytest.TempPathFactory) -> Renderer:
    folder = tmp_path_factory.mktemp("templates")
    for name, text in TEMPLATES.items():
        (folder / name).write_text(text)
    made = Renderer(str(folder))
    made._environment.auto_reload = False
    return made


def simulate(seed: int, renderer: Renderer) -> World:
    world = World(seed, renderer)
    world.run(10.0)
    for _ in range(25):
        world.mishap()
        world.run(world.random.choice([0.01, 0.5, 5.0, 40.0]))
    # The faults end: the real store answers, the services run, and the commands work.
    world.is_slow = False
    world.run(60.0)
    check_views(world)
    passes, began = world.agent.passes, world.now
    world.is_away = world.hanging = world.host.refuses_all = False
    world.files.fuse, world.host.fuses, world.host.reloads_to_ignore = -1, [], 0
    world.host.start()
    world.stop_keeping_the_stage()
    for watcher in list(world.watchers):
        watcher.relist()
    while any(since <= began for since in world.agent.scheduler.running.values()):
        world.run(5.0)  # a pass that hangs takes its time limits
    world.run(CONVERGES_S)
    check_converged(world)
    check_views(world)
    for resource in world.config.resources:
        owed = world.agent.applier.is_reload_pending(resource)
        # A file that was written while its service was stopped was never tried; the service may refuse it.
        is_refused = any(mark in world.text(resource) for mark in MARKS)
        assert is_refused or not owed, f"{resource.name}: a reload is still pending"
    for key in KEYS:
        world.write(key, world.value())
    world.run(5 + RETRY.max_backoff_s + 2 * MIN_INTERVAL_S + 60.0)
    assert world.agent.passes - passes < 60 + (world.now - began), "passes without a reason"
    return world


@pytest.mark.parametrize("first", range(0, int(os.environ.get("AGENT_SEEDS", "210")), 30))
def test_after_all_faults_the_newest_keys_are_applied(
    first: int, renderer: Renderer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    for seed in range(first, first + 30):
        try:
            world = simulate(seed, renderer)
            check_end(world)
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}") from error


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(1697, id="someone restarts the service during a late health check"),
        pytest.param(195, id="a check refuses the files of a pending reload"),
        pytest.param(1151, id="someone stops it during a late health check, which then passes"),
        pytest.param(1849, id="someone stops it during a rollback"),
        pytest.param(1390, id="it starts before a delayed reload, and crashes at each reload"),
        pytest.param(1361, id="it is unhealthy with the old files"),
        pytest.param(1801, id="it refuses the old files"),
        pytest.param(1811, id="the agent is killed while it saves a version"),
        pytest.param(1663, id="the agent is killed during a person's rollback"),
        pytest.param(1268, id="a check refuses everything beside a stopped write"),
        pytest.param(1416, id="the same, and the next attempt comes in a later pass"),
    ],
)
def test_rare_orders_of_events(seed: int, renderer: Renderer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    check_end(simulate(seed, renderer))


def simulate_edits(seed: int) -> None:
    world = EditedWorld(seed)
    try:
        for _ in range(12):
            world.step()
    except AssertionError as error:
        raise AssertionError(f"seed {seed}: {error}, after {world.story}") from error


@pytest.mark.parametrize("first", range(0, int(os.environ.get("AGENT_SEEDS", "60")), 30))
def test_edits_of_a_resource_harm_neither_files_nor_service(
    first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    for seed in range(first, first + 30):
        simulate_edits(seed)


@pytest.mark.parametrize("seed", [111, 1346, 1786, 2043])
def test_rare_edits_of_a_held_resource(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """An unused key is deleted; one edit breaks a template and changes the unit; a rename drops a file;
    a resource without files gets new destinations, and then a new name.
    """
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    simulate_edits(seed)


def waits_for_a_person(world: World, resource: Resource) -> bool:
    """Whether the bound on disturbance forbids another attempt with the keys.

    They have had both attempts. Or they have had one, the service cannot recover with its old files, and the
    status names the command.
    """
    attempts = world.host.attempts[resource.name, expected(resource.name, texts(world.store.keys))]
    if attempts == 1 and any(mark in world.text(resource) for mark in MARKS):
        return "etcd-py-agent apply" in world.agent.scheduler.statuses[resource.name].error
    return attempts >= 2


def check_converged(world: World) -> None:
    """Valid keys are in force, unless an operator holds them, or they must not be tried again."""
    keys = texts(world.store.keys)
    for resource in world.config.resources:
        wanted = expected(resource.name, keys)
        held = world.held.get(resource.name, set())
        if any(mark in wanted for mark in MARKS) or wanted in held:
            continue
        is_stopped = any(keys.get(key) == value for key, value in world.stopped[resource.name])
        if is_stopped and (resource.name in world.held or not world.host.attempts[resource.name, wanted]):
            continue  # A person has rolled that value back, or the service has before later writes.
        tried = (resource, *(other for other in world.config.resources if other.name in resource.requires))
        if any(waits_for_a_person(world, other) for other in tried):
            continue
        status = world.agent.scheduler.statuses[resource.name]
        found = (status.state, world.text(resource), world.host.running.get(resource.name))
        assert found == (State.APPLIED, wanted, wanted), f"valid keys are not applied: {status}"


def check_views(world: World) -> None:
    """``status``, the metrics, and the reports that ``fleet`` and the console show, agree with the states."""
    status = world.agent.status()
    applied = [each.state is State.APPLIED for each in status.resources]
    assert (_status_of(status) == 0) == all(applied)
    assert [is_well(document_of(each, sensitive=False)) for each in status.resources] == applied
    assert f'etcd_agent_resources{{state="applied"}} {sum(applied)}.0' in METRICS.page(status).decode()


def check_end(world: World) -> None:
    keys = texts(world.store.keys)
    for resource in world.config.resources:
        status = world.agent.scheduler.statuses[resource.name]
        wanted = expected(resource.name, keys)
        assert (status.state, status.error) == (State.APPLIED, ""), f"{resource.name}: {status}"
        assert world.text(resource) == wanted == world.host.running[resource.name], resource.name
        manifest = world.agent.applier.manifest(resource)
        assert not world.agent.applier.is_reload_pending(resource) and manifest.target is None
    left = [path for path in world.files.files if path.endswith(".new") or "/stage/" in path]
    assert not left, left


def test_a_hundred_changes_in_a_second_cause_few_reloads(
    renderer: Renderer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    world = World(1, renderer)
    world.stop_keeping_the_stage()
    world.run(100.0)
    for name in ("base", "other"):
        world.host.reloaded_at[name].clear()
    for number in range(1000):
        world.write(KEYS[number % 4], world.value())
        world.run(0.01)
    world.run(60.0)
    check_end(world)
    assert len(world.host.reloaded_at["base"]) <= 12, "wait.max = 1 s: about one each second"
    assert len(world.host.reloaded_at["other"]) <= 3, "min_interval = 30 s"
    assert all(
        later - earlier >= MIN_INTERVAL_S - 1.5
        for earlier, later in itertools.pairwise(world.host.reloaded_at["other"])
    )


def test_a_command_that_hangs_delays_only_its_own_resource(
    renderer: Renderer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    world = World(2, renderer)
    world.run(100.0)
    world.hanging = True
    world.write("/p/other/a", world.value())
    world.run(1.5)  # from now on the reload of `other` hangs
    world.hanging = False
    world.write("/p/base/v", world.value())
    world.run(3.0)
    assert world.text(world.config.resources[1]) == world.store.keys["/p/base/v"].value.decode()
    assert world.host.running["base"] == world.store.keys["/p/base/v"].value.decode()


def test_another_cluster_is_used_only_after_it_was_accepted(
    renderer: Renderer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    world = World(3, renderer)
    world.run(50.0)
    before = world.host.running["base"]
    world.store = Cluster(8, revision=1000)
    world.store.put("/p/base/v", "99999")
    for watcher in list(world.watchers):
        watcher.relist()
    world.run(100.0)
    status = world.agent.scheduler.statuses["base"]
    assert status.state is State.FAILED and "another cluster answers: 8" in status.error
    assert world.host.running["base"] == before
    world.true_store = world.store
    world.agent.applier.accept(world.agent.sources.accept())
    for resource in world.config.resources:
        world.agent.scheduler.changed(resource, world.now)
    world.run(30.0)
    assert world.host.running["base"] == "99999"


def _blind_below(top: str, signatures: Callable[..., Any] = MemoryFiles.signatures) -> Callable[..., Any]:
    return lambda files, paths: {
        path: ("same",) if each and path.startswith(top) else each
        for path, each in signatures(files, paths).items()
    }


def _names_without_litter(
    files: MemoryFiles, path: str, names: Callable[..., list[str]] = MemoryFiles.names
) -> list[str]:
    return [name for name in names(files, path) if not name.endswith(".orig")]


PLANTED: dict[str, tuple[tuple[object, str, Callable[..., Any]], ...]] = {
    "an old copy of the store is taken": (
        (plan, "guard_revision", lambda snapshot, manifest: None),
        (WatchGroups, "_accepts", lambda self, group, snapshot: True),
    ),
    "another cluster is taken": ((plan, "guard_cluster", lambda snapshot, manifest: None),),
    "a dependant does not wait": ((Scheduler, "_obstacles", lambda self, pacer: []),),
    "what a kill left is not taken up": ((Swap, "resume", lambda self, manifest: True),),
    "a reload is taken for granted": ((observer, "reload_lacks", lambda before, now: ""),),
    "a start has read the new files": ((Reloading, "owed", lambda self, look: Owed.HEALTH_CHECK),),
    "the end of a service is not noticed": ((ServiceWatch, "changed", lambda self: []),),
    "a file is not rendered again": ((render_cache, "subtrees_with", lambda key: [key]),),
    "an edited file looks unchanged": ((MemoryFiles, "signatures", _blind_below("/out/")),),
    "a check's edit stays": ((MemoryFiles, "signatures", _blind_below("/state/")),),
    "a check's litter stays": ((MemoryFiles, "names", _names_without_litter),),
    "a failure is not tried again": (
        (Pacer, "failed", lambda self, now, **how: setattr(self, "failures", 1)),
    ),
}


@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_is_found(bug: str, renderer: Renderer, monkeypatch: pytest.MonkeyPatch) -> None:
    """The checks of this simulation find planted bugs."""
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    for owner, name, wrong in PLANTED[bug]:
        monkeypatch.setattr(owner, name, wrong)
    for seed in range(60):
        try:
            check_end(simulate(seed, renderer))
        except AssertionError:
            return
    raise AssertionError(f"no seed of 60 finds that {bug}")


def blame_always(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(roll_back, "judge", lambda facts: Verdict.CONTENT)


def forget_what_is_held(monkeypatch: pytest.MonkeyPatch) -> None:
    """A reload of the old files counts as a success, although the keys are held."""
    right = Scheduler._after

    def wrong(self, status, outcome, *others, complete):
        return right(self, status, outcome.with_findings(held=""), *others, complete=complete)

    monkeypatch.setattr(Scheduler, "_after", wrong)


@pytest.mark.parametrize(
    ("plant", "complaint"),
    [(blame_always, "valid keys are not applied"), (forget_what_is_held, "is APPLIED with file")],
)
def test_each_invariant_of_convergence_finds_its_fault(
    plant: Callable[[pytest.MonkeyPatch], None],
    complaint: str,
    renderer: Renderer,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=complaint):
        for seed in range(40):
            simulate(seed, renderer)
