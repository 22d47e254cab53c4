"""One pass over one resource: finish pending work, check values, render, plan, apply.

Shared by ``run``, ``once``, ``plan`` and ``apply``.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache, partial

from etcd_agent.apply.audit import Audit, changes
from etcd_agent.apply.executor import Executor
from etcd_agent.apply.hardening import with_remedy
from etcd_agent.apply.isolation import Isolated
from etcd_agent.apply.plan import Plan, awaits_trigger, go_back, make_plan, record_of
from etcd_agent.apply.redact import Secrets, cleaned, concealed, masked
from etcd_agent.apply.render import Renderer
from etcd_agent.disk.generations import Generation
from etcd_agent.disk.manifest import Content, Manifest, Phase
from etcd_agent.errors import (
    AgentError,
    CheckError,
    ConfigError,
    FilesError,
    HealthError,
    ReloadError,
    RenderError,
    printable,
    unexpected,
)
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.gate import ApplyKind, ApplyStep, Gate, HostFiles
from etcd_agent.model.results import (
    APPLIED,
    DRIFTED,
    HELD,
    RESUMED,
    ROLLED_BACK,
    UNCHANGED,
    WAITING,
    WRITTEN,
    Entry,
    Event,
    PassOutcome,
    RenderedFile,
    Snapshot,
)
from etcd_agent.model.settings import AgentConfig, RenderLimits, Resource, Rollout, minimal_ranges
from etcd_agent.store import apis, schema
from etcd_agent.store.keyspace import in_subtree

logger = logging.getLogger(__name__)

_Result = PassOutcome | AgentError
_Renderers = Callable[[tuple[tuple[str, str], ...]], Renderer]
"""By ``Resource.sources``."""


@dataclass(frozen=True, slots=True)
class _Options:
    """As in ``ResourceApplier.run``, and ``ApplyStep``. ``rendered`` gets the hash of the planned files."""

    noop: bool = False
    defer: bool = False
    force: bool = False
    skips_guards: bool = False
    rendered: Callable[[str], None] = lambda files_hash: None


def _is(result: _Result, *kinds: str) -> bool:
    return isinstance(result, PassOutcome) and result.kind in kinds


class ResourceApplier:
    """Runs the passes of one configuration. Different resources may be applied at the same time, one
    resource only once.
    """

    def __init__(
        self,
        config: AgentConfig,
        plugins: PluginSet,
        executor: Executor,
        *,
        gate: Gate | None = None,
        audit: Audit | None = None,
        limits: RenderLimits | None = None,
    ) -> None:
        """Raises ConfigError for a resource whose plugin settings are refused, and for a broken plugin that
        could have refused a change.

        With ``limits``, values are checked and templates rendered in separate processes.
        """
        self._config = config
        self._plugins = plugins
        self._executor = executor
        self._gate = gate
        self._audit = audit
        self._accepted: dict[str, int] = {}
        self._lock = threading.Lock()
        self._said: dict[str, tuple[str, int]] = {}
        self._warned: dict[str, tuple[str, ...]] = {}
        self._sensitive = minimal_ranges(
            top for resource in config.resources if resource.sensitive for top in resource.ranges
        )
        self._seen: dict[str, Snapshot] = {}
        new_renderer = partial(
            Renderer,
            config.template_dir,
            plugin_templates=plugins.templates(),
            host_id=config.host_id,
            labels=config.labels,
            error_on_missing_key=config.safety.error_on_missing_key,
        )
        self._renderers: _Renderers = lru_cache(1 + 2 * len(config.resources))(
            lambda sources: new_renderer(sources=dict(sources) or None)
        )
        self._renderer = self._renderers(())
        for resource in config.resources:
            plugins.check_settings(resource)
        plugins.require_vetoes()
        self._isolated = (
            None if limits is None else Isolated(partial(_render, self._renderers, plugins), limits)
        )

    def accept(self, cluster_id: int) -> None:
        """Accept this cluster at any revision, once for each resource, even if its keys are older
        than those applied.
        """
        self._accepted = {resource.name: cluster_id for resource in self._config.resources}

    def check_templates(self, resource: Resource) -> None:
        """RenderError for a template that is missing or cannot be parsed."""
        self._renderer.check(resource)

    def mistakes(self, resource: Resource) -> list[str]:
        """Errors in the resource's templates that do not depend on the keys, one line for each.

        Raises ConfigError if a plugin that has checks breaks meanwhile.
        """
        functions = self._plugins.functions(resource)
        self._plugins.require_vetoes()
        return self._renderer.mistakes(resource, functions)

    def render(self, resource: Resource, snapshot: Snapshot) -> tuple[RenderedFile, ...]:
        """The files rendered from the keys. Raises SchemaError or RenderError, one line."""
        with concealed(self._secrets(resource, snapshot)):
            if self._isolated is None:
                return _render(self._renderers, self._plugins, resource, snapshot)
            files: tuple[RenderedFile, ...] = self._isolated(resource, snapshot)
            return files

    def stop(self) -> None:
        """The agent stops: rendering ends, and later calls are refused."""
        if self._isolated is not None:
            self._isolated.close()

    def plan(self, resource: Resource, snapshot: Snapshot, *, force: bool = False) -> Plan:
        """What an apply of this snapshot would do now.

        Raises SchemaError, RenderError, GuardError, FilesError.
        """
        files = self.render(resource, snapshot)
        self._executor.claim(resource, (file.dest for file in files))
        manifest = self._executor.manifest(resource)
        disk = self._executor.disk({*manifest.owned, *(file.dest for file in files)})
        with concealed(self._secrets(resource, snapshot)):
            files, adapted = self._plugins.adapt(resource, files, disk)
            rendered = (each for file in files for each in file.warnings)
            warnings = tuple(dict.fromkeys(printable(masked(each)) for each in (*rendered, *adapted)))
        safety, backend, known = self._config.safety, self._config.backend, manifest.current
        accepted = self._accepted.get(resource.name)
        if (accepted is not None and apis.is_same_cluster(snapshot.cluster_id, accepted)) or (
            apis.may_change_api(backend, snapshot, known.cluster_id, known.keys)
        ):
            safety = replace(safety, accept_cluster=True)
        plan = make_plan(
            resource,
            snapshot,
            files,
            disk,
            manifest,
            default_owner=(os.geteuid(), os.getegid()),
            safety=safety,
            force=force,
            leased=self._executor.leased(resource),
            folder_groups=self._executor.folder_groups(disk),
        )
        return replace(plan, warnings=(*apis.warnings(backend, snapshot), *plan.warnings, *warnings))

    def check(self, resource: Resource, plan: Plan, snapshot: Snapshot, directory: str) -> None:
        """Run the checks of an apply for a preview, staged in ``directory``. Raises CheckError."""
        with concealed(self._secrets(resource, snapshot)):
            self._executor.check(resource, plan, snapshot, directory)

    def run(
        self,
        resource: Resource,
        snapshot: Snapshot | None,
        *,
        noop: bool = False,
        defer: bool = False,
        force: bool = False,
    ) -> PassOutcome:
        """One pass. Without a snapshot (the store is unreachable) only pending work is done.

        ``defer``: it is too early for a reload. ``force``: skip the guards about content, retry held content,
        and reload even if no file changed. Raises an AgentError when the resource is FAILED. The result is
        passed to ``agent_event`` in either case.
        """
        options = _Options(noop=noop, defer=defer and not self._config.sync_only, force=force)
        gate = self._gate if resource.rollout.group and not noop and not self._config.sync_only else None
        if gate is None:
            result = self._tried(resource, snapshot, options)
        else:
            result = self._in_group(gate, resource, snapshot, options)
        if isinstance(result, AgentError):
            raise result
        return result

    def _in_group(
        self, gate: Gate, resource: Resource, snapshot: Snapshot | None, options: _Options
    ) -> _Result:
        """The gate chooses what to apply. It gets the templates' texts, to keep those in force."""
        with contextlib.suppress(RenderError):  # rendering reports it
            resource = replace(resource, sources=tuple(sorted(self._renderer.sources(resource).items())))
        observe, apply = partial(self._files_of, resource, snapshot), partial(self._step, gate, options.defer)
        return gate.reconcile(resource, snapshot, observe, apply, force=options.force)

    def _step(self, gate: Gate, defer: bool, step: ApplyStep) -> _Result:
        resource, kind = step.resource, step.kind
        is_idle = (
            kind is ApplyKind.REPAIR and step.snapshot and not step.is_present and not resource.interval_s
        )
        if is_idle and (manifest := self.manifest(resource)).phase is Phase.IDLE and self.intact(resource):
            return PassOutcome(UNCHANGED, manifest.current.revision, hash=manifest.current.hash)
        options = _Options(
            defer=defer and kind not in (ApplyKind.FIRST_FILES, ApplyKind.RESTORE),
            force=step.force,
            skips_guards=step.skips_guards,
            rendered=partial(gate.rendered, resource),
        )
        if kind in (ApplyKind.FIRST_FILES, ApplyKind.URGENT) and step.snapshot is not None:
            resource = replace(resource, rollout=Rollout())  # the executor then asks for no slot
        return self._tried(resource, step.snapshot, options)

    def _files_of(self, resource: Resource, snapshot: Snapshot | None) -> HostFiles:
        manifest = self._executor.manifest(resource)
        current, bad = manifest.current, manifest.bad
        is_repaired = resource.drift == "repair" and manifest.target is None
        return HostFiles(
            current.hash,
            current.keys,
            current.revision,
            is_unfinished=manifest.target is not None,
            is_missing=is_repaired and not all(map(os.path.lexists, current.files)),
            is_held_by_hand=bool(
                bad and bad.is_by_hand and snapshot and bad.data_revision == snapshot.data_revision
            ),
        )

    def _tried(self, resource: Resource, snapshot: Snapshot | None, options: _Options) -> _Result:
        """One apply: its result, or the error that ended it. Plugins and the audit log are told."""
        started_s = time.monotonic()
        revision = snapshot.revision if snapshot else 0
        with concealed(self._secrets(resource, snapshot)):
            before = self._executor.manifest(resource)
            result: _Result
            try:
                result = self._pass(resource, snapshot, before, options)
                self._use_acceptance(resource, snapshot, before)
                result = result if options.noop else self._observed(resource, result)
            except AgentError as error:
                result = with_remedy(error) if isinstance(error, CheckError | FilesError) else error
            except Exception as error:  # any error must affect this resource only
                logger.debug("%s: unexpected", resource.name, exc_info=True)
                result = unexpected(error)
            result = cleaned(result)
            self._tell(resource, result, revision, before, snapshot, time.monotonic() - started_s)
        return result

    def _observed(self, resource: Resource, outcome: PassOutcome) -> PassOutcome:
        try:
            return self._executor.observe(resource, outcome)
        except AgentError:
            if outcome.kind in (ROLLED_BACK, HELD):
                return outcome  # the cause of the rollback says more
            raise

    def changed_services(self) -> list[Resource]:
        """The resources whose service has started or stopped since their last pass."""
        return self._executor.service_watch.changed()

    def _use_acceptance(self, resource: Resource, snapshot: Snapshot | None, before: Manifest) -> None:
        """It ends when the accepted keys are in force, not with a pass that waits or is rolled back."""
        if snapshot is None or not _goes_back(snapshot, before.current):
            return
        if not _goes_back(snapshot, self._executor.manifest(resource).current):
            self._accepted.pop(resource.name, None)

    def has_secrets(self, resource: Resource) -> bool:
        """Whether the resource is sensitive, or shares keys with one that is."""
        return resource.sensitive or any(
            in_subtree(top, mine) or in_subtree(mine, top)
            for top in self._sensitive
            for mine in resource.ranges
        )

    def _secrets(self, resource: Resource, snapshot: Snapshot | None) -> Secrets | None:
        """The values that messages about the resource must not contain, or None.

        These are the values that it shares with a sensitive resource, now and in the previous pass. If
        neither is known, the contents of its files are used.
        """
        if not self.has_secrets(resource):
            return None
        tops = resource.ranges if resource.sensitive else self._sensitive
        seen = [each for each in (snapshot, self._seen.get(resource.name)) if each is not None]
        if snapshot is not None:
            self._seen[resource.name] = snapshot

        def values() -> Iterator[bytes]:
            for each in seen:
                yield from (
                    entry.value
                    for key, entry in each.entries.items()
                    if any(in_subtree(key, top) for top in tops)
                )
            if not seen and resource.sensitive:
                files = self._executor.disk(self._executor.manifest(resource).owned)
                yield from (state.content for state in files.values() if state is not None)

        def public() -> Iterator[str]:
            yield from (resource.name, resource.source, *self._executor.manifest(resource).owned)
            for name in (name for each in resource.templates for name in (each.src, each.dest)):
                # A file is often named after its program, and the program's user may have the same name.
                yield from (name, *re.findall(r"\w+", os.path.basename(name)))
            for key in {key for each in seen for key in each.entries}:
                yield from map(key.removeprefix, ("", *resource.prefixes))

        return Secrets(values, public)

    def intact(self, resource: Resource) -> bool:
        """Whether every file is unchanged since the last successful apply."""
        manifest = self._executor.manifest(resource)
        return bool(manifest.current.hash) and not self._drifted(manifest)

    def manifest(self, resource: Resource) -> Manifest:
        return self._executor.manifest(resource)

    def history(self, resource: Resource) -> list[Generation]:
        """The saved generations that a rollback can restore, oldest first."""
        generations = self._executor.generations(resource)
        return [generations.read(number) for number in generations.numbers()]

    def roll_back(
        self, resource: Resource, number: int | None, snapshot: Snapshot | None = None
    ) -> PassOutcome:
        """Restore generation ``number`` (None: the previous one), with check, reload and health.

        The present keys, ``snapshot`` if they are known, are then held until one of them changes.
        Raises ConfigError for a number that is not
        saved, and the errors of an apply.
        """
        with concealed(self._secrets(resource, snapshot)):
            return cleaned(self._go_back(resource, number, snapshot))

    def _go_back(self, resource: Resource, number: int | None, snapshot: Snapshot | None) -> PassOutcome:
        started_s = time.monotonic()
        self._executor.settle(resource)
        generations = self._executor.generations(resource)
        numbers = generations.numbers()
        if not numbers or (number is not None and number not in numbers):
            known = ", ".join(map(str, numbers)) or "none"
            raise ConfigError(f"{resource.name}: there is no generation {number or ''}; kept: {known}")
        generation = generations.read(numbers[-1] if number is None else number)
        before = self._executor.manifest(resource)
        states = self._executor.own(resource, generation.states)
        disk = self._executor.disk({*before.owned, *states})
        present = None
        with contextlib.suppress(AgentError):  # keys that cannot be rendered need not be held
            present = self.plan(resource, snapshot, force=True).target if snapshot else None
        plan = go_back(resource, generation.content, states, disk, before)
        outcome = self._executor.roll_back(resource, generation.number, plan, present)
        if outcome.kind == APPLIED:
            removed = f" and removed {len(plan.removed)} of the files" if plan.removed else ""
            outcome = replace(
                outcome, detail=f"restored generation {generation.number}{removed}; {outcome.detail}"
            )
        took_s = time.monotonic() - started_s
        self._tell(
            resource, cleaned(outcome), outcome.revision, replace(before, target=plan.target), None, took_s
        )
        return outcome

    def _pass(
        self, resource: Resource, snapshot: Snapshot | None, manifest: Manifest, options: _Options
    ) -> PassOutcome:
        noop, defer, force = options.noop, options.defer, options.force
        if snapshot is None:
            return self._pass_without_keys(resource, noop=noop, defer=defer)
        if not force and awaits_trigger(resource, snapshot, manifest):
            if defer and manifest.phase is Phase.WRITTEN:
                return PassOutcome(WRITTEN, snapshot.revision)
            outcome = self._pass_without_keys(resource, noop=noop, defer=defer)
            return self._between_triggers(resource, snapshot, outcome)
        if noop:
            plan = self.plan(resource, snapshot)
            detail = f"{len(plan.actions)} changes, not applied"
            outcome = PassOutcome("planned", plan.target.revision, plan.changed, detail, drift=plan.drift)
            return replace(outcome, awaits="" if plan.empty else "noop", warnings=plan.warnings)
        self._executor.note_leased(resource, snapshot)
        if manifest.phase is Phase.WRITTEN:
            return self._pass_written(resource, snapshot, options)
        owed: AgentError | None = None
        settled = None
        try:
            settled = self._executor.settle(resource)
        except (ReloadError, HealthError, CheckError) as error:
            owed = error  # the old files may be the cause, so continue with the keys
            defer = False  # there is no running service to spare, and none must start with untested files
        if settled is not None and settled.kind == WAITING:
            return settled
        plan = self.plan(resource, snapshot, force=force or options.skips_guards)
        options.rendered(plan.target.hash)
        if not plan.actions and owed is not None:
            raise owed
        outcome = self._executor.apply(resource, plan, snapshot, defer=defer, force=force)
        if settled is not None and outcome.kind in (UNCHANGED, HELD):
            outcome = replace(settled, held=outcome.error)
        return _reported(plan, outcome)

    def _pass_without_keys(self, resource: Resource, *, noop: bool, defer: bool) -> PassOutcome:
        """Only pending work is done."""
        settled = None if noop else self._executor.settle(resource, defer=defer)
        manifest = self._executor.manifest(resource)
        return settled or PassOutcome(UNCHANGED, manifest.current.revision, hash=manifest.current.hash)

    def _between_triggers(self, resource: Resource, snapshot: Snapshot, outcome: PassOutcome) -> PassOutcome:
        """Nothing is rendered until the next trigger, but the outcome says if keys or files have changed."""
        manifest = self._executor.manifest(resource)
        differs = _revisions(snapshot) != manifest.current.keys
        drift = self._drifted(manifest) if resource.drift != "ignore" else ()
        return replace(outcome, awaits=f"trigger {resource.trigger}" if differs else "", drift=drift)

    def _pass_written(self, resource: Resource, snapshot: Snapshot, options: _Options) -> PassOutcome:
        """Files are written and wait for their reload. Newer files are applied first, but the
        reload still happens.
        """
        defer, force = options.defer, options.force
        try:
            plan = self.plan(resource, snapshot, force=force or options.skips_guards)
            options.rendered(plan.target.hash)
            outcome = self._executor.apply(resource, plan, snapshot, defer=defer, force=force)
            if outcome.kind != HELD:
                return _reported(plan, outcome)
            settled = self._executor.settle(resource, defer=defer)
            if settled is not None:
                return replace(settled, held=outcome.error)
            return replace(outcome, kind=WRITTEN, error="", detail=outcome.error)
        except AgentError:
            if not defer and self._executor.manifest(resource).phase is Phase.WRITTEN:
                self._executor.settle(resource)
            raise

    def _drifted(self, manifest: Manifest) -> tuple[str, ...]:
        """The files that are not as they were last applied."""
        return tuple(
            dest
            for dest, record in manifest.current.files.items()
            if (state := self._executor.disk([dest])[dest]) is None
            or record_of(state, record.template) != record
        )

    # Reporting a pass.

    def _tell(
        self,
        resource: Resource,
        result: PassOutcome | AgentError,
        revision: int,
        before: Manifest,
        snapshot: Snapshot | None,
        took_s: float,
    ) -> None:
        if isinstance(result, AgentError):
            event = Event("failed", resource.name, revision, detail=str(result), duration_s=took_s)
        elif result.kind == HELD:
            return
        else:
            detail = result.error or result.detail
            event = Event(result.kind, resource.name, result.revision, result.changed, detail, took_s)
            self._warn(resource, result)
        event = replace(event, repeated=self._repeated(event, snapshot))
        self._plugins.notify("agent_event", event=event)
        if (
            self._audit is not None
            and not event.repeated
            and event.kind not in (UNCHANGED, WAITING, "planned")
        ):
            after = self._executor.manifest(resource)
            tried = after.target or after.current
            if event.kind == ROLLED_BACK and before.target and before.target.revision == event.revision:
                tried = before.target
            elif event.kind in ("failed", ROLLED_BACK):
                keys = _revisions(snapshot) if snapshot else before.current.keys
                tried = replace(before.current, revision=event.revision or tried.revision, keys=keys)
            self._audit.write(
                {
                    "time": round(time.time(), 3),
                    "host": self._config.host_id,
                    "resource": resource.name,
                    "result": event.kind,
                    **changes(resource, before.current, tried),
                    "changed": list(event.changed),
                    "error": event.detail if event.kind in ("failed", ROLLED_BACK) else "",
                    "duration_s": round(took_s, 3),
                }
            )

    def _warn(self, resource: Resource, outcome: PassOutcome) -> None:
        """Log the warnings that the previous pass did not have."""
        warnings = outcome.warnings
        if outcome.service:
            warnings += (f"the files are written, but {outcome.service}",)
        for warning in warnings:
            if warning not in self._warned.get(resource.name, ()):
                logger.warning("%s: %s", resource.name, warning)
        self._warned[resource.name] = warnings

    def _repeated(self, event: Event, snapshot: Snapshot | None) -> int:
        """Counts consecutive repeats of an event, to suppress repeated log lines."""
        text = f"{event.kind}: {event.changed}: {event.detail}"
        if event.kind in ("failed", ROLLED_BACK):
            # The same failure with the same keys, although the output has another time or process ID.
            keys = (snapshot.data_revision, len(snapshot.entries)) if snapshot else ()
            text = f"{keys} {re.sub('[0-9]+', '', text)}"
        with self._lock:
            last, count = self._said.get(event.resource, ("", -1))
            same = text == last and event.kind in ("failed", WAITING, DRIFTED, ROLLED_BACK)
            count = count + 1 if same else 0
            self._said[event.resource] = (text, count)
        return count


