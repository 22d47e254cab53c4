"""What the result of a step means for the group. A result is an outcome or an error. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from etcd_agent.errors import (
    AgentError,
    CheckError,
    GuardError,
    HealthError,
    ProbeError,
    ReloadError,
    RenderError,
    ReplacedStoreError,
    SchemaError,
    StoreError,
)
from etcd_agent.model.gate import PassResult
from etcd_agent.model.results import HELD, ROLLED_BACK, WAITING, WRITTEN, OutcomeKind, PassOutcome
from etcd_agent.model.settings import Resource
from etcd_agent.store.follower import with_remedy
from etcd_agent.store.public_errors import public_error
from etcd_client import EtcdError, PermissionDenied
from etcd_fleet.protocol.parts import part_checked_by


def has_kind(result: PassResult, *kinds: OutcomeKind) -> bool:
    """Whether the result is an outcome of one of these kinds."""
    return isinstance(result, PassOutcome) and result.kind in kinds


def is_postponed(result: PassResult) -> bool:
    """Whether a later pass must go on with the step: it waits, or its reload or bake is still to come."""
    return has_kind(result, WAITING, WRITTEN)


def is_healthy(result: PassResult) -> bool:
    """Whether a finished step has left the service running with the step's files."""
    if not isinstance(result, PassOutcome) or result.kind in (ROLLED_BACK, HELD):
        return False
    return not result.findings.service and not result.findings.held


def is_change_blamed(result: PassResult) -> bool:
    """Whether the service has failed with the new files in a way that counts against them."""
    if isinstance(result, PassOutcome):
        return result.kind == ROLLED_BACK and not result.blameless
    # Not their subclasses: after a busy service or a reload without effect, the old files are still in force.
    return type(result) in (ReloadError, HealthError)


def is_rolled_back(result: PassResult) -> bool:
    """Whether the files were rolled back, now or earlier, and the host will not try them again."""
    return isinstance(result, PassOutcome) and result.kind in (ROLLED_BACK, HELD) and not result.retry


def is_refusal(result: PassResult) -> bool:
    """Whether the keys were refused before any file changed, so that a dry run can test them again."""
    is_of_keys = isinstance(result, RenderError | SchemaError | GuardError | CheckError)
    return is_of_keys and not isinstance(result, ReplacedStoreError)


def names_in(result: PassResult) -> Collection[str]:
    """Return the names of the targets or parts whose probes or health checks have failed."""
    if isinstance(result, ProbeError):
        return [name for name, _, _ in result.failures]
    return () if isinstance(result, AgentError) else [*map(part_checked_by, result.findings.failing_checks)]


def has_service_ended(result: PassResult) -> bool:
    """Whether a service that ran before the step is gone. A clean exit looks like a stop by a person."""
    return isinstance(result, PassOutcome) and result.findings.has_service_ended


def ended_service_text(outcome: PassOutcome, resource: Resource) -> str:
    """Return the failure of a step after which the service is gone, with the remedy for a stop."""
    findings = outcome.findings
    if findings.is_crashing or not findings.has_service_ended:
        return findings.service_problem
    return (
        f"{findings.service}: it was stopped, or has exited; after its start, "
        f"`rollout resume {resource.rollout.group} --retry` sends the value again"
    )


def failure_text(result: PassResult, resource: Resource) -> str:
    """Return why the step's version was not applied, as others may read it; "" if nothing has failed."""
    if isinstance(result, AgentError):
        error = str(result) or "failed"
    elif result.kind in (ROLLED_BACK, HELD):
        error = result.error or "rolled back"
    else:
        error = result.findings.held
    is_hidden = resource.sensitive and not isinstance(result, ProbeError)
    return public_error(error, sensitive=is_hidden, is_store_replaced=isinstance(result, ReplacedStoreError))


def store_error(error: EtcdError, resource: Resource) -> StoreError:
    """Return the result of a pass that could not read or write the group's records."""
    text = f"rollout: {with_remedy(error)}"
    if isinstance(error, PermissionDenied):
        text += f"; if the agent was invited, group {resource.rollout.group} must be that of its invitation"
    return StoreError(text)


def result_of_pass(earlier: Sequence[PassResult], last: PassResult) -> PassResult:
    """Combine the results of a pass's steps. ``last`` is that of the wanted bundle, and usually stands.

    If that bundle waits or is held, the first failure of an earlier step is the result; without one, the
    result gets their reloads and their files.
    """
    if not isinstance(last, PassOutcome) or last.kind not in (WAITING, HELD):
        return last
    for result in earlier:
        if not isinstance(result, PassOutcome) or result.kind in (ROLLED_BACK, HELD):
            return result
        last = replace(last, reloaded=last.reloaded or result.reloaded, hash=result.hash or last.hash)
    return last
