"""What all passes of a configuration share to change this host, and the parts that one pass gets of it.

One thread at a time works on a resource; different resources are independent.
"""

from __future__ import annotations

import contextlib
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial

from etcd_agent.apply.carry_out.work import Work
from etcd_agent.apply.files.checks import Checker
from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.files.swap import Swap
from etcd_agent.apply.installer import Installer
from etcd_agent.apply.modes import Override
from etcd_agent.apply.rules.seen import Policy
from etcd_agent.apply.rules.siblings import Sibling
from etcd_agent.apply.service import certificate_guard
from etcd_agent.apply.service.control import ManagedService, NoService, Service
from etcd_agent.apply.service.drains import Drains
from etcd_agent.apply.service.inspector import Inspector
from etcd_agent.apply.service.lockout import LockoutGuard
from etcd_agent.apply.service.memory import Memory
from etcd_agent.apply.service.observer import Observer
from etcd_agent.apply.service.prober import Prober
from etcd_agent.apply.service.reloads import Reloads
from etcd_agent.apply.service.service_watch import ServiceWatch
from etcd_agent.apply.service.startup import Startup
from etcd_agent.apply.service.traffic import Traffic
from etcd_agent.apply.service.urgent_keys import UrgentKeys
from etcd_agent.containers.compose.deployment import deployments
from etcd_agent.disk import stage
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.locks import DestinationLocks
from etcd_agent.disk.manifest import Manifest
from etcd_agent.disk.ownership import Owners
from etcd_agent.disk.record import ServiceRecord
from etcd_agent.disk.renames import Renames
from etcd_agent.disk.saved_versions import SavedVersions
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import FilesError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.gate import Gate
from etcd_agent.model.probe import Probe
from etcd_agent.model.settings import Resource, Retry, Safety
from etcd_agent.process import workers


