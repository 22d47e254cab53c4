"""Counts the failed attempts of a resource, and says when the next one may disturb the service.

The counts are on disk, because ``once`` makes one attempt in each run.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from etcd_agent.apply.service.control import ServiceControl
from etcd_agent.apply.service.memory import Memory
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import AgentError, ReloadError
from etcd_agent.masking.redact import masked
from etcd_agent.model.blame import MOST_ATTEMPTS, FailedAttempts, Verdict
from etcd_agent.model.results import HELD, PassOutcome
from etcd_agent.model.settings import Resource, Retry

# The entry for the files on disk, while their reload is pending. The others are named by their keys.
_PENDING_RELOAD = "pending reload"
# A host of a rollout group alternates between a few versions.
_MOST_ENTRIES = 8
# After a reload has failed with new and old files, the only retry must not come while the cause lasts.
_PAUSE_S = 15.0
# A template that prints the time gives other files in each pass. They count as one content for this long.
_SAME_CONTENT_S = 300.0


@dataclass(frozen=True, slots=True)
class Retries:
    """The attempts of one resource. ``clock`` gives seconds since the epoch."""

    resource: Resource
    state: StateFolder
    service: ServiceControl
    memory: Memory
    settings: Retry
    clock: Callable[[], float]

    def attempts_with(self, content: Content) -> FailedAttempts | None:
        """The failures of this content; None if it is new."""
        attempts = self.state.failed_attempts().get(_name_of(content))
        if attempts is None or attempts.hash == content.hash:
            return attempts
        is_new = self.memory.is_retry_requested or self._age_s(attempts) >= _SAME_CONTENT_S
        return None if is_new else attempts

    def refusal(self, target: Content, current: Content) -> PassOutcome | None:
        """The outcome of a pass that must not try ``target`` again now; None if it may."""
        attempts = self.attempts_with(target)
        if attempts is None or self.settings.is_explicit:
            return None
        waiting = PassOutcome(HELD, target.revision, hash=current.hash, verdict=Verdict.SUSPECT)
        if not self.memory.is_retry_requested:
            if attempts.count >= MOST_ATTEMPTS:
                return replace(waiting, error=self._given_up(attempts), verdict=None)
            reloads = self.state.failed_attempts().get(_PENDING_RELOAD)
            if reloads is not None and not reloads.count:
                return replace(waiting, error=self._postponed(attempts, "a reload succeeds"))
            if reloads is not None and self._age_s(reloads) < self._pause_s:
                return replace(waiting, error=attempts.error)
        if not self.service.works(current):
            return replace(waiting, error=self._postponed(attempts, "the service is healthy"))
        return None

    def admit_pending_reload(self, on_disk: Content) -> None:
        """Raise ReloadError if a reload of the files on disk has failed, and must not be repeated now."""
        entries = self.state.failed_attempts()
        reloads = entries.get(_PENDING_RELOAD)
        if reloads is not None and reloads.was_down and self.service.is_running(on_disk):
            self.state.reloaded.write(b"yes")  # someone else has started it
            return
        if reloads is None or self.settings.is_explicit or self.memory.is_retry_requested:
            return
        if not reloads.count or self.service.is_stopped(on_disk):
            return
        if self.service.has_crashed(on_disk):
            # The agent's restart has ended it. A start disturbs nobody, so it is tried until it works.
            if self._age_s(reloads) < min(reloads.count * _PAUSE_S, self.settings.max_backoff_s):
                raise ReloadError(reloads.error)
            return
        if reloads.count >= MOST_ATTEMPTS:
            raise ReloadError(self._given_up(reloads))
        # The longer pause lets a retry of the new files go first, which makes this reload unnecessary.
        if self._age_s(reloads) < self._pause_s + _PAUSE_S * (len(entries) > 1):
            raise ReloadError(reloads.error)
        if self.state.baseline().failing_checks and not self.service.works(on_disk):
            raise ReloadError(f"{reloads.error}; it is tried again when the service is healthy")
        self.state.save_failed_attempts(
            {name: replace(attempts, count=MOST_ATTEMPTS) for name, attempts in entries.items()}
        )

    def note_failed_content(self, content: Content, error: str, count: int) -> None:
        """Record that attempt number ``count`` with the content has failed."""
        self._note(_name_of(content), FailedAttempts(count, content.hash, masked(error), self.clock()))

    def note_failed_reload(self, error: AgentError, attempt: int = 1) -> None:
        """Record that the files on disk could not be loaded, as a part of attempt number ``attempt``.

        A reload that restarts nothing is not counted. It is repeated, and shows when the service is back.
        """
        earlier = self.state.failed_attempts().get(_PENDING_RELOAD)
        count = max(attempt, earlier.count + 1 if earlier else 1)
        was_down = self.service.has_crashed(self.state.manifest().current)
        if self.service.was_merely_reloaded():
            count = 0
        self._note(_PENDING_RELOAD, FailedAttempts(count, "", masked(str(error)), self.clock(), was_down))

    def forget_failed_reload(self) -> None:
        entries = self.state.failed_attempts()
        if entries.pop(_PENDING_RELOAD, None):
            self.state.save_failed_attempts(entries)

    def forget_all(self) -> None:
        self.state.save_failed_attempts({})

    def _note(self, name: str, attempts: FailedAttempts) -> None:
        self.memory.is_retry_requested = False
        others = [entry for entry in self.state.failed_attempts().items() if entry[0] != name]
        self.state.save_failed_attempts(dict([*others, (name, attempts)][-_MOST_ENTRIES:]))

    def _postponed(self, attempts: FailedAttempts, until: str) -> str:
        """The error with the way out, because the service may not recover with its old files."""
        command = f"etcd-py-agent apply --force {self.resource.name}"
        return f"{attempts.error}; it is tried again when {until}, or with: {command}"

    def _given_up(self, attempts: FailedAttempts) -> str:
        return (
            f"{attempts.error}; to try again, change a key or run: etcd-py-agent apply {self.resource.name}"
        )

    def _age_s(self, attempts: FailedAttempts) -> float:
        return abs(self.clock() - attempts.at)  # the clock may have been set back

    @property
    def _pause_s(self) -> float:
        return min(_PAUSE_S, self.settings.max_backoff_s)


def _name_of(content: Content) -> str:
    return f"{len(content.keys)} keys at revision {content.data_revision}"
