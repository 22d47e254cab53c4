"""Answers whether something that has failed may disturb the service again.

One change costs a service at most four restarts: the apply, its rollback, and one retry of both. The
scheduler asks here whether a failed pass is followed by another, and each pass asks what it may try.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from etcd_agent.apply.rules.seen import Policy, Seen
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.record import FailedAttempts, FailedReload, ReloadFailureKind, ServiceRecord
from etcd_agent.errors import extended
from etcd_agent.model.blame import MOST_ATTEMPTS
from etcd_agent.model.service import ServiceState, are_left_alone
from etcd_agent.model.settings import Retry

# After a reload has failed with new and old files, the only retry must not come while the cause lasts.
_PAUSE_S = 15.0
_PAUSE_AFTER_CRASH_S = 60.0
# A template that prints the time gives other files in each pass. They count as one content for this long.
_SAME_CONTENT_S = 300.0


@dataclass(frozen=True)
class Now:
    """It may be tried now."""

    is_last: bool = False
    """This uses up the restarts that the change may cost."""
    is_loaded: bool = False
    """Someone else has started the service with the files on disk, so only their health check is left."""


@dataclass(frozen=True)
class WhenHealthy:
    """It may be tried as ``then`` says once the service works. Until then a failure would prove nothing."""

    reason: str
    then: Now = Now()
    or_if_broken: bool = False
    """Also if it is seen to fail now: it has failed with the old files too, so health cannot come."""


@dataclass(frozen=True)
class Later:
    """A later pass may try it."""

    reason: str


@dataclass(frozen=True)
class Never:
    """Only a person, or a change of the keys, leads to another attempt."""

    reason: str


Answer = Now | WhenHealthy | Later | Never


def is_pass_repeated(failures: int, retry: Retry, on_error: str, *, has_rolled_back: bool) -> bool:
    """Whether another pass follows so many failed ones in a row, without a change of the keys.

    ``on_error = "exit"`` ends the agent only after an error, and a rollback ends its pass without one.
    """
    is_wanted = on_error == "retry" or (has_rolled_back and on_error == "exit")
    return is_wanted and not 0 < retry.attempts <= failures


def earlier_attempts(
    record: ServiceRecord, content: Content, now: float, *, is_retry_requested: bool
) -> FailedAttempts | None:
    """Return the failures of these files; None if they are new."""
    attempts = record.attempts_with_keys_of(content)
    if attempts is None or attempts.hash == content.hash:
        return attempts
    is_new = is_retry_requested or _age_s(attempts, now) >= _SAME_CONTENT_S
    return None if is_new else attempts


def next_try(record: ServiceRecord, target: Content, seen: Seen, policy: Policy, now: float) -> Answer:
    """Return when the files ``target`` may replace those on disk."""
    if record.hold is not None and record.hold.is_of(target):
        return Never(record.hold.error)
    attempts = earlier_attempts(record, target, now, is_retry_requested=seen.is_retry_requested)
    if attempts is None or policy.retry.is_explicit:
        return Now()
    failed_reload = record.failed_reload
    if not seen.is_retry_requested:
        if attempts.count >= MOST_ATTEMPTS:
            return _given_up(attempts.error, policy)
        if failed_reload is not None and failed_reload.kind is ReloadFailureKind.RELOAD:
            return Later(_postponed(attempts.error, "a reload succeeds", policy))
        if failed_reload is not None and _age_s(failed_reload, now) < _pause_s(policy):
            return Later(attempts.error)
    reason = _postponed(attempts.error, "the service is healthy", policy)
    # Files that are applied to a broken service have no way back, which a group that undoes failures needs.
    may_stay = policy.resource.rollout.on_failure != "undo"
    return WhenHealthy(reason, or_if_broken=attempts.old_files_fail and may_stay)


def next_reload(
    record: ServiceRecord, services: Sequence[ServiceState], seen: Seen, policy: Policy, now: float
) -> Answer:
    """Return when the files on disk may be reloaded, with the services as they are now."""
    failed = record.failed_reload
    if failed is None:
        return Now()
    if failed.was_down and record.baseline.are_back(services):
        return Now(is_loaded=True)
    if policy.retry.is_explicit or seen.is_retry_requested:
        return Now()
    if failed.kind is ReloadFailureKind.RELOAD or are_left_alone(services, record.services_to_bring_back):
        return Now()  # it restarts nothing
    if record.baseline.has_one_failed(services):
        # The agent's restart has ended it. A start disturbs nobody, so it is tried until it works.
        is_too_early = _age_s(failed, now) < _pause_before_start_s(failed, policy)
        return Later(failed.error) if is_too_early else Now()
    if failed.kind is ReloadFailureKind.CRASH or failed.count >= MOST_ATTEMPTS:
        return _given_up(failed.error, policy)
    # The longer pause lets a retry of the new files go first, which makes this reload unnecessary.
    if _age_s(failed, now) < _pause_s(policy) + (_PAUSE_S if record.attempts else 0.0):
        return Later(failed.error)
    if record.baseline.failing_checks:
        return WhenHealthy(
            extended(failed.error, "it is tried again when the service is healthy"), Now(is_last=True)
        )
    return Now(is_last=True)


def _pause_s(policy: Policy) -> float:
    """Return the least time between a failed reload and the next restart."""
    return min(_PAUSE_S, policy.retry.max_backoff_s)


def _pause_before_start_s(failed: FailedReload, policy: Policy) -> float:
    """Return the time between two starts of a unit that is down. It grows with each failure."""
    first_s = _PAUSE_AFTER_CRASH_S if failed.kind is ReloadFailureKind.CRASH else _PAUSE_S
    return min(first_s + (failed.count - 1) * _PAUSE_S, policy.retry.max_backoff_s)


def _age_s(failure: FailedAttempts | FailedReload, now: float) -> float:
    """Return the time since a failure, also if the clock was set back."""
    return abs(now - failure.at)


def _postponed(error: str, until: str, policy: Policy) -> str:
    """Return the error with the way out, because the service may not recover with its old files."""
    command = f"etcd-py-agent apply --force {policy.resource.name}"
    return extended(error, f"it is tried again when {until}, or with: {command}")


def _given_up(error: str, policy: Policy) -> Never:
    """Return the answer after the last attempt, with the way out."""
    command = f"etcd-py-agent apply {policy.resource.name}"
    return Never(extended(error, f"to try again, change a key or run: {command}"))
