"""Gives the bundles of one pass to the code that checks, swaps, reloads and rolls back."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from etcd_agent.apply.bundles.host_log import FindWrites, HostLog
from etcd_agent.apply.modes import Timing
from etcd_agent.apply.one_pass import Pass
from etcd_agent.apply.service.urgent_keys import UrgentKeys
from etcd_agent.errors import AgentError, FilesError
from etcd_agent.model.gate import PassResult
from etcd_agent.model.results import Snapshot
from etcd_agent.model.service import Owed
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.bundles import Log
from etcd_fleet.protocol.entries import keys_with_other_values
from etcd_fleet.protocol.records import TEMPLATES


@dataclass(slots=True, kw_only=True)
class Engine:
    """Applies or tests bundles for one resource during one pass, and collects the results.

    A bundle is one value for each key, plus the templates: everything that the files are rendered from.
    ``keys`` has all present keys of the store, and ``wanted`` is the pass that would apply them all.
    """

    wanted: Pass
    keys: UrgentKeys
    host: HostLog
    make_pass: Callable[[HostVersion, Resource, Snapshot, Timing], Pass]
    run: Callable[[Pass], PassResult]
    test: Callable[[Resource, Snapshot], PassResult]
    is_held: Callable[[Resource, Snapshot], bool]
    """Whether the service's record keeps the files of these keys from being applied."""
    announce: Callable[[AgentError], None]
    forget_failure: Callable[[], None]
    """Lets the files that were last rolled back be applied again."""
    find_writes: FindWrites
    results: list[PassResult] = field(default_factory=list, init=False)

    @property
    def resource(self) -> Resource:
        return self.wanted.resource

    @property
    def files_hash(self) -> str:
        """The hash of the files on disk; "" if there are none."""
        return self.wanted.installer.work.state.manifest().on_disk.hash

    @property
    def is_reload_withheld(self) -> bool:
        return self.wanted.installer.work.state.record().owed is Owed.WITHHELD_RELOAD

    def apply(self, bundle: HostVersion | None, *, at_once: bool = False) -> PassResult:
        """Write the files for the keys and templates in ``bundle``, and reload the service.

        Returns the result, and adds it to ``results``. With None, only finish what an earlier apply has left
        undone. ``at_once`` skips the delays that the pass would otherwise observe.
        """
        self.keys.memory.held_parts = self.host.reported
        if bundle is None:
            one_pass = replace(self.wanted, snapshot=None)
        elif bundle is self.keys.version and not self.results:
            one_pass = self.wanted
        else:
            timing = Timing.NOW if at_once else self.wanted.timing
            one_pass = self.make_pass(bundle, *self._inputs(bundle), timing)
        self.results.append(self.run(one_pass))
        return self.results[-1]

    def dry_run(self, log: Log) -> AgentError | None:
        """Render, check and probe the values that ``log`` lets through, without changing the service's files.

        Returns the error that applying them would cause, or None if they pass.
        """
        if (bundle := self.host.bundle(log)) is None:
            return AgentError("the values in use were not saved")
        result = self.test(*self._inputs(bundle))
        return result if isinstance(result, AgentError) else None

    def has_failed_with(self, bundle: HostVersion) -> bool:
        """Whether the files rendered from these values have broken the service before, and so may not be
        applied.
        """
        return self.is_held(*self._inputs(bundle))

    def last_failed_bundle(self) -> HostVersion | None:
        """Return the keys and templates that were last rolled back, so that the agent can try or report them
        again. Returns None if nothing is stopped, or if newer writes are ready to be applied instead.
        """
        log, record = self.host.log, self.wanted.installer.work.state.record()
        stopped = [part for part in log.holds if part.is_stopped]
        if record.is_held_by_hand:  # That holds the store's keys, whatever has stayed out before.
            bundle: HostVersion | None = self.keys.version
        elif stopped and not log.free:
            latest = max(part.revision for part in stopped)
            bundle = self.host.bundle(log.releasing([part for part in stopped if part.revision == latest]))
        else:
            return None
        if bundle is None:
            return None
        if record.hold is None:
            return bundle if record.was_cleared_of_blame(self._inputs(bundle)[1]) else None
        return bundle if self.has_failed_with(bundle) else None

    def withdrawn_keys(self) -> set[str]:
        """Return the keys whose present values in the store were in use until a person rolled the files back.

        The set is empty unless such a manual rollback is in force.
        """
        state, stored = self.wanted.installer.work.state, self.keys.version.seen
        for number in state.generations.numbers()[-1:] if state.record().is_held_by_hand else ():
            with contextlib.suppress(FilesError):  # It is damaged, and only the record holds those values.
                ran = state.generations.read(number).content.keys
                return {key for key in self.host.keys.pending if ran.get(key) == stored.get(key)} - {
                    TEMPLATES
                }
        return set()

    def _inputs(self, bundle: HostVersion) -> tuple[Resource, Snapshot]:
        """Return the resource settings and the snapshot of keys that are needed to render ``bundle``.

        Only the values that differ from those in use are marked for validation against the schemas.
        """
        new = keys_with_other_values(self.host.stable.entries, bundle.entries)
        resource = self.resource if bundle.template == self.keys.version.template else bundle.resource
        return resource, self.keys.snapshot.with_entries(bundle.entries, checked=new)
