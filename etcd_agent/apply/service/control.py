"""What a pass does to the service of its resource: it records the baseline, and has the files loaded."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from typing import Protocol

from etcd_agent.apply.files.origins import changed_templates
from etcd_agent.apply.rules import parts
from etcd_agent.apply.service.evidence import Evidence
from etcd_agent.apply.service.health import Failing
from etcd_agent.apply.service.inspector import Inspector
from etcd_agent.apply.service.loading import Load, Loaded
from etcd_agent.apply.service.memory import Memory
from etcd_agent.apply.service.observer import Reloading, States
from etcd_agent.apply.service.reloads import Reloads
from etcd_agent.apply.service.traffic import Leaving, Traffic
from etcd_agent.disk.manifest import Content, Manifest, changed_keys
from etcd_agent.disk.record import ServiceRecord
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.blame import Baseline
from etcd_agent.model.gate import Gate
from etcd_agent.model.results import Applied
from etcd_agent.model.service import Activity, Owed, are_down, is_left_alone
from etcd_agent.model.settings import Resource

# The action with the greatest effect comes first: one action covers all changed files.
_ACTIONS = ("restart", "reload-or-restart", "reload")
_POLL_S = 0.25


class Service(Protocol):
    """The service of one resource during one pass."""

    @property
    def reloading(self) -> Reloading | None:
        """The latest reload of this pass, with the services before and after it."""

    @property
    def loaded(self) -> Loaded:
        """What the latest reload has left."""

    @property
    def traffic(self) -> Traffic | None:
        """The object that takes the service out of its load balancers and puts it back; None if there are
        none.
        """

    def owed_after_swap(self, record: ServiceRecord) -> Owed:
        """Return what the service is owed once its files are replaced."""

    def record_baseline(
        self,
        *,
        is_urgent: bool = False,
        is_by_programs: bool = False,
        is_old_value_broken: Callable[[], bool] = lambda: False,
        evidence: Evidence | None = None,
    ) -> None:
        """Store which services run and which checks fail, before the files are replaced.

        A service that is starting gets its time first, unless the change ``is_urgent`` or replaces a
        broken value. That question costs a probe, so it is only asked then. If it ``is_by_programs``,
        no check is run, and a unit in a loop of crashes counts as running: the change may be its cure.
        ``evidence`` runs the checks without waiting for dead servers, and gets the result of the reload.
        """

    def load_new_files(
        self,
        manifest: Manifest,
        *,
        is_urgent: bool = False,
        is_undo: bool = False,
        overrides: tuple[str, ...] = (),
    ) -> str:
        """Reload with the manifest's target and check health, also for the bake time.

        The host first leaves its load balancers, as far as the kind of change allows.
        Returns a line for the log. Raises ReloadError, HealthError or BakeInterruptedError.
        """

    def load_current_files(self, manifest: Manifest) -> str:
        """As ``load_new_files``, for the manifest's current files. They need no bake time."""

    def was_merely_reloaded(self) -> bool:
        """Whether the latest reload, which has failed, has restarted nothing."""


class NoService(Service):
    """Stands for the service of an agent that only writes files. What it was owed before stays owed."""

    def __init__(self, state: StateFolder) -> None:
        self._state = state

    @property
    def reloading(self) -> None:
        return None

    @property
    def loaded(self) -> Loaded:
        return Loaded(self._state.record().owed)

    @property
    def traffic(self) -> None:
        return None

    def owed_after_swap(self, record: ServiceRecord) -> Owed:
        return Owed.RELOAD if record.is_reload_pending else record.owed

    def record_baseline(
        self,
        *,
        is_urgent: bool = False,
        is_by_programs: bool = False,
        is_old_value_broken: Callable[[], bool] = lambda: False,
        evidence: Evidence | None = None,
    ) -> None:
        """Do nothing, because no service is observed."""

    def load_new_files(
        self,
        manifest: Manifest,
        *,
        is_urgent: bool = False,
        is_undo: bool = False,
        overrides: tuple[str, ...] = (),
    ) -> str:
        return "neither checked nor reloaded (sync_only)"

    def load_current_files(self, manifest: Manifest) -> str:
        return self.load_new_files(manifest)

    def was_merely_reloaded(self) -> bool:
        return False


