"""Decides what follows from a failed change: whether its content is held, and when it is tried again. Pure.

One content gets at most two attempts, each with a rollback, so it costs a service at most four restarts. The
second attempt waits until the service is healthy. Waiting restarts nothing.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from etcd_agent.model.service import Activity, ServiceState

MOST_ATTEMPTS = 2


class Verdict(enum.Enum):
    """What is to blame for a rollback."""

    SERVICE = "the service did not work before, or someone interfered: the failure counts for no group"
    SUSPECT = "the content may be the cause: the failure counts for the rollout group"
    CONTENT = "the content is the cause: the failure counts, and the content is held"


@dataclass(frozen=True, slots=True)
class Baseline:
    """The services of a resource just before its files were replaced."""

    running: tuple[str, ...] = ()
    """The services that the agent must bring back if they fail. A stopped one joins them with its start."""
    stopped: tuple[str, ...] = ()
    failing_checks: tuple[str, ...] = ()
    """The plugins whose health check failed already. It says nothing about the change."""
    checked_files: tuple[str, ...] = ()
    """If not all checks were run: the files whose checks were. Only those can count against the change."""

    @property
    def was_stopped(self) -> bool:
        """Whether services were observed, and none of them ran."""
        return bool(self.stopped) and not self.running

    @property
    def has_started_since(self) -> bool:
        """Whether a service that was stopped when its new files were written has started since, as
        at a boot.
        """
        return not set(self.stopped).isdisjoint(self.running)

    @property
    def was_broken(self) -> bool:
        """Whether the service is known not to have worked."""
        return self.was_stopped or bool(self.failing_checks)

    def with_started(self, states: Sequence[ServiceState]) -> Baseline:
        """Return the baseline with the services that have started since it was recorded."""
        running = dict.fromkeys((*self.running, *(state.name for state in states if state.is_running)))
        stopped = tuple(name for name in self.stopped if name not in running)
        return replace(self, running=tuple(running), stopped=stopped)

    def new_failures(self, failing: Mapping[str, str]) -> dict[str, str]:
        """Return the failing health checks that say something about the change."""
        return {name: message for name, message in failing.items() if name not in self.failing_checks}

    def crashing(self, states: Sequence[ServiceState]) -> list[ServiceState]:
        """Return the services that ran before the change, and have failed or are in a loop of restarts."""
        return [state for state in states if state.is_crashing and state.name in self.running]

    def has_one_failed(self, states: Sequence[ServiceState]) -> bool:
        """Whether a service that ran before the change has failed, and has no process."""
        return any(state.activity is Activity.FAILED and state.name in self.running for state in states)

    def has_one_ended(self, states: Sequence[ServiceState]) -> bool:
        """Whether a service that ran before the change has stopped or failed, and nothing restarts it."""
        return any(state.has_ended and state.name in self.running for state in states)

    def are_back(self, states: Sequence[ServiceState]) -> bool:
        """Whether services are observed, and all run that were not stopped before the change."""
        expected = [state for state in states if state.name not in self.stopped]
        return bool(expected) and all(state.is_running for state in expected)


@dataclass(frozen=True, slots=True, kw_only=True)
class RollbackFacts:
    """What was seen around a failed attempt."""

    failed_before: bool
    """The service is known not to have worked before the change."""
    broke: bool
    """It has crashed, or failed a health check that had not failed before."""
    old_files_work: bool | None
    """After the rollback, with reload and health check. None: they were not tried."""
    was_interrupted: bool = False
    """Someone else has stopped or restarted it meanwhile."""
    ignored_reload: bool = False
    """It has neither loaded the files nor refused them."""
    may_have_other_cause: bool = False
    """Another resource's files failed at the same time."""
    was_first_start: bool = False
    """The service has got the files with its start, when much else can fail too."""
    is_final: bool = False
    """No retry could show more: one has failed already, or the failure came too late to show in one."""


def judge(facts: RollbackFacts) -> Verdict:
    """Blame the content if the service has failed with it alone, or has failed with it twice."""
    speaks_against_content = (facts.broke or facts.old_files_work) and not facts.ignored_reload
    if facts.was_interrupted:
        is_lost = not facts.failed_before and facts.old_files_work is False
        return Verdict.SUSPECT if is_lost else Verdict.SERVICE
    if facts.failed_before and not speaks_against_content:
        return Verdict.SERVICE
    if facts.was_first_start and not facts.old_files_work:
        return Verdict.SERVICE
    is_doubtful = facts.failed_before or facts.old_files_work is False or facts.may_have_other_cause
    if speaks_against_content and (facts.is_final or not is_doubtful):
        return Verdict.CONTENT
    return Verdict.SUSPECT
