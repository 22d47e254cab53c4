"""Collects the evidence on which ``model/blame.py`` judges failed content, and records the verdict."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass, replace

from etcd_agent.apply.reloads import Reloads
from etcd_agent.apply.service import Service
from etcd_agent.disk.manifest import Bad, Manifest
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import AgentError, HealthError, NoEffectError
from etcd_agent.model.blame import After, Before, Verdict, judge
from etcd_agent.model.settings import Resource


@dataclass(slots=True)
class Memory:
    """The evidence that one pass leaves for the next. Losing it at a restart costs one more attempt.

    ``has_recovered``: a pending reload of the old files has just succeeded.
    """

    before: Before | None = None
    has_recovered: bool = False


@dataclass(frozen=True, slots=True)
class Failure:
    """Why new files are rolled back. ``was_disturbed``: as in ``After``."""

    error: AgentError
    was_disturbed: bool


class Evidence:
    def __init__(
        self, resource: Resource, state: StateFolder, service: Service, reloads: Reloads, memory: Memory
    ) -> None:
        self._resource = resource
        self._state = state
        self._service = service
        self._reloads = reloads
        self._memory = memory

    def note_recovery(self) -> None:
        self._memory.has_recovered = True

    def take_recovery(self) -> bool:
        """Whether the service has recovered since the previous call."""
        has_recovered, self._memory.has_recovered = self._memory.has_recovered, False
        return has_recovered

    def alone_if_suspect(self) -> contextlib.AbstractContextManager[None]:
        """A second attempt must not share the service with another resource's, or it proves nothing."""
        is_suspect = bool(self._state.suspect.read())
        return self._reloads.in_turn(self._resource) if is_suspect else contextlib.nullcontext()

    def note_before(self, manifest: Manifest, *, has_recovered: bool) -> None:
        """The files of the manifest are about to be replaced."""
        is_well = not manifest.reload_pending and self._service.is_healthy(manifest.current)
        self._memory.before = Before(is_well, has_recovered, self._reloads.failures_of_others(self._resource))

    def note_success(self) -> None:
        self._state.suspect.write(b"")

    def note_failure(self) -> None:
        self._reloads.note_failure(self._resource)

    def judge(self, bad: Bad, failure: Failure | None, old_files_work: bool | None) -> Verdict:
        """Judge the content ``bad`` after its rollback, and record it if it is to be held.

        ``failure`` is None after a kill, when the content is simply tried again.
        """
        manifest = self._state.manifest()
        before, self._memory.before = self._memory.before or Before(), None
        content = f"{bad.data_revision} {bad.hash}".encode()
        verdict = Verdict.SERVICE
        if failure is not None:
            after = self._after(manifest, before, failure, old_files_work)
            verdict = judge(before, after, is_suspect=self._state.suspect.read() == content)
        if verdict is Verdict.CONTENT:
            self._state.suspect.write(b"")
            self._state.save(replace(manifest, bad=bad))
            return verdict
        if verdict is Verdict.SUSPECT:
            self._state.suspect.write(content)
        # Each attempt saves the same old files again, which would push out the earlier generations.
        self._state.save(replace(manifest, generation=manifest.generation - 1))
        self._state.generations.remove(manifest.generation)
        return verdict

    def _after(
        self, manifest: Manifest, before: Before, failure: Failure, old_files_work: bool | None
    ) -> After:
        was_unhealthy = isinstance(failure.error, HealthError) or (
            before.is_well is True and not old_files_work and not self._service.is_healthy(manifest.current)
        )
        return After(
            old_files_work,
            was_unhealthy,
            self._reloads.failures_of_others(self._resource),
            was_disturbed=failure.was_disturbed,
            was_silent=isinstance(failure.error, NoEffectError),
        )
