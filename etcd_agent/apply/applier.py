"""The entry to this folder for ``run``, ``once``, ``plan`` and ``apply``.

It chooses the version of each pass (with the gate of a rollout group, or in ``bundles/``), runs it
(``one_pass.py``), and announces the result. DESIGN.md explains the rest.
"""

from __future__ import annotations

import contextlib
import logging
import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from etcd_agent.apply.announcer import Announcer
from etcd_agent.apply.audit import Audit
from etcd_agent.apply.bundles.engine import Engine
from etcd_agent.apply.bundles.group_stops import GroupStops
from etcd_agent.apply.bundles.held_file import HeldFile
from etcd_agent.apply.bundles.host_log import Disk, FindWrites, HostLog
from etcd_agent.apply.bundles.host_pass import run_pass
from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.dry_run import DryRuns
from etcd_agent.apply.files.early_edits import is_taken_back
from etcd_agent.apply.files.plan import Plan, sha256
from etcd_agent.apply.modes import Override, Timing
from etcd_agent.apply.one_pass import Pass, unchanged
from etcd_agent.apply.pass_versions import PassVersions, is_written_by_programs
from etcd_agent.apply.planner import Planner
from etcd_agent.apply.protections import Protections
from etcd_agent.apply.rules import transitions
from etcd_agent.apply.service.hardening import with_remedy
from etcd_agent.apply.service.probe_memory import ProbeMemory
from etcd_agent.apply.service.probes import Decision
from etcd_agent.apply.service.urgent_keys import UrgentKeys
from etcd_agent.disk.generations import Generation
from etcd_agent.disk.manifest import Manifest, Phase
from etcd_agent.disk.record import Hold, ServiceRecord
from etcd_agent.disk.stage import Stage
from etcd_agent.errors import (
    FILES_STAY,
    AgentError,
    CheckError,
    ConfigError,
    FilesError,
    HealthError,
    ReloadError,
    RenderError,
    StoreError,
    unexpected,
)
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.masking.declared_secrets import DeclaredSecrets
from etcd_agent.masking.redact import Result, cleaned, concealed, masked
from etcd_agent.masking.sensitive import SensitiveKeys
from etcd_agent.model.access import ServiceAccess
from etcd_agent.model.gate import ApplyKind, ApplyStep, Gate, HostFiles, PassResult
from etcd_agent.model.key_use import KeyUse
from etcd_agent.model.omissions import Refusal
from etcd_agent.model.results import (
    APPLIED,
    HELD,
    PLANNED,
    RESUMED,
    ROLLED_BACK,
    UNCHANGED,
    Entry,
    PassOutcome,
    RenderedFile,
    Snapshot,
    State,
)
from etcd_agent.model.settings import AgentConfig, RenderLimits, Resource
from etcd_agent.model.version import HostVersion
from etcd_agent.selinux.denials import Denial, denials
from etcd_agent.store.apis import is_of_v2
from etcd_agent.store.permits import Permits
from etcd_client._tools.secrets import Secrets
from etcd_client.errors import EtcdError
from etcd_fleet.protocol import bundles
from etcd_fleet.protocol.holds import has_stopped_write, keys_of
from etcd_fleet.protocol.subtrees import within
from etcd_fleet.state.retries import Differs

logger = logging.getLogger(__name__)

GroupHolds = Callable[[Resource, Mapping[str, Entry], Collection[str]], Mapping[str, Entry]]
"""Returns the entries with the last good keys of the parts that stay held when some keys are written."""