class ManagedService(Service):
    """A service that the plugins reload and check.

    ``gate``: that of the resource's rollout group, if it has one. ``step``: as ``FileSystem.step``.
    """

    def __init__(
        self,
        resource: Resource,
        state: StateFolder,
        *,
        inspector: Inspector,
        memory: Memory,
        traffic: Traffic,
        plugins: PluginSet,
        reloads: Reloads,
        gate: Gate | None,
        sleep: Callable[[float], None],
        step: Callable[[str, str], None],
    ) -> None:
        self._resource = resource
        self._state = state
        self._inspector = inspector
        self._memory = memory
        self._traffic = traffic
        self._reloads = reloads
        self._gate = gate
        self._sleep = sleep
        self._checks = inspector.health_checks()
        self._new_load = partial(
            Load,
            traffic=traffic,
            state=state,
            inspector=inspector,
            plugins=plugins,
            reloads=reloads,
            step=step,
            memory=memory,
        )
        self._latest: Load | None = None
        self._evidence: Evidence | None = None
        self._unrelated: Collection[str] = ()

    @property
    def reloading(self) -> Reloading | None:
        return self._latest.reloading if self._latest else None

    @property
    def loaded(self) -> Loaded:
        assert self._latest is not None
        return self._latest.result()

    @property
    def traffic(self) -> Traffic | None:
        return self._traffic if self._traffic.is_managed else None

    def owed_after_swap(self, record: ServiceRecord) -> Owed:
        return Owed.RELOAD

    def was_merely_reloaded(self) -> bool:
        return self.reloading is not None and self._checks.is_mere_reload(self.reloading)

    # Before a change.

    def record_baseline(
        self,
        *,
        is_urgent: bool = False,
        is_by_programs: bool = False,
        is_old_value_broken: Callable[[], bool] = lambda: False,
        evidence: Evidence | None = None,
    ) -> None:
        self._evidence, self._unrelated = evidence, ()
        may_wait = not self._inspector.is_booting and not is_urgent
        self._reloads.note_result(self._resource)
        while True:
            baseline = self._baseline(is_old_value_broken, may_wait=may_wait, is_by_programs=is_by_programs)
            is_well = not baseline.stopped and not baseline.failing_checks
            if is_well or not may_wait or not self._await_other_resources():
                break
        if evidence is not None:
            evidence.conclude()
        self._memory.failures_of_others = self._reloads.failures_of_others(self._resource)
        self._state.save_record(self._state.record().with_baseline(baseline))

    def _await_other_resources(self) -> bool:
        """Wait for other resources' reloads of this service. Returns whether there were any."""
        has_waited = False
        while self._reloads.do_others_await_result(self._resource):
            self._reloads.dismiss(self._resource)  # a named reload must not wait for a pass that waits for it
            self._sleep(_POLL_S)
            has_waited = True
        return has_waited

    def _baseline(
        self, is_old_value_broken: Callable[[], bool], *, may_wait: bool, is_by_programs: bool
    ) -> Baseline:
        """Observe the services. One that an earlier change has broken still counts as running."""
        manifest, record = self._state.manifest(), self._state.record()
        states, owed = self._inspector.states(manifest.current), record.services_to_bring_back
        if is_by_programs:
            owed += tuple(state.name for state in states if state.fails_to_start)
        running = tuple(
            state.name for state in states if not is_left_alone(replace(state, is_required=False), owed)
        )
        if any(state.name in owed for state in states if state.has_crashed):
            running = tuple(dict.fromkeys((*running, *owed)))  # also the units that its crash has stopped
        stopped = tuple(state.name for state in states if state.name not in running)
        if not self._resource.rollback.enabled or are_down(states):
            return Baseline(running, stopped)
        if is_by_programs:
            return replace(record.baseline, running=running, stopped=stopped)
        failing = set(
            self._failing_before_change(manifest.current, states, is_old_value_broken, may_wait=may_wait)
        )
        if manifest.changed:  # the service may still run with files that were rolled back
            failing.intersection_update(record.baseline.failing_checks)
        checked_files = self._evidence.checked_files if self._evidence else ()
        return Baseline(running, stopped, tuple(sorted(failing)), checked_files)

    def _failing_before_change(
        self, content: Content, states: States, is_old_value_broken: Callable[[], bool], *, may_wait: bool
    ) -> Failing:
        """Return the checks that fail with the old files, and not only because the service is starting."""
        applied = Applied(content.revision, tuple(content.files), (), resources=(self._resource.name,))
        check = partial(self._checks.failing, applied, before_apply=True)
        start_s = self._checks.rest_of_start(states) if self._resource.health.configured else 0.0
        evidence = self._evidence
        failing, is_certain = (
            evidence.failing_checks(states, may_be_starting=bool(start_s)) if evidence else (check(), False)
        )
        if may_wait and not is_certain and not (start_s and is_old_value_broken()):
            # One retry, so that a single lost request does not switch the check off.
            retries = min(1, self._resource.health.retries)
            failing = self._checks.repeat(
                check,
                retries=retries,
                start_s=start_s,
                first=failing,
                has_start_failed=partial(self._have_crashed, content),
                services=lambda: states,
            )
            if evidence is not None:
                evidence.note_retry(failing)
        elif failing and start_s:  # it may only be starting, so the change must pass its own checks
            return {name: failing[name] for name in evidence.untouched(failing)} if evidence else {}
        self._checks.note_started(states)
        return failing

    def _have_crashed(self, content: Content) -> bool:
        """Observe the services again, and return whether each has crashed."""
        states = self._inspector.states(content)
        return bool(states) and all(
            each.activity is Activity.FAILED or each.keeps_crashing for each in states
        )

    # After a change.

    def load_new_files(
        self,
        manifest: Manifest,
        *,
        is_urgent: bool = False,
        is_undo: bool = False,
        overrides: tuple[str, ...] = (),
    ) -> str:
        keys = changed_keys(manifest.current, manifest.on_disk)
        failed = self._state.record().baseline.failing_checks
        self._unrelated = parts.untouched(failed, self._resource, manifest.current, manifest.on_disk)
        load = self._begin_load(
            manifest, keys=keys, is_rollback=False, is_urgent=is_urgent, overrides=overrides
        )
        leaving = Leaving.AT_ONCE if is_undo else Leaving.IN_TIME
        if is_urgent or self._is_repair(manifest) or self._state.record().is_held_by_hand:
            leaving = Leaving.NOT  # A rollback by hand needs no store.
        return load.run(self._gate, self._evidence, leaving=leaving)

    def _is_repair(self, manifest: Manifest) -> bool:
        """Whether this apply is a repair: it only reverts a manual edit, or the service is failing with the
        old files.
        """
        has_failed = set(self._state.record().baseline.failing_checks).difference(self._unrelated)
        is_broken = bool(has_failed) or (self._evidence is not None and self._evidence.has_seen_failure)
        return is_broken or manifest.on_disk.hash == manifest.current.hash

    def load_current_files(self, manifest: Manifest) -> str:
        return self._begin_load(manifest, keys=(), is_rollback=True).run(None)

    def _begin_load(
        self,
        manifest: Manifest,
        *,
        keys: tuple[str, ...],
        is_rollback: bool,
        is_urgent: bool = False,
        overrides: tuple[str, ...] = (),
    ) -> Load:
        """Return the reload of the files on disk, which becomes the latest one of this pass."""
        content, baseline = manifest.on_disk, self._state.record().baseline
        applied = Applied(
            content.revision,
            tuple(content.files),
            manifest.changed,
            rollback=is_rollback,
            action=_action(self._resource, manifest),
            keys=keys,
            resources=(self._resource.name,),
            was_running=baseline.running,
            was_stopped=baseline.stopped,
            overrides=overrides,
        )
        self._latest = self._new_load(
            Reloading(self._inspector.observer, self._resource, applied),
            content,
            is_urgent=is_urgent,
            unrelated=self._unrelated,
        )
        return self._latest


def _action(resource: Resource, manifest: Manifest) -> str | None:
    """The action that covers all changed templates; None if none of them sets one."""
    if not any(each.action for each in resource.templates):
        return None
    named = [each.action if each else None for each in changed_templates(resource, manifest).values()]
    if not any(named):
        return None
    wanted = [each or resource.reload.action for each in named]
    return next(
        (each for each in _ACTIONS if each in wanted), next((w for w in wanted if w != "none"), "none")
    )
