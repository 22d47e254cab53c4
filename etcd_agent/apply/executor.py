"""Applies a plan to the files and the service. After a kill at any point, all files are old or all are new.

The order (docs/agent.md, "How a change is applied"): stage, veto hooks, format, check command; the fleet's
permission; save the present files as a generation; write the manifest (SWAPPING, reload pending); swap file
by file; manifest RELOADING (or WRITTEN, if the reload is delayed); reload; health, for the bake time;
manifest IDLE. A failed reload or health check restores the generation, checks it again and reloads with it;
``model/blame.py`` then decides whether the new content is held or tried again.
``settle`` completes what the manifest lists as unfinished, after a crash, a failure or a delay, without a
request to the store.

One thread at a time works on a resource; different resources are independent.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import logging
import os
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any

from etcd_agent.apply.checks import Checker, stage_path
from etcd_agent.apply.hardening import with_remedy
from etcd_agent.apply.observer import Observer, Reloading
from etcd_agent.apply.plan import Plan, sha256
from etcd_agent.apply.redact import masked
from etcd_agent.apply.reloads import Reloads, is_shared
from etcd_agent.apply.service_watch import ServiceWatch
from etcd_agent.disk import paths
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.generations import Generation, Generations
from etcd_agent.disk.locks import DestinationLocks
from etcd_agent.disk.manifest import Bad, Content, Manifest, Phase, changed_keys, from_json, to_json
from etcd_agent.disk.ownership import Owners
from etcd_agent.disk.saved_acls import SavedAcls
from etcd_agent.errors import (
    AgentError,
    BusyError,
    CheckError,
    FilesError,
    HealthError,
    NoEffectError,
    ReloadError,
)
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.blame import After, Before, Verdict, judge
from etcd_agent.model.gate import Gate
from etcd_agent.model.results import (
    APPLIED,
    HELD,
    RESUMED,
    ROLLED_BACK,
    UNCHANGED,
    WAITING,
    WRITTEN,
    Applied,
    FileState,
    PassOutcome,
    Problem,
    Snapshot,
    Staged,
    StagedFile,
)
from etcd_agent.model.service import Due, due_after, needs_reload
from etcd_agent.model.settings import Resource, Safety, Template
from etcd_agent.process import workers

logger = logging.getLogger(__name__)

# The action with the greatest effect comes first: one action covers all changed files.
_ACTIONS = ("restart", "reload-or-restart", "reload")
# What each destination should be; None: removed.
_States = Mapping[str, FileState | None]
_BAKE_STEP_S = 0.125
# A second one is needed if the service restarts just before the first.
_MOST_RELOADS = 2


class _BakeInterruptedError(Exception):
    """Urgent keys or an undo cannot wait for the end of the bake time."""


class Executor:
    """Makes all changes to this host. ``clock`` gives seconds since the epoch, ``sleep`` waits.

    ``sync_only``: only write files, without checks and reloads. A reload that was pending before stays
    pending; files written in this mode need none. ``keep_stage``: keep the last staged files, unless they are
    sensitive. ``resources``: all resources of the configuration, which must not write each other's files.
    ``on_swap`` is called with the name of a resource before its files are replaced.
    """

    def __init__(
        self,
        state_dir: str,
        plugins: PluginSet,
        *,
        safety: Safety = Safety(),  # noqa: B008 (frozen)
        files: FileSystem | None = None,
        clock: Callable[[], float] = time.time,
        sleep: Callable[[float], None] = time.sleep,
        gate: Gate | None = None,
        locks: DestinationLocks | None = None,
        reloads: Reloads | None = None,
        sync_only: bool = False,
        keep_stage: bool = False,
        resources: Iterable[Resource] = (),
        on_swap: Callable[[str], None] = lambda name: None,
    ) -> None:
        self._state_dir = state_dir
        self._plugins = plugins
        self._safety = safety
        self._files = files or FileSystem()
        self._checker = Checker(self._files, plugins, sync_only=sync_only)
        self._sync_only = sync_only
        self._keep_stage = keep_stage
        self._clock = clock
        self._sleep = _idly(sleep)
        self._gate = gate
        self._locks = locks
        self._reloads = reloads or Reloads()
        self._on_swap = on_swap
        self._observer = Observer(plugins, self._sleep)
        self.service_watch = ServiceWatch(self._observer)
        self._reloading: dict[str, Reloading] = {}
        # The evidence for blame, by resource. Losing it at a restart costs one more attempt.
        self._before: dict[str, Before] = {}
        self._recovered: set[str] = set()
        # The last manifest of each resource with its text, so that an unchanged file is not parsed again.
        self._parsed: dict[str, tuple[bytes, Manifest]] = {}
        self._owners = Owners(resources, lambda resource: self._stored(resource).owned)

    def claim(self, resource: Resource, destinations: Iterable[str]) -> None:
        """Register the destinations as all files of the resource. FilesError if another resource writes
        one of them.
        """
        self._owners.claim(resource.name, destinations)

    def own(self, resource: Resource, files: Mapping[str, Any]) -> Mapping[str, Any]:
        """``files``, by destination, without those that another resource now writes."""
        lost = self._owners.of_others(resource.name, files)
        return {dest: what for dest, what in files.items() if dest not in lost} if lost else files

    def manifest(self, resource: Resource) -> Manifest:
        """The resource's manifest. A damaged one is set aside, and its replacement requires a reload."""
        manifest = self._stored(resource)
        current, target = manifest.current, manifest.target
        files = self.own(resource, current.files)
        if files is current.files and target is None:
            return manifest  # The usual case; a pass asks several times.
        return replace(
            manifest,
            current=replace(current, files=files),
            target=target and replace(target, files=self.own(resource, target.files)),
        )

    def _stored(self, resource: Resource) -> Manifest:
        path = self._manifest_path(resource)
        state = self._files.read(path)
        if state is None:
            return Manifest(resource.name)
        known = self._parsed.get(resource.name)
        try:
            if known is None or known[0] != state.content:
                known = self._parsed[resource.name] = (state.content, from_json(state.content))
            return known[1]
        except ValueError as error:
            logger.error(
                "%s: %s is damaged (%s); starting from the files on disk", resource.name, path, error
            )
            self._files.write_private(f"{path}.damaged", state.content)
            return Manifest(resource.name, reload_pending=True)

    def disk(self, destinations: Iterable[str]) -> dict[str, FileState | None]:
        """The files on disk. FilesError for one that cannot be read."""
        return {dest: self._files.read(dest) for dest in destinations}

    def folder_groups(self, disk: _States) -> dict[str, int]:
        """The group of each destination's set-group-id folder, except for files of the agent's own group."""
        own = os.getegid()
        others = (dest for dest, state in disk.items() if state is None or state.gid != own)
        found = {dest: self._files.folder_group(dest) for dest in others}
        return {dest: group for dest, group in found.items() if group is not None}

    def leased(self, resource: Resource) -> frozenset[str]:
        """The keys whose absence is no loss: they had a lease, or were gone before a rollback by hand."""
        state = self._files.read(self._path(resource, "leased"))
        with contextlib.suppress(ValueError, TypeError):  # damaged: all keys count for the guard
            return frozenset(json.loads(state.content) if state else ())
        return frozenset()

    def note_leased(self, resource: Resource, snapshot: Snapshot) -> None:
        """Record the keys with a lease. One that has expired stays recorded until that has been applied."""
        known, manifest = self.leased(resource), self.manifest(resource)
        leased = {key for key, entry in snapshot.entries.items() if entry.leased}
        for content in filter(None, (manifest.current, manifest.target)):
            leased.update(key for key in known if key in content.keys and key not in snapshot.entries)
        if leased != known:
            self._save_leased(resource, leased)

    def _save_leased(self, resource: Resource, keys: Iterable[str]) -> None:
        self._files.make_directory(self._path(resource, ""))
        self._files.write_private(self._path(resource, "leased"), json.dumps(sorted(keys)).encode())

    def generations(self, resource: Resource) -> Generations:
        return Generations(self._files, self._path(resource, "generations"))

    def check(self, resource: Resource, plan: Plan, snapshot: Snapshot, directory: str | None = None) -> None:
        """Stage the plan and run all checks. Raises CheckError; touches no destination.

        ``directory`` is the stage to use if another process owns the resource's own stage (a preview).
        """
        staged = self._checker.stage(directory or self._path(resource, "stage"), plan)
        self._checker.check(resource, staged, snapshot, plan.target.revision)

    def apply(
        self, resource: Resource, plan: Plan, snapshot: Snapshot, *, defer: bool = False, force: bool = False
    ) -> PassOutcome:
        """Apply a plan made from the present manifest. After an AgentError, nothing has changed.

        ``defer``: it is too early for the reload, so a later pass does it. If the fleet must permit the
        change, the files wait as well. ``force``: retry held content, and reload even if the files are
        already as wanted.
        """
        manifest = self.manifest(resource)
        has_recovered = resource.name in self._recovered
        self._recovered.discard(resource.name)
        if not plan.actions and not force:
            if manifest.phase is Phase.IDLE and manifest.changed and not manifest.reload_pending:
                # The keys have returned to the restored files, which the service has not read.
                manifest = replace(manifest, reload_pending=True)
                self._save(resource, manifest)
            is_pending = manifest.phase is not Phase.IDLE or manifest.reload_pending
            settled = self.settle(resource, defer=defer) if is_pending else None
            if settled is None:
                self._check_standing(resource, plan, snapshot)
            return settled or self._acknowledge(resource, manifest, plan)
        if manifest.refuses(plan.target) and not force:
            assert manifest.bad is not None
            return PassOutcome(
                HELD, plan.target.revision, error=manifest.bad.error, hash=manifest.current.hash
            )
        self.check(resource, plan, snapshot)
        if self._locks is not None:
            self._locks.take(plan.changed)
        if self._gated(resource) and defer:
            return PassOutcome(WAITING, plan.target.revision, detail="min_interval")
        refusal = self._ask(resource, plan.target.revision)
        if refusal is not None:
            return refusal
        if manifest.bad is not None and (manifest.bad.is_by_hand or manifest.refuses(plan.target)):
            manifest = replace(manifest, bad=None)
        with self._reloads.in_turn(resource) if self._suspect(resource) else contextlib.nullcontext():
            if manifest.phase is not Phase.WRITTEN:
                is_well = not manifest.reload_pending and self._is_healthy(resource, manifest.current)
                failures = self._reloads.failures_of_others(resource)
                self._before[resource.name] = Before(is_well, has_recovered, failures)
            manifest = self._swap(resource, plan, manifest)
            manifest = replace(manifest, phase=Phase.WRITTEN if defer else Phase.RELOADING)
            self._save(resource, manifest)
            if defer:
                return PassOutcome(WRITTEN, plan.target.revision, plan.changed, hash=plan.target.hash)
            return self._bring_into_force(resource, manifest, APPLIED)

    def settle(self, resource: Resource, *, defer: bool = False) -> PassOutcome | None:
        """Finish the work left by a crash, a failure or a delay; None if there is none. Needs no store.

        Raises ReloadError or HealthError if the pending reload fails again (rollback is disabled, or
        has been done).
        """
        manifest = self.manifest(resource)
        match manifest.phase:
            case Phase.SWAPPING:
                return self._resume_swap(resource, manifest)
            case Phase.WRITTEN if not defer:
                return self._resume_reload(resource, manifest, APPLIED)
            case Phase.RELOADING:
                return self._resume_reload(resource, manifest, RESUMED)
            case Phase.RESTORING:
                return self._restore(resource, manifest)
            case Phase.IDLE if manifest.reload_pending and not self._sync_only:
                outcome = self._reload_current(resource, manifest)
                self._recovered.add(resource.name)
                return outcome
            case Phase.IDLE:
                self._tidy(resource)
        return None

    def roll_back(self, resource: Resource, number: int, plan: Plan, present: Content | None) -> PassOutcome:
        """Restore generation ``number`` as ``plan`` says, and hold the content of the present keys.

        They are not applied again until one of them changes. ``present`` None: they are not known, and those
        of the last attempt are held. No work may be pending.
        """
        manifest = self.manifest(resource)
        bad = Bad.by_hand(present or manifest.bad or manifest.current, number)
        if plan.actions:
            self.check(resource, plan, Snapshot(plan.target.cluster_id, plan.target.revision, {}))
            if self._locks is not None:
                self._locks.take(plan.changed)
        if gone := plan.target.keys.keys() - manifest.current.keys.keys():
            self._save_leased(resource, self.leased(resource) | gone)
        manifest = self._swap(resource, plan, replace(manifest, bad=bad))
        manifest = replace(manifest, phase=Phase.RELOADING)
        self._save(resource, manifest)
        return self._bring_into_force(resource, manifest, APPLIED)

    def observe(self, resource: Resource, outcome: PassOutcome) -> PassOutcome:
        """The last step of a pass: the outcome with the state of the services.

        A service that runs, but is not known to have loaded the files, is reloaded, which may raise.
        """
        manifest = self.manifest(resource)
        if self._sync_only or manifest.phase is not Phase.IDLE or manifest.reload_pending or manifest.changed:
            return outcome
        files = _reloaded_files(resource, manifest)
        applied = Applied(manifest.current.revision, files, (), resources=(resource.name,))
        for reloads in itertools.count():
            try:
                states = self._observer.look(resource, applied) if files else ()
            except CheckError:
                self._note_due(resource, Due.RELOAD)  # it may load a configuration without these files
                raise
            due = self._due(resource) if states else Due.NOTHING
            if not needs_reload(states, due):
                break
            if reloads == _MOST_RELOADS:
                raise ReloadError(f"{states[0].name} has not loaded the files after {reloads} reloads")
            manifest = replace(manifest, reload_pending=True, changed=files)
            self._save(resource, manifest)
            detail = self._reload_current(resource, manifest).detail
            kind = RESUMED if outcome.kind == UNCHANGED else outcome.kind
            outcome = replace(outcome, kind=kind, detail=outcome.detail or detail, reloaded=True)
        self.service_watch.note(resource, applied, states)
        if due is not Due.NOTHING and due_after(states) is not Due.RELOAD:
            if due_after(states) is Due.NOTHING:
                self._await_health(resource, replace(applied, changed=files))
            self._note_due(resource, due_after(states))
        absent = dict.fromkeys(str(each) for each in states if not each.is_running)
        drift = (f"{each.name}: {each.drift}" for each in states if each.drift and resource.drift != "ignore")
        return replace(outcome, service="; ".join(absent), drift=(*outcome.drift, *drift))

    def _due(self, resource: Resource) -> Due:
        """On disk, because ``once`` ends before the service runs."""
        state = self._files.read(self._path(resource, "due"))
        if state is None:
            return Due.NOTHING
        return Due.HEALTH_TEST if state.content == Due.HEALTH_TEST.encode() else Due.RELOAD

    def _note_due(self, resource: Resource, due: Due) -> None:
        if due is self._due(resource):
            return
        if due is Due.NOTHING:
            self._files.remove(self._path(resource, "due"))
        else:
            self._files.write_private(self._path(resource, "due"), due.encode())

    # The fleet's permission.

    def _gated(self, resource: Resource) -> bool:
        return self._gate is not None and bool(resource.rollout.group) and not self._sync_only

    def _ask(self, resource: Resource, revision: int) -> PassOutcome | None:
        """None if this host may change now, otherwise the outcome of the pass."""
        if self._gate is None or not self._gated(resource):
            return None
        with workers.idle():
            reason = self._gate.acquire(resource, revision)
        return None if reason is None else PassOutcome(WAITING, revision, detail=reason)

    # Swap.

    def _swap(self, resource: Resource, plan: Plan, before: Manifest) -> Manifest:
        """Replace the old files by the new ones. All new files are written before the first rename."""
        self._on_swap(resource.name)
        generation = self._save_generation(resource, before, plan)
        manifest = replace(
            before,
            phase=Phase.SWAPPING,
            target=plan.target,
            generation=generation,
            removed=plan.removed,
            changed=tuple(dict.fromkeys((*before.changed, *plan.changed))),
            reload_pending=before.reload_pending or not self._sync_only,
        )
        self._save(resource, manifest)
        if before.phase is Phase.WRITTEN:
            self.generations(resource).remove(before.generation)
        try:
            states = self._acls(resource).states_after(plan.actions)
            self._files.sync_above(self._replace(resource, manifest, states))
        except FilesError:
            self._save(resource, replace(manifest, phase=Phase.RESTORING))
            self._restore_files(resource, manifest)
            # No new file was loaded by a reload, so the reload is pending exactly if it was before.
            idle = replace(before, phase=Phase.IDLE, target=None, removed=(), generation=generation)
            self._save(resource, idle)
            raise
        return manifest

    def _replace(self, resource: Resource, manifest: Manifest, states: _States) -> list[str]:
        """Give each destination its state. Returns the changed paths, whose directories the caller syncs."""
        written = {dest: state for dest, state in states.items() if state is not None}
        templates = _templates(resource, manifest, written)
        for dest, template in templates.items():
            if template.make_directories:  # they stay when the file is removed
                self._files.make_directory(os.path.dirname(dest), 0o755)
        in_place = self._in_place(templates)
        self._files.prepare({dest: state for dest, state in written.items() if dest not in in_place})
        changed = self._files.commit_all(written, lambda dest: dest in in_place)
        removed = [dest for dest in states if dest not in written]
        for dest in removed:
            self._files.remove(dest)
        return changed + removed

    def _complete(self, resource: Resource, manifest: Manifest, states: _States) -> None:
        """As ``_replace``, after a swap that has left temporary files, and changes that are not synced."""
        for dest in states:
            self._files.discard(dest)
        left = {
            dest: state for dest, state in states.items() if state is None or self._files.read(dest) != state
        }
        for dest in self._in_place(_templates(resource, manifest, states.keys() - left.keys())):
            self._files.sync(dest)
        self._replace(resource, manifest, left)
        self._files.sync_above([*states, *map(paths.real, states)])

    def _save_generation(self, resource: Resource, before: Manifest, plan: Plan) -> int:
        """Save the state to return to, under a new number.

        After a delayed reload this is the content that the service last loaded, not the files on disk. Files
        that are new in this plan are saved as they are.
        """
        number = before.generation + 1
        generations = self.generations(resource)
        known: dict[str, FileState | None] = {}
        if before.phase is Phase.WRITTEN:
            known = dict(generations.read(before.generation).states)
        for dest in sorted({*before.owned, *plan.target.files} - known.keys()):
            state = self._files.read(dest)
            if state is not None:
                state = replace(state, attributes=tuple(self._files.attributes(dest).items()))
            known[dest] = state
        generations.save(Generation(number, before.current, before.applied_at, known))
        return number

    def _resume_swap(self, resource: Resource, manifest: Manifest) -> PassOutcome:
        """Finish an interrupted swap: forward if every (checked) staged file is intact, otherwise back."""
        assert manifest.target is not None
        directory = self._path(resource, "stage")
        wanted: dict[str, FileState] = {}
        for dest in (*manifest.target.files, *(set(manifest.changed) - manifest.target.files.keys())):
            record = manifest.target.files.get(dest)
            state = self._files.read(stage_path(directory, dest))
            if record is None and state is None:
                continue  # it is removed
            # A rollback to the files from before the first apply stages them without a record.
            if record is None or state is None or sha256(state.content) != record.sha256:
                logger.warning(
                    "%s: interrupted while files were swapped; restoring the old ones", resource.name
                )
                return self._restore(resource, self._restoring(resource, manifest))
            wanted[dest] = FileState(state.content, record.mode, record.uid, record.gid)
        logger.info("%s: interrupted while files were swapped; completing", resource.name)
        self._complete(resource, manifest, {**wanted, **dict.fromkeys(manifest.removed)})
        manifest = replace(manifest, phase=Phase.RELOADING)
        self._save(resource, manifest)
        return self._resume_reload(resource, manifest, RESUMED)

    def _in_place(self, templates: Mapping[str, Template]) -> set[str]:
        """The destinations to overwrite. A missing file has no inode to keep, and is created atomically."""
        return {
            dest for dest, each in templates.items() if each.in_place and self._files.read(dest) is not None
        }

    # Reload, health, rollback.

    def _resume_reload(self, resource: Resource, manifest: Manifest, kind: str) -> PassOutcome:
        """The files are in place and the reload is pending. It needs the fleet's permission like
        the first attempt.
        """
        assert manifest.target is not None
        refusal = self._ask(resource, manifest.target.revision)
        if refusal is not None:
            return refusal
        if manifest.phase is not Phase.RELOADING:
            manifest = replace(manifest, phase=Phase.RELOADING)
            self._save(resource, manifest)
        return self._bring_into_force(resource, manifest, kind)

    def _bring_into_force(self, resource: Resource, manifest: Manifest, kind: str) -> PassOutcome:
        """From RELOADING to IDLE with the target, or back."""
        target = manifest.target
        assert target is not None
        try:
            detail = self._reload(resource, manifest, target, rollback=False)
        except _BakeInterruptedError:
            # Newer files may now replace these, and a rollback still returns to those before both.
            self._save(resource, replace(manifest, phase=Phase.WRITTEN))
            detail = "the bake time goes on with newer keys"
            return PassOutcome(WRITTEN, target.revision, detail=detail, reloaded=True, hash=target.hash)
        except (ReloadError, HealthError) as error:
            if not resource.rollback.enabled or isinstance(error, BusyError):
                raise
            if self._reloading[resource.name].had_failed and self._due(resource) is not Due.NOTHING:
                raise  # the service has never worked with the old files, and could not start with them
            self._reloads.note_failure(resource)
            return self._restore(resource, self._restoring(resource, manifest), error)
        changed = manifest.changed
        self._note_suspect(resource, b"")
        # An operator's rollback holds the keys; any other apply has ended that before its swap.
        bad = (
            manifest.bad
            if manifest.bad and manifest.bad.is_by_hand and not manifest.refuses(target)
            else None
        )
        self._finish(resource, replace(manifest, current=target, bad=bad, applied_at=self._clock()))
        reloaded = not self._sync_only
        held = bad.error if bad else ""
        return PassOutcome(
            kind, target.revision, changed, detail, reloaded=reloaded, hash=target.hash, held=held
        )

    def _reload(self, resource: Resource, manifest: Manifest, content: Content, *, rollback: bool) -> str:
        """Reload with the files of ``content`` and check health, also for the bake time."""
        if self._sync_only:
            return "neither checked nor reloaded (sync_only)"
        applied = Applied(
            content.revision,
            tuple(content.files),
            manifest.changed,
            rollback,
            _action(resource, manifest),
            () if rollback else changed_keys(manifest.current, content),
            (resource.name,),
        )

        def reload(applied: Applied) -> str | None:
            reloading.look_before()  # again: it may have waited for the reload of another resource
            try:
                done: str | None = self._plugins.provide("agent_reload", resource=resource, applied=applied)
            except ReloadError as error:
                raise reloading.explained(with_remedy(error)) from error
            reloading.confirm()
            return done

        reloading = self._reloading[resource.name] = Reloading(self._observer, resource, applied)
        if is_shared(resource):
            reloading.look_before()
        self._files.step("before reload", resource.name)
        try:
            detail = self._reloads.run(resource, applied, reload)
        except AgentError:
            raise
        except Exception as error:  # a bug in a provider fails this step only
            raise ReloadError(f"reload: a plugin failed: {type(error).__name__}: {error}") from error
        if reloading.after is None:  # the reload of another resource has covered this one
            reloading.confirm()
        self._files.step("after reload", resource.name)
        self._await_health(resource, applied)
        if reloading.before:
            self._note_due(resource, reloading.due())
        if not rollback and self._gate is not None and self._gated(resource):
            self._bake(self._gate, resource, applied)
        return str(detail or "no reload configured")

    def _await_health(self, resource: Resource, applied: Applied) -> None:
        health = resource.health
        found: list[Problem] = []
        for attempt in range(1 + health.retries):
            if attempt:
                self._sleep(health.interval_s)
            found = self._plugins.veto("agent_health", resource=resource, applied=applied)
            if not found:
                return
        raise HealthError("unhealthy: " + "; ".join(map(str, found)))

    def _is_healthy(self, resource: Resource, content: Content) -> bool | None:
        """One health test of the service as it is, as evidence for the verdict on a failure."""
        if self._sync_only or not resource.rollback.enabled:
            return False
        applied = Applied(content.revision, tuple(content.files), (), resources=(resource.name,))
        return self._plugins.is_healthy_before_apply(resource=resource, applied=applied)

    def _bake(self, gate: Gate, resource: Resource, applied: Applied) -> None:
        """Check health for the bake time before other hosts may follow."""
        pause_s = unchecked_s = 0.0
        while (rest_s := gate.bake(resource, pause_s)) != 0:
            if rest_s is None:
                raise _BakeInterruptedError
            pause_s = min(rest_s, _BAKE_STEP_S)
            self._sleep(pause_s)
            unchecked_s += pause_s
            if unchecked_s >= resource.health.interval_s or pause_s == rest_s:
                unchecked_s = 0.0
                self._await_health(resource, applied)

    def _restoring(self, resource: Resource, manifest: Manifest) -> Manifest:
        manifest = replace(manifest, phase=Phase.RESTORING, reload_pending=True)
        self._save(resource, manifest)
        return manifest

    def _restore(
        self, resource: Resource, manifest: Manifest, cause: AgentError | None = None
    ) -> PassOutcome:
        """From RESTORING to IDLE with the old files. If their reload fails, it stays pending.

        ``cause``: the failure of the new files; None after a kill, when they are simply tried again.
        """
        reloading = self._reloading.pop(resource.name, None)
        was_disturbed = cause is not None and reloading is not None and reloading.was_disturbed()
        self._restore_files(resource, manifest)
        target, changed = manifest.target or manifest.current, manifest.changed
        error = str(cause or "interrupted while files were swapped")
        manifest = replace(manifest, phase=Phase.IDLE, target=None, removed=(), reload_pending=True)
        self._save(resource, manifest)
        bad = Bad(target.data_revision, target.hash, masked(error))
        works: bool | None = None
        if resource.rollback.reload:
            try:
                self._reload_current(resource, manifest)
                works = None if self._was_skipped(resource) else True
            except AgentError as again:
                works = False
                error = f"{error}; with the old files: {'the same' if str(again) == error else again}"
        else:
            self._save(resource, replace(manifest, reload_pending=False))
            self._tidy(resource)
        if manifest.bad is not None and manifest.bad.is_by_hand:
            verdict = Verdict.CONTENT  # an operator's rollback is not repeated, and what it holds stays held
        else:
            verdict = self._blame(resource, bad, cause, works, was_disturbed=was_disturbed)
        return PassOutcome(
            ROLLED_BACK,
            target.revision,
            changed,
            error=error,
            reloaded=True,
            hash=manifest.current.hash,
            retry=verdict is not Verdict.CONTENT,
            blameless=verdict is Verdict.SERVICE,
        )

    def _was_skipped(self, resource: Resource) -> bool:
        reloading = self._reloading.get(resource.name)
        return reloading is not None and reloading.was_skipped

    def _blame(
        self,
        resource: Resource,
        bad: Bad,
        cause: AgentError | None,
        works: bool | None,
        *,
        was_disturbed: bool,
    ) -> Verdict:
        """Judge the content ``bad`` after its rollback, and record it if it is to be held."""
        manifest = self.manifest(resource)
        before = self._before.pop(resource.name, Before())
        is_sick = isinstance(cause, HealthError) or (
            before.is_well is True and not works and not self._is_healthy(resource, manifest.current)
        )
        failures = self._reloads.failures_of_others(resource)
        after = After(works, is_sick, failures, was_disturbed, was_silent=isinstance(cause, NoEffectError))
        content = f"{bad.data_revision} {bad.hash}".encode()
        is_suspect = self._suspect(resource) == content
        verdict = judge(before, after, is_suspect=is_suspect) if cause else Verdict.SERVICE
        if verdict is Verdict.CONTENT:
            self._note_suspect(resource, b"")
            self._save(resource, replace(manifest, bad=bad))
            return verdict
        if verdict is Verdict.SUSPECT:
            self._note_suspect(resource, content)
        # Each attempt saves the same old files again, which would push out the earlier generations.
        self._save(resource, replace(manifest, generation=manifest.generation - 1))
        self.generations(resource).remove(manifest.generation)
        return verdict

    def _suspect(self, resource: Resource) -> bytes:
        """Names the content with the verdict SUSPECT. On disk, because ``once`` makes one attempt a run."""
        state = self._files.read(self._path(resource, "suspect"))
        return state.content if state else b""

    def _note_suspect(self, resource: Resource, content: bytes) -> None:
        if content != self._suspect(resource):
            self._files.write_private(self._path(resource, "suspect"), content)

    def _restore_files(self, resource: Resource, manifest: Manifest) -> None:
        states = self.generations(resource).read(manifest.generation).states
        self._complete(resource, manifest, self.own(resource, states))

    def _reload_current(self, resource: Resource, manifest: Manifest) -> PassOutcome:
        """IDLE with a reload pending: ``current`` is on disk, but the service may not have read it."""
        present = tuple(
            StagedFile(dest, dest, False)
            for dest in manifest.current.files
            if self._files.read(dest) is not None
        )
        snapshot = Snapshot(manifest.current.cluster_id, manifest.current.revision, {})
        staged = Staged(self._path(resource, "stage"), present)
        self._checker.check(resource, staged, snapshot, manifest.current.revision)
        detail = self._reload(resource, manifest, manifest.current, rollback=True)
        self._finish(resource, manifest)
        current = manifest.current
        return PassOutcome(
            RESUMED, current.revision, manifest.changed, detail, reloaded=True, hash=current.hash
        )

    def _acknowledge(self, resource: Resource, manifest: Manifest, plan: Plan) -> PassOutcome:
        """Files and keys agree: save the revision if the manifest does not have it yet."""
        if manifest.phase is Phase.WRITTEN:
            assert manifest.target is not None
            if manifest.target.data_revision != plan.target.data_revision:
                self._save(resource, replace(manifest, target=plan.target))
            return PassOutcome(WRITTEN, plan.target.revision, hash=plan.target.hash)
        known = manifest.current
        if (known.cluster_id, known.data_revision, known.files, known.keys) != (
            plan.target.cluster_id,
            plan.target.data_revision,
            plan.target.files,
            plan.target.keys,
        ) or manifest.bad is not None:
            self._save(resource, replace(manifest, current=plan.target, bad=None))
            self._acls(resource).note(plan.target.files)
        return PassOutcome(UNCHANGED, plan.target.revision, hash=plan.target.hash, drift=plan.drift)

    def _finish(self, resource: Resource, manifest: Manifest) -> None:
        idle = replace(manifest, phase=Phase.IDLE, target=None, removed=())
        if not (self._sync_only and manifest.reload_pending):
            idle = replace(idle, changed=(), reload_pending=False)
        self._save(resource, idle)
        self._acls(resource).note(idle.current.files)
        self._note_checks(resource)
        self._tidy(resource)

    def _check_standing(self, resource: Resource, plan: Plan, snapshot: Snapshot) -> None:
        """Run new or changed checks on the files on disk. Raises CheckError."""
        accepted = self._files.read(self._path(resource, "checks"))
        if accepted is not None and accepted.content != self._checker.asked(resource) and not self._sync_only:
            self.check(resource, plan, snapshot)
            self._note_checks(resource)
            self._tidy(resource)

    def _note_checks(self, resource: Resource) -> None:
        """Record that the present checks have accepted the files on disk."""
        path, asked = self._path(resource, "checks"), self._checker.asked(resource)
        known = self._files.read(path)
        if not self._sync_only and (known is None or known.content != asked):
            self._files.write_private(path, asked)

    def _tidy(self, resource: Resource) -> None:
        """Remove what an idle resource does not need, including incomplete files left by a kill."""
        if resource.sensitive or not self._keep_stage:
            self._files.remove_directory(self._path(resource, "stage"))
        self._files.remove_directory(self._path(resource, "overlay"))
        for name in ("manifest.json", "checks", "leased", "suspect", "due", "acls"):
            self._files.discard(self._path(resource, name))
        kept = 0 if resource.sensitive and not self._safety.sensitive_backups else self._safety.backups
        self.generations(resource).keep(kept)

    # State on disk.

    def _save(self, resource: Resource, manifest: Manifest) -> None:
        self._files.make_directory(self._path(resource, ""))
        text = to_json(manifest)
        self._files.write_private(self._manifest_path(resource), text)
        self._parsed[resource.name] = (text, manifest)

    def _acls(self, resource: Resource) -> SavedAcls:
        return SavedAcls(self._files, self._path(resource, "acls"))

    def _manifest_path(self, resource: Resource) -> str:
        return self._path(resource, "manifest.json")

    def _path(self, resource: Resource, name: str) -> str:
        return f"{self._state_dir}/resources/{resource.name}/{name}".rstrip("/")