class ResourceApplier:
    """Runs the passes of one configuration. Different resources may be applied at the same time, one
    resource only once.
    """

    def __init__(
        self,
        config: AgentConfig,
        plugins: PluginSet,
        context: ApplyContext,
        *,
        gate: Gate | None = None,
        audit: Audit | None = None,
        limits: RenderLimits | None = None,
        declared: DeclaredSecrets | None = None,
        find_writes: FindWrites = lambda wanted: {},
        read_retries: Callable[[int, int, Differs], Mapping[str, int]] = lambda *_: {},
        without_held_writes: Callable[[Resource, Snapshot], Snapshot] | None = None,
    ) -> None:
        """Raises ConfigError for a resource whose plugin settings are refused, and for a broken plugin that
        could have refused a change.

        With ``limits``, values are checked and templates rendered in separate processes. ``find_writes``
        looks up the authors of held keys, and ``read_retries`` the requests for a retry between revisions.
        ``without_held_writes`` leaves out what the group holds, for a host that only writes files.
        """
        self._plugins = plugins
        self._context = context
        self._gate = gate if context.has_services else None
        self._declared = declared
        self._find_writes = find_writes
        self._read_retries = read_retries
        self._without_held_writes = without_held_writes
        self._state_dir = config.state_dir
        self._held_files: dict[str, HeldFile] = {}
        self._group_stops: dict[str, GroupStops] = {}
        self._other_parts: dict[str, PassOutcome | None] = {}
        self._announcer = Announcer(config.host_id, plugins, audit, context.manifest)
        self._planner = Planner(config, plugins, context)
        if declared is not None:
            self._planner.secret_files.read_declared = declared.read
        self._sensitive = SensitiveKeys(
            config.resources, context.files, context.manifest, self._planner.opener
        )
        self._versions = PassVersions(plugins, context, self._planner, has_gate=self._gate is not None)
        self._dry_runs = DryRuns(context, self._planner)
        self.protections = Protections(context, plugins)
        for resource in config.resources:
            plugins.check_settings(resource)
        plugins.require_vetoes()
        if limits is not None:
            self._planner.isolate(limits)

    def accept(self, cluster_id: int) -> None:
        """Accept this cluster at any revision, once for each resource, even if its keys are older
        than those applied.
        """
        self._planner.accept(cluster_id)

    def declare(self, secrets: Secrets) -> None:
        """Set the declarations of which keys are secret, instead of reading them from the store.

        Files that contain such a secret get permissions that keep other users out.
        """
        self._planner.secret_files.read_declared = lambda: secrets

    def honour(self, permits: Permits) -> None:
        """Set the source of the permits, by which writers confirm that a deletion of many keys is intended.

        Confirmed deletions do not count when the agent refuses a change that removes most of the keys.
        """
        self._planner.permitted = permits.covered

    def request_retry(self, resource: Resource) -> None:
        """Allow the resource another attempt after its last one, because a person has asked for it."""
        self._context.memory(resource).is_retry_requested = True
        self._context.memory(resource).probes.allow_logins()

    @contextmanager
    def ordered_logins(self, resource: Resource) -> Iterator[None]:
        """Meanwhile, each rejected login may be sent once more, because a person has asked for it."""
        memory = self._context.memory(resource).probes
        memory.order_logins()
        try:
            yield
        finally:
            memory.end_order()

    def start_timeout_s(self, resource: Resource) -> float:
        """How long a pass may wait for the start of the resource's service."""
        return self._context.memory(resource).start_timeout_s

    def is_service_failing(self, resource: Resource) -> bool:
        """Whether the running pass waits for a service that fails. From any thread."""
        return self._context.memory(resource).is_service_failing

    def is_service_lost(self, resource: Resource) -> bool:
        """Whether a service that ran before the resource's latest change is now down or keeps crashing."""
        return self._context.memory(resource).is_service_lost

    def held_keys(self, resource: Resource) -> set[str]:
        """Return the keys whose writes the running pass leaves out. From any thread."""
        return keys_of(self._context.memory(resource).held_parts)

    def overwritten_edits(self, resource: Resource) -> Collection[str]:
        """Return a warning for each file whose manual edit the agent has overwritten. Thread-safe.

        Each warning has the command that restores the edit.
        """
        return self._context.memory(resource).overwritten_edits.values()

    def notice(self, resource: Resource, read: Callable[[], Snapshot | None]) -> None:
        """Give a running pass the newer keys, so that urgent keys can end its waits. From any thread."""
        self._context.memory(resource).read_newest = read

    def stop(self) -> None:
        """The agent stops: rendering ends, and later calls are refused."""
        self._planner.stop()

    # Questions, which change no destination.

    def check_templates(self, resource: Resource) -> None:
        """Parse the templates. Raises RenderError for one that is missing or invalid."""
        self._planner.renderer.check(resource)

    def mistakes(self, resource: Resource) -> list[str]:
        """Errors in the resource's templates that do not depend on the keys, one line for each.

        Raises ConfigError if a plugin that has checks breaks meanwhile.
        """
        functions = self._plugins.functions(resource)
        self._plugins.require_vetoes()
        return self._planner.renderer.mistakes(resource, functions)

    def render(
        self, resource: Resource, snapshot: Snapshot, *, is_strict: bool = False
    ) -> tuple[RenderedFile, ...]:
        """The files rendered from the keys. Raises SchemaError or RenderError, one line.

        With ``is_strict``, a plugin's ``refuse_change`` is such an error too.
        """
        with self._concealed(resource, snapshot):
            files = self._planner.render(resource, snapshot)
            refusals = [line for file in files for line in file.warnings if isinstance(line, Refusal)]
            if is_strict and refusals:
                raise RenderError(masked(refusals[0]))
            return files

    def key_use(self, resource: Resource) -> KeyUse:
        """Return how many keys the resource's latest rendering had, and which of them no template read."""
        return self._planner.key_use(resource)

    def plan(
        self, resource: Resource, snapshot: Snapshot, *, force: bool = False, accepts_store: bool = False
    ) -> Plan:
        """What an apply of this snapshot would do now; with ``accepts_store``, after ``accept-cluster``.

        Raises SchemaError, RenderError, GuardError, FilesError.
        """
        with self._concealed(resource, snapshot):
            return self._planner.plan(
                resource, snapshot, Override.ALL if force else Override.NONE, accepts_store=accepts_store
            )

    def without_held_parts(
        self, resource: Resource, snapshot: Snapshot, written: Collection[str], in_group: GroupHolds | None
    ) -> Mapping[str, Entry]:
        """Return the keys that a write would be applied with. ``snapshot`` has the write already."""
        resource = self._versions.with_parts(resource)
        if resource.rollout.group:
            return in_group(resource, snapshot.entries, written) if in_group else snapshot.entries
        newest = self._versions.newest(resource, snapshot)
        bundle = self._host_log(newest).bundle_after(written) if newest else None
        return bundle.entries if bundle else snapshot.entries

    def check(self, resource: Resource, plan: Plan, snapshot: Snapshot, directory: str) -> None:
        """Run the checks of an apply for a preview, staged in ``directory``. Raises CheckError."""
        with self._concealed(resource, snapshot):
            self._context.checker.check_plan(resource, plan, snapshot, Stage(self._context.files, directory))

    def probe(
        self, resource: Resource, plan: Plan, snapshot: Snapshot, *, through_store: ProbeMemory | None = None
    ) -> Decision:
        """Whether an apply of the plan would wait for a probe. Nothing is saved.

        ``through_store``: someone has asked through the store, and these are the earlier requests' logins.
        """
        if refused := self._context.refused_certificates(resource, plan, Override.NONE):
            return Decision(tuple(refused), ())
        prober = self._context.prober(resource)
        if prober is None:
            return Decision((), ())
        if through_store is not None:
            prober = replace(prober, memory=through_store, is_asked_through_store=True)
        with self._concealed(resource, snapshot):
            return prober.preview(prober.compare(plan, snapshot))

    def conflicts(self, resource: Resource, file: RenderedFile, present: bytes, keys: Snapshot) -> list[str]:
        """The plugins' objections to putting a rendered file into the content ``present``."""
        texts = {"rendered": file.content, "present": present}
        found = self._plugins.veto(
            "agent_conflicts", resource=resource, dest=file.dest, snapshot=keys, **texts
        )
        return list(map(str, found))

    def denials(
        self, resource: Resource, plan: Plan | None = None, snapshot: Snapshot | None = None
    ) -> list[Denial]:
        """What SELinux would deny to the service with the files of the plan, or with those on disk."""

        def services() -> list[ServiceAccess]:
            files = {file.dest: file.content for file in plan.files} if plan else {}
            removed = plan.removed if plan else ()
            return self._plugins.gather("agent_access", resource=resource, files=files, removed=removed)

        with self._concealed(resource, snapshot) if snapshot else contextlib.nullcontext():
            return [denial.masked(masked) for denial in denials(services)]

    def prepare_next_pass(self, resource: Resource) -> None:
        """After an apply: read the written files now, so that the next change does not wait for that."""
        with contextlib.suppress(AgentError):  # the next pass reports it
            self._planner.survey(resource, self.manifest(resource).owned)
            self._context.state(resource).stage.verify_written()

    def changed_services(self) -> list[Resource]:
        """The resources whose service has started or stopped since their last pass."""
        return self._context.service_watch.changed()

    def has_secrets(self, resource: Resource) -> bool:
        """Whether the resource is sensitive, or shares keys with one that is."""
        return self._sensitive.concern(resource)

    def intact(self, resource: Resource) -> bool:
        """Whether every file is unchanged since the last successful apply."""
        return bool(self.manifest(resource).current.hash) and not self._planner.drifted(resource)

    def edited(self, resource: Resource) -> list[str]:
        """The files that someone has edited or deleted since the last apply; none during an apply."""
        with contextlib.suppress(FilesError):  # A plan reports it.
            if resource.drift != "ignore" and (manifest := self.manifest(resource)).phase is Phase.IDLE:
                records = manifest.current.files
                states = ((dest, self._context.files.read(dest)) for dest in records)
                return [dest for dest, it in states if not it or sha256(it.content) != records[dest].sha256]
        return []

    def manifest(self, resource: Resource) -> Manifest:
        """What is on disk of the resource's files."""
        return self._context.manifest(resource)

    def record(self, resource: Resource) -> ServiceRecord:
        """What the resource's service has loaded, is owed, and has failed with."""
        return self._context.record(resource)

    def hold_of(self, resource: Resource, plan: Plan) -> Hold | None:
        """The hold that keeps the plan from being applied, if there is one."""
        hold = self._planner.hold(resource, plan.target)
        return hold if hold is not None and plan.actions and hold.is_of(plan.target) else None

    def is_reload_pending(self, resource: Resource) -> bool:
        """Whether a reload is pending that this agent has to do."""
        return self._context.has_services and self.record(resource).is_reload_pending

    def take_other_parts(self, resource: Resource) -> PassOutcome | None:
        """Return the outcome of the other parts, if the last pass has ended as the failure of held parts."""
        return self._other_parts.pop(resource.name, None)

    def history(self, resource: Resource) -> list[Generation]:
        """The saved generations that a rollback can restore, oldest first."""
        generations = self._context.state(resource).generations
        return [generations.read(number) for number in generations.numbers()]

    # Passes.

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
        timing = Timing.LATER if defer and self._context.has_services else Timing.NOW
        if not noop:
            self._context.renames.take_over(resource.name)
        if self._without_held_writes and snapshot and resource.rollout.group:
            snapshot = self._without_held_writes(resource, snapshot)
        resource = self._versions.with_parts(resource)
        version, memory = self._versions.newest(resource, snapshot), self._context.memory(resource)
        if force or (version and memory.newest and not version.has_same_staged_writes(memory.newest)):
            memory.overwritten_edits = {}
        one_pass = self._pass(
            resource,
            snapshot,
            timing,
            Override.ALL if force else Override.NONE,
            self._versions.urgent_keys(resource, version, snapshot),
        )
        with self._context.state(resource).in_pass():
            if noop:
                result = self._announced(one_pass, Pass.dry_run)
            elif self._gate is not None and resource.rollout.group:
                result = self._run_in_group(self._gate, one_pass)
            else:
                result = self._run_alone(one_pass)
        earlier, memory.newest = memory.newest, version
        is_urgent = is_written_by_programs(earlier, version)
        if is_urgent and (others := self._other_parts.get(resource.name)):
            self._other_parts[resource.name] = replace(others, is_urgent=True)
        if isinstance(result, AgentError):
            raise result
        return replace(result, is_urgent=True) if is_urgent else result

    def roll_back(
        self, resource: Resource, number: int | None, snapshot: Snapshot | None = None
    ) -> PassOutcome:
        """Restore generation ``number`` (None: the previous one), with check, reload and health.

        The writes that this takes out of the files are then stopped. ``snapshot``: the keys, if known.
        A renamed resource first takes over its state, and the result is announced as that of a pass.
        Raises ConfigError for a number that is not saved, and the errors of an apply.
        """
        started_s = time.monotonic()
        self._context.renames.take_over(resource.name)
        resource = self._versions.with_parts(resource)
        held = self._versions.newest(self._versions.with_sources(resource), snapshot)
        version = held or self._context.versions(resource).of(self.manifest(resource).current)
        host = self._host_log(version) if version else None
        if number is None:
            self._refuse_stopped_generation(resource)
        self._context.memory(resource).overwritten_edits = {}
        urgent = self._versions.urgent_keys(resource, held, snapshot)
        one_pass = self._pass(resource, snapshot, Timing.NOW, Override.NONE, urgent)
        with self._concealed(resource, snapshot):
            try:
                outcome, before = one_pass.roll_back(number)
            except AgentError as error:
                raise self._without_declared(resource, snapshot, error) from error.__cause__
            finally:
                one_pass.end()
                self._context.end(resource)
            if (hold := self.record(resource).hold) and host:
                host.withdraw(hold.error)
                if held is None:
                    host.keep_earlier_holds()
                host.save(self._find_writes)
            outcome = self._without_declared(resource, snapshot, cleaned(outcome))
            self._announcer.announce(resource, outcome, before, None, time.monotonic() - started_s)
        return outcome

    def _pass(
        self,
        resource: Resource,
        snapshot: Snapshot | None,
        timing: Timing,
        override: Override,
        urgent: UrgentKeys | None,
    ) -> Pass:
        """Make one pass over the resource, with an installer of its own."""
        if urgent is not None:
            resource = urgent.resource
            urgent.held = keys_of(part for part in self._held_file(resource).log.holds if part.is_urgent)
        return Pass(
            resource, snapshot, self._planner, self._context.begin(resource, urgent), timing, override
        )

    def _run_alone(self, wanted: Pass) -> PassResult:
        """Run a pass outside of a group. What fails is held back, and the other keys are applied."""
        resource, keys = wanted.resource, wanted.installer.work.urgent
        if keys is None:
            return self._announced(wanted, Pass.apply)

        if not resource.rollout.group:
            self._stops_of_group(resource).hand_over(self._held_file(resource))
        host = self._host_log(keys.version)
        if wanted.override is Override.ALL:
            host.release(host.log.holds)

        def make_pass(version: HostVersion, defined: Resource, snapshot: Snapshot, timing: Timing) -> Pass:
            urgent = self._versions.urgent_keys(defined, version, keys.snapshot)
            return self._pass(defined, snapshot, timing, Override.NONE, urgent)

        def announce(error: AgentError) -> None:
            self._announcer.announce(resource, error, self.manifest(resource), keys.snapshot, 0.0)

        engine = Engine(
            wanted=wanted,
            keys=keys,
            host=host,
            make_pass=make_pass,
            run=partial(self._announced, run=Pass.apply),
            test=partial(self._dry_run, newest=keys.snapshot),
            is_held=self._is_held,
            announce=announce,
            forget_failure=partial(self._forget_failure, resource),
            find_writes=self._find_writes,
        )
        result, self._other_parts[resource.name] = run_pass(engine, self._retries(host, keys.snapshot))
        return result

    def _retries(self, host: HostLog, snapshot: Snapshot) -> Mapping[str, int]:
        """Read from the store the requests to retry this resource's stopped writes. Raises StoreError.

        Returns the revision of each request by key. The store is not asked if no write is stopped.
        """
        stops = [part.revision for part in host.log.holds if part.is_stopped]
        if is_of_v2(snapshot) or not stops:
            return {}
        try:
            requests = self._read_retries(min(stops), snapshot.revision, self._planner.opener.differs)
            return within(requests, host.ranges)
        except (EtcdError, ValueError) as error:  # ValueError: the password file is read for this call
            raise StoreError(f"store: {error}") from error

    def _forget_failure(self, resource: Resource) -> None:
        """Let the files that were last rolled back be applied again."""
        self._context.memory(resource).failed = None
        self._context.state(resource).save_record(transitions.hold_moved(self.record(resource), None))
        self.request_retry(resource)

    def _held_file(self, resource: Resource) -> HeldFile:
        if resource.name not in self._held_files:
            folder = f"{self._state_dir}/resources/{resource.name}"
            self._held_files[resource.name] = HeldFile(self._context.files, folder)
        return self._held_files[resource.name]

    def _stops_of_group(self, resource: Resource) -> GroupStops:
        if resource.name not in self._group_stops:
            folder = f"{self._state_dir}/resources/{resource.name}"
            self._group_stops[resource.name] = GroupStops(self._context.files, folder)
        return self._group_stops[resource.name]

    def _host_log(self, version: HostVersion) -> HostLog:
        """Return the object that tracks which writes this host has not yet applied, and which are held.

        ``version`` has the newest keys and templates, with which those of the files on disk are compared.
        """
        resource = version.resource
        manifest = partial(self.manifest, resource)
        disk = Disk(self._held_file(resource), self._context.versions(resource), manifest)
        is_in_group = self._gate is not None and bool(resource.rollout.group)
        return HostLog(disk, version, self._planner.opener, is_in_group=is_in_group)

    def _is_held(self, resource: Resource, snapshot: Snapshot) -> bool:
        """Whether the service's record keeps the files of these keys from being applied."""
        with contextlib.suppress(AgentError):  # The pass reports it.
            return self.hold_of(resource, self.plan(resource, snapshot)) is not None
        return False

    def _refuse_stopped_generation(self, resource: Resource) -> None:
        """Raise ConfigError if the previous files are in place again, or have a write that is stopped."""
        held = (*self._held_file(resource).log.holds, *self._context.memory(resource).held_parts)
        generations, manifest = self._context.state(resource).generations, self.manifest(resource)
        for number in generations.numbers()[-1:]:
            saved = generations.read(number)
            is_stopped = has_stopped_write(saved.content.keys, manifest.current.keys, held)
            is_restored = manifest.phase is Phase.IDLE and saved.has_files_of(manifest.current)
            if self.record(resource).is_held_by_hand or is_stopped or is_restored:
                raise ConfigError(
                    f"{resource.name} is rolled back already. To restore other files, "
                    f"give --to with a generation of `etcd-py-agent history {resource.name}`"
                )

    def _announced(self, one_pass: Pass, run: Callable[[Pass, Manifest], PassOutcome]) -> PassResult:
        """Run and end the pass. Returns its outcome or error without secrets, and tells plugins and logs."""
        started_s, resource, urgent = time.monotonic(), one_pass.resource, one_pass.installer.work.urgent
        with self._context.state(resource).in_pass(), self._concealed(resource, one_pass.snapshot):
            before = self.manifest(resource)
            result = _result_of(resource, partial(run, one_pass, before))
            one_pass.end()
            self._context.end(resource)
            result = self._without_declared(resource, one_pass.snapshot, cleaned(result))
            self._announcer.announce(
                resource,
                result,
                before,
                one_pass.snapshot,
                time.monotonic() - started_s,
                is_earlier_version=urgent is not None and urgent.snapshot is not one_pass.snapshot,
            )
        return result

    def _dry_run(
        self, resource: Resource, snapshot: Snapshot, newest: Snapshot, override: Override = Override.NONE
    ) -> PassResult:
        """Render, check and probe ``snapshot``. Returns PLANNED, or an apply's error without secrets."""
        with self._concealed(resource, snapshot):
            run = partial(self._dry_runs.run, resource, snapshot, override, newest.revision)
            result = _result_of(resource, run)
            return self._without_declared(resource, snapshot, cleaned(result))

    def _without_declared(self, resource: Resource, snapshot: Snapshot | None, result: Result) -> Result:
        """Mask the declared secrets in a result, from which reports and a group's records are made."""
        return self._declared.cleaned(resource.name, snapshot, result) if self._declared else result

    def _concealed(
        self, resource: Resource, snapshot: Snapshot | None
    ) -> contextlib.AbstractContextManager[None]:
        """Return a context in which messages mask the resource's secrets."""
        return concealed(self._sensitive.secrets(resource, snapshot))

    # In a rollout group the gate chooses the version, in one or more steps.

    def _run_in_group(self, gate: Gate, wanted: Pass) -> PassResult:
        """Let the gate run the pass in steps. It gets the templates' texts, to keep those in force."""
        resource, snapshot = self._versions.with_sources(wanted.resource), wanted.snapshot
        # This may run a command, so it is asked here: the gate calls `observe` under its lock.
        is_stopped = wanted.installer.work.inspector.awaits_boot(self.manifest(resource).current)
        # A deletion changes the keys, but not their newest revision, by which the record names a hold.
        is_outdated = self.record(resource).is_held_by_hand and not (
            snapshot and self._is_held(resource, snapshot)
        )
        observe = partial(self._host_files, resource, None if is_outdated else snapshot, is_stopped)
        apply = partial(self._run_step_with_holds, gate, wanted)
        result = gate.reconcile(resource, snapshot, observe, apply, force=wanted.override is Override.ALL)
        held = result.held_parts if isinstance(result, AgentError) else result.findings.held_parts
        if snapshot and held is not None:
            self._context.memory(resource).held_parts = held
            self._stops_of_group(resource).note(held, resource, snapshot.entries)
        return result

    def _run_step_with_holds(self, gate: Gate, wanted: Pass, step: ApplyStep) -> PassResult:
        """Run a step without the writes that this host holds, and hold urgent writes that it rolls back."""
        if step.resource.parts != wanted.resource.parts:  # A saved definition has no parts.
            step = replace(step, resource=replace(step.resource, parts=wanted.resource.parts))
        if step.only_renders and (snapshot := step.snapshot):
            plan = partial(self.plan, step.resource, snapshot)
            return _result_of(
                step.resource, lambda: PassOutcome(PLANNED, snapshot.revision, hash=plan().target.hash)
            )
        if step.version is None or step.snapshot is None:
            return self._run_step(gate, wanted, step)
        host = self._host_log(
            replace(step.version, resource=replace(step.version.resource, parts=step.resource.parts))
        )
        if step.is_present and wanted.override.is_forced:
            host.release(host.log.holds)
        elif step.is_present and step.is_retry:
            host.release([part for part in host.log.holds if part.is_urgent])
        if step.is_present:
            host.log = bundles.retry(host.log, self._retries(host, step.snapshot))
        result = self._run_step(gate, wanted, self._without_own_holds(step, host))
        if isinstance(result, PassOutcome) and result.kind is ROLLED_BACK and not result.retry:
            host.stop_urgent_writes(result)
            host.save(self._find_writes)
        elif isinstance(result, PassOutcome) and step.is_present and result.kind in (APPLIED, UNCHANGED):
            host.save(self._find_writes)
        return result

    def _without_own_holds(self, step: ApplyStep, host: HostLog) -> ApplyStep:
        """Return the step without the held writes. The record holds the keys of a rollback by hand itself."""
        assert step.snapshot is not None
        version = host.bundle() if host.log.holds else None
        if version is None or (
            self.record(step.resource).is_held_by_hand and self._is_held(step.resource, step.snapshot)
        ):
            return step
        checked = version.entries.keys() - host.log.left_out
        return replace(
            step, version=version, snapshot=step.snapshot.with_entries(version.entries, checked=checked)
        )

    def _run_step(self, gate: Gate, wanted: Pass, step: ApplyStep) -> PassResult:
        """Run a pass with the version that the gate has chosen. First files and urgent keys need no slot."""
        resource, kind, timing = step.resource, step.kind, wanted.timing
        if step.only_checks_health:
            return _result_of(resource, partial(self._dry_runs.check_health, resource))
        if step.surveyed:
            return _result_of(resource, partial(self._dry_runs.survey, resource, step.surveyed))
        if step.is_dry_run:
            assert step.snapshot is not None
            return self._dry_run(
                resource, step.snapshot, wanted.snapshot or step.snapshot, _override_of(step)
            )
        is_idle = (
            kind is ApplyKind.REPAIR and step.snapshot and not step.is_present and not resource.interval_s
        )
        if is_idle and (manifest := self.manifest(resource)).phase is Phase.IDLE and self.intact(resource):
            return unchanged(manifest)
        if self._has_change_by_hand(wanted, step):
            if not step.is_present:
                return unchanged(self.manifest(resource))
            step = replace(step, force=True)  # no file differs, but the host must still take its turn
        if kind in (ApplyKind.FIRST_FILES, ApplyKind.RESTORE):
            timing = Timing.NOW
        if kind in (ApplyKind.FIRST_FILES, ApplyKind.URGENT) and step.snapshot is not None:
            resource = replace(resource, rollout=replace(resource.rollout, group=""))  # it asks for no slot
        urgent = self._versions.urgent_keys(resource, step.version, wanted.snapshot)
        if urgent is not None and kind is ApplyKind.URGENT:
            urgent.take_turn = partial(gate.acquire, step.resource, urgent.snapshot.revision)
        one_pass = self._pass(resource, step.snapshot, timing, _override_of(step), urgent)
        one_pass.skips_trigger = step.skips_trigger
        one_pass.is_restore = kind in (ApplyKind.FIRST_FILES, ApplyKind.RESTORE) and not step.is_catching_up
        return self._announced(
            replace(one_pass, on_rendered=partial(gate.rendered, step.resource)), Pass.apply
        )

    def _has_change_by_hand(self, wanted: Pass, step: ApplyStep) -> bool:
        """Whether an edit has anticipated the present keys: in a line that the step repairs, or wholly."""
        resource, expected = wanted.resource, ApplyKind.CHANGE if step.is_present else ApplyKind.REPAIR
        if step.kind is not expected or step.snapshot is None or wanted.snapshot is None or resource.trigger:
            return False
        manifest = self.manifest(resource)
        if manifest.phase is not Phase.IDLE or not manifest.current.hash or self.intact(resource):
            return False
        with (
            self._concealed(resource, wanted.snapshot),
            contextlib.suppress(AgentError),
        ):  # the step reports it
            change = self._planner.plan(resource, wanted.snapshot)
            if self.hold_of(resource, change) or self.record(resource).attempts_with_keys_of(change.target):
                return False
            if step.is_present:
                return not change.actions and change.target.hash != manifest.current.hash
            return is_taken_back(change, by=self._planner.plan(step.resource, step.snapshot))
        return False

    def _host_files(self, resource: Resource, snapshot: Snapshot | None, is_stopped: bool) -> HostFiles:
        """Return what the gate must know of the files on disk."""
        manifest = self.manifest(resource)
        current, hold = manifest.current, self.record(resource).hold
        if hold and not (snapshot and hold.data_revision == snapshot.data_revision):
            hold = None  # it is about other keys
        is_repaired = resource.drift == "repair" and manifest.target is None
        version, own = self._context.versions(resource).of(current), self._held_file(resource).log
        return HostFiles(
            current.hash,
            current.keys,
            current.revision,
            is_unfinished=manifest.target is not None,
            is_missing=is_repaired and not all(map(os.path.lexists, current.files)),
            is_service_stopped=is_stopped,
            is_held_by_hand=bool(hold and hold.is_by_hand),
            hold_error=hold.error if hold else "",
            version=version if version and version.expects_urgent_keys else None,
            old_files_fail=self._context.memory(resource).old_files_fail,
            held=tuple(map(own.whole, own.holds)),
        )