class ApplyContext:
    """Holds the state folders, plugins and locks of all resources.

    ``clock`` gives seconds since the epoch, ``sleep`` waits.

    ``sync_only``: only write files, without checks and reloads. A reload that was pending before stays
    pending; files written in this mode need none. ``keep_stage``: keep the last staged files, unless they are
    sensitive. ``resources``: all resources of the configuration, which must not write each other's files.
    ``on_swap`` is called with the name of a resource before its files are replaced. ``drains``: None if the
    host registers no service.
    """

    def __init__(
        self,
        state_dir: str,
        plugins: PluginSet,
        *,
        safety: Safety = Safety(),  # noqa: B008 (frozen)
        retry: Retry = Retry(),  # noqa: B008 (frozen)
        startup: Startup | None = None,
        files: FileSystem | None = None,
        clock: Callable[[], float] = time.time,
        sleep: Callable[[float], None] = time.sleep,
        gate: Gate | None = None,
        locks: DestinationLocks | None = None,
        reloads: Reloads | None = None,
        sync_only: bool = False,
        keep_stage: bool = False,
        resources: Sequence[Resource] = (),
        on_swap: Callable[[str], None] = lambda name: None,
        lockout: LockoutGuard | None = None,
        drains: Drains | None = None,
    ) -> None:
        self._drains = drains
        self._lockout = lockout or LockoutGuard()
        self._state_dir = state_dir
        deployments.keep_in(state_dir)
        self._plugins = plugins
        self._resources = resources
        self._safety = safety
        self._retry = retry
        self._startup = startup or Startup()
        self.has_services = not sync_only
        self._keep_stage = keep_stage
        self.clock = clock
        self._sleep = _idly(sleep)
        self._gate = gate if self.has_services else None
        self._locks = locks
        self._reloads = reloads or Reloads()
        self._on_swap = on_swap
        self._observer = Observer(plugins, self._sleep)
        self._states: dict[str, StateFolder] = {}
        self._versions: dict[str, SavedVersions] = {}
        self._memories: defaultdict[str, Memory] = defaultdict(Memory)
        self.files = files or FileSystem()
        self.checker = Checker(self.files, plugins if self.has_services else None)
        self.service_watch = ServiceWatch(self._observer)
        self.renames = Renames(self.files, state_dir, resources)
        self.owners = Owners(resources, lambda resource: self.state(resource).stored_manifest().owned)

    def state(self, resource: Resource) -> StateFolder:
        """Return the resource's state folder; that of its former name, until a pass has renamed it."""
        name = resource.name
        if (folder := self.renames.folder_of(name)) != name:
            return StateFolder(self.files, self._state_dir, name, self.owners, folder)
        if name not in self._states:
            self._states.setdefault(name, StateFolder(self.files, self._state_dir, name, self.owners))
        return self._states[name]

    def manifest(self, resource: Resource) -> Manifest:
        """Return the manifest without files that another resource now writes. A damaged one is set aside."""
        return self.state(resource).manifest()

    def record(self, resource: Resource) -> ServiceRecord:
        return self.state(resource).record()

    def versions(self, resource: Resource) -> SavedVersions:
        """Return the versions of the resource's files."""
        if resource.name not in self._versions:
            keeps_values = self._safety.sensitive_backups or not resource.sensitive
            self._versions[resource.name] = self.state(resource).saved_versions(
                resource, most=self._safety.backups, keeps_values=keeps_values
            )
        return self._versions[resource.name]

    def refused_certificates(self, resource: Resource, plan: Plan, override: Override) -> list[Probe]:
        """Return the certificates for which an apply of the plan would wait."""
        if not self.has_services:
            return []
        standing = self.manifest(resource).on_disk
        return certificate_guard.obstacles(resource, plan, standing, override, self.clock())

    def memory(self, resource: Resource) -> Memory:
        return self._memories[resource.name]

    def begin(self, resource: Resource, urgent: UrgentKeys | None = None) -> Installer:
        """Make the installer for one pass over the resource."""
        state, memory = self.state(resource), self.memory(resource)
        gate = self._gate if resource.rollout.group else None
        is_impatient = urgent is not None and urgent.version.expects_urgent_keys
        inspector = Inspector(
            resource,
            state,
            memory=memory,
            plugins=self._plugins,
            observer=self._observer,
            startup=self._startup,
            is_outdated=urgent.is_outdated if urgent else bool,
            is_impatient=is_impatient,
            sleep=self._sleep,
        )
        work = Work(
            resource=resource,
            policy=Policy(resource, self._retry, self.has_services),
            plugins=self._plugins,
            files=self.files,
            state=state,
            memory=memory,
            checker=self.checker,
            swap=Swap(resource, self.files, state, self._plugins),
            inspector=inspector,
            service=self._service(resource, inspector, gate),
            prober=self.prober(resource, inspector.is_outdated if is_impatient else None),
            urgent=urgent,
            reloads=self._reloads,
            service_watch=self.service_watch,
            gate=gate,
            locks=self._locks,
            clock=self.clock,
            on_swap=partial(self._on_swap, resource.name),
            siblings=partial(self._siblings, resource),
            tidy=partial(self._tidy, resource),
            is_forced=lambda targets: self._gate is not None and self._gate.is_forced(resource, targets),
        )
        return Installer(work)

    def prober(self, resource: Resource, is_outdated: Callable[[], bool] | None = None) -> Prober | None:
        """Make the prober for one pass or preview; None if the resource's changes are not probed."""
        if resource.probe is None or not self.has_services:
            return None
        state, keeps_logins = self.state(resource), self._safety.sensitive_backups
        return Prober(
            resource=resource,
            plugins=self._plugins,
            files=self.files,
            state=state,
            # Those of each generation, of the files on disk, and of the plan.
            saved=state.saved_targets(most=self._safety.backups + 2, keeps_logins=keeps_logins),
            memory=self.memory(resource).probes,
            gate=self._gate,
            lockout=self._lockout,
            is_outdated=is_outdated,
            clock=self.clock,
        )

    def _siblings(self, resource: Resource) -> list[Sibling]:
        """Return the other resources that have changed one of the resource's services."""
        services, found = set(self.record(resource).baseline.running), []
        for other in self._resources:
            with contextlib.suppress(FilesError):  # that resource's own pass reports it
                state, memory = self._states.get(other.name) or self.state(other), self.memory(other)
                if other.name == resource.name or services.isdisjoint(state.known_services()):
                    continue
                has_way_back = other.rollback.enabled and not memory.old_files_fail and bool(state.way_back())
                found.append(
                    Sibling(state.stored_manifest(), state.record(), has_way_back, memory.rolled_back_span)
                )
        return found

    def _service(self, resource: Resource, inspector: Inspector, gate: Gate | None) -> Service:
        """Make the resource's service for one pass."""
        if not self.has_services:
            return NoService(self.state(resource))
        state, memory = self.state(resource), self.memory(resource)
        return ManagedService(
            resource,
            state,
            inspector=inspector,
            memory=memory,
            traffic=Traffic(resource, state, drains=self._drains, inspector=inspector, memory=memory),
            plugins=self._plugins,
            reloads=self._reloads,
            gate=gate,
            sleep=self._sleep,
            step=self.files.step,
        )

    def end(self, resource: Resource) -> None:
        """End a pass, so that other resources no longer wait for the result of its reload."""
        self._reloads.note_result(resource)
        self.memory(resource).is_service_failing = False

    def _tidy(self, resource: Resource) -> None:
        """Remove the stage and the generations that the settings do not keep."""
        state = self.state(resource)
        is_worth_keeping = self._keep_stage or len(state.stored_manifest().current.files) > stage.MANY_FILES
        has_backups = not resource.sensitive or self._safety.sensitive_backups
        state.tidy(
            generations=self._safety.backups if has_backups else 0,
            keeps_stage=is_worth_keeping and has_backups and not resource.has_sensitive_template,
        )


def _idly(sleep: Callable[[float], None]) -> Callable[[float], None]:
    """Return a sleep during which the thread does not count as a busy worker."""

    def sleep_idly(seconds: float) -> None:
        with workers.idle():
            sleep(seconds)

    return sleep_idly