def _templates(resource: Resource, manifest: Manifest, destinations: Iterable[str]) -> dict[str, Template]:
    """The template of each destination, if it still exists.

    Its number in a record may be from before an edit of the resource file, so a matching ``dest`` wins.
    """
    named = {each.dest: each for each in resource.templates if each.for_each is None}
    records, found = manifest.owned, {}
    for dest in destinations:
        if dest in named:
            found[dest] = named[dest]
        elif dest in records and records[dest].template < len(resource.templates):
            found[dest] = resource.templates[records[dest].template]
    return found


def _reloaded_files(resource: Resource, manifest: Manifest) -> tuple[str, ...]:
    """The files that the service must load: all but those whose template has ``action = "none"``."""
    files = manifest.current.files
    known = _templates(resource, manifest, files)
    return tuple(dest for dest in files if dest not in known or known[dest].action != "none")


def _idly(sleep: Callable[[float], None]) -> Callable[[float], None]:
    def sleep_idly(seconds: float) -> None:
        with workers.idle():
            sleep(seconds)

    return sleep_idly


def _action(resource: Resource, manifest: Manifest) -> str | None:
    """The action that covers all changed templates; None if none of them sets one."""
    owned = manifest.owned
    named: list[str | None] = []
    for dest in manifest.changed:
        record = owned.get(dest)
        known = record is not None and record.template < len(resource.templates)
        named.append(resource.templates[record.template].action if record is not None and known else None)
    if not any(named):
        return None
    wanted = [each or resource.reload.action for each in named]
    return next(
        (each for each in _ACTIONS if each in wanted), next((w for w in wanted if w != "none"), "none")
    )