def _result_of(resource: Resource, run: Callable[[], PassOutcome]) -> PassResult:
    """Return the outcome of ``run``, or the error that it raises."""
    try:
        return run()
    except AgentError as error:
        return with_remedy(error) if isinstance(error, CheckError | FilesError) else error
    except Exception as error:  # any error must affect this resource only
        logger.debug("%s: unexpected", resource.name, exc_info=True)
        return unexpected(error)


def _override_of(step: ApplyStep) -> Override:
    """Return the precautions that a step of the rollout group leaves out."""
    if step.force:
        return Override.BAKE if step.only_bakes else Override.ALL
    if step.is_undo:
        return Override.UNDO
    return Override.GUARDS if step.skips_guards else Override.NONE


def snapshot_with(snapshot: Snapshot, values: Mapping[str, bytes], removed: Iterable[str] = ()) -> Snapshot:
    """The snapshot with some values replaced or removed, as ``plan --set`` renders it."""
    gone = set(removed)
    entries = {key: entry for key, entry in snapshot.entries.items() if key not in gone}
    entries.update({key: Entry(value, snapshot.revision + 1) for key, value in values.items()})
    return replace(snapshot, entries=entries)


def exit_status(result: PassOutcome | AgentError) -> int:
    """A command's exit status after a pass: 5 if keys are rolled back, 3 for a refused part.

    A rollback is an outcome, so a pass that ends with a failed reload or health check has restored nothing.
    """
    if isinstance(result, AgentError):
        return FILES_STAY if isinstance(result, ReloadError | HealthError) else result.exit_status
    findings = result.findings
    if result.kind in (ROLLED_BACK, HELD) or (result.kind is RESUMED and findings.held):
        return 5
    if findings.unhealthy:
        return FILES_STAY
    return max((5 if part.state == State.ROLLED_BACK else 3 for part in findings.held_parts), default=0)