def _goes_back(snapshot: Snapshot, before: Content) -> bool:
    """Whether these keys could only be applied because an older or different store was accepted."""
    return snapshot.cluster_id != before.cluster_id or snapshot.revision < before.revision


def _render(
    renderers: _Renderers, plugins: PluginSet, resource: Resource, snapshot: Snapshot
) -> tuple[RenderedFile, ...]:
    schema.check(snapshot)
    return renderers(resource.sources).render(resource, snapshot, plugins.functions(resource))


def _revisions(snapshot: Snapshot) -> dict[str, int]:
    return {key: entry.mod_revision for key, entry in snapshot.entries.items()}


def _reported(plan: Plan, outcome: PassOutcome) -> PassOutcome:
    """The outcome with the plan's warnings, and with the files that stay as they were changed externally.

    If nothing else has happened, these files are an outcome of their own.
    """
    drift = tuple(sorted(set(plan.drift).difference(plan.changed)))
    outcome = replace(outcome, drift=drift, warnings=plan.warnings)
    if outcome.kind == UNCHANGED and drift:
        return replace(outcome, kind=DRIFTED, changed=drift, detail=f"changed externally: {', '.join(drift)}")
    return outcome


def snapshot_with(snapshot: Snapshot, values: Mapping[str, bytes], removed: Iterable[str] = ()) -> Snapshot:
    """The snapshot with some values replaced or removed, as ``plan --set`` renders it."""
    gone = set(removed)
    entries = {key: entry for key, entry in snapshot.entries.items() if key not in gone}
    entries.update({key: Entry(value, snapshot.revision + 1) for key, value in values.items()})
    return replace(snapshot, entries=entries)


def exit_status(outcome: PassOutcome) -> int:
    """The exit status of ``once`` for an outcome: 0, or 5 if the old files were restored."""
    return 5 if outcome.kind in (ROLLED_BACK, HELD) or (outcome.kind == RESUMED and outcome.held) else 0
