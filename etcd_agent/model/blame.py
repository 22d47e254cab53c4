"""Decides what follows from a failed change: whether its content is held, and when it is tried again. Pure.

One content gets at most two attempts, each with a rollback, so it costs a service at most four restarts. The
second attempt waits until the service is healthy. Waiting restarts nothing.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass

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
    """The services that the agent must bring back if they fail."""
    stopped: tuple[str, ...] = ()
    failing_checks: tuple[str, ...] = ()
    """The plugins whose health check failed already. It says nothing about the change."""


@dataclass(frozen=True, slots=True)
class FailedAttempts:
    """How often a content has failed, with the error and the time (seconds since the epoch) of the last."""

    count: int
    hash: str
    error: str
    at: float
    was_down: bool = False
    """The service had no process afterwards, so any later start has read the files on disk."""


@dataclass(frozen=True, slots=True)
class Probation:
    """A failure of the service still counts against an applied content."""

    generation: int
    """The one that a rollback restores; 0 if there is none."""
    until: float | None
    """In seconds since the epoch. None: the time begins when the service runs."""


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
    is_repeated: bool = False
    """An earlier attempt with the same content has failed too."""


def judge(facts: RollbackFacts) -> Verdict:
    """Blame the content if the service has failed with it alone, or has failed with it twice."""
    speaks_against_content = (facts.broke or facts.old_files_work) and not facts.ignored_reload
    if facts.was_interrupted or (facts.failed_before and not speaks_against_content):
        return Verdict.SERVICE
    is_doubtful = facts.failed_before or facts.old_files_work is False or facts.may_have_other_cause
    if speaks_against_content and (facts.is_repeated or not is_doubtful):
        return Verdict.CONTENT
    return Verdict.SUSPECT
