"""The pass of a host that is its own coordinator: it cuts a bundle, applies it, and logs what has failed."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from etcd_agent.apply.bundles.engine import Engine
from etcd_agent.apply.bundles.host_log import HostLog
from etcd_agent.apply.bundles.refusals import Refusals
from etcd_agent.errors import AgentError, fit_for_all
from etcd_agent.model.blame import Verdict
from etcd_agent.model.gate import PassResult
from etcd_agent.model.results import HELD, ROLLED_BACK, UNCHANGED, WRITTEN, PassOutcome
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol import bundles
from etcd_fleet.protocol.holds import Holds
from etcd_fleet.protocol.records import HeldPart


class Results(NamedTuple):
    """The result of a pass. If that is the failure of held writes, ``others`` is the outcome of the rest."""

    result: PassResult
    others: PassOutcome | None = None


def run_pass(engine: Engine, retries: Mapping[str, int]) -> Results:
    """Apply all writes that neither wait nor are stopped. ``retries``: as in ``bundles.retry``.

    Each failure holds further writes, and the rest is applied again. The writes that earlier passes have
    held without a verdict come last, so that no good change waits for their tests.
    """
    host = engine.host
    refusals = Refusals(host, engine.dry_run)
    held, host.log = host.log.holds, bundles.retry(host.log, retries)
    if host.log.holds != held:
        engine.forget_failure()
    in_doubt = [part for part in host.log.holds if part.lacks_verdict]
    repeated = engine.last_failed_bundle()
    while True:
        if in_doubt and not (repeated or host.log.free):
            host.release(in_doubt)
            in_doubt = []
        bundle = repeated or _next_bundle(engine, host)
        before, has_files = host.stable, bool(engine.files_hash)
        result = engine.apply(bundle)
        if host.log.writes or _has_failed(result):
            host.follow()
        if repeated and isinstance(result, PassOutcome):
            if _has_failed(result) and not host.log.holds:  # A kill can keep a rollback by hand from the log.
                host.stop(host.suspects(engine.withdrawn_keys()), result.error, is_meant=True)
            is_explained, is_more_to_apply = bool(host.log.holds), False
        else:
            is_explained = has_files and _hold_what_failed(engine, host, refusals, bundle, result, before)
            is_more_to_apply = (
                _is_more_to_apply(engine, host) if is_explained else bool(in_doubt) and not host.log.free
            )
        host.save(engine.find_writes)
        if _has_failed(result) and not is_explained:
            _apply_urgent_writes(engine, host)
            return Results(_with_holds(_with_effects(engine, result), host.reported))
        if not (is_more_to_apply or refusals.release_cured()):
            return _results_of(engine, host, refusals)
        repeated = None


def _next_bundle(engine: Engine, host: HostLog) -> HostVersion | None:
    """Return the bundle with all free writes; None if the files must stay as they are."""
    if host.bundle() is None:  # Without the old values, a waiting write can only be tested with all others.
        host.release([part for part in host.log.holds if not part.is_stopped])
    # The stable bundle would look like the return of the keys, which brings a withheld reload.
    return None if host.log.holds and not host.log.free and engine.is_reload_withheld else host.bundle()


def _has_failed(result: PassResult) -> bool:
    return isinstance(result, AgentError) or result.kind in (ROLLED_BACK, HELD) or bool(result.findings.held)


def _hold_what_failed(
    engine: Engine,
    host: HostLog,
    refusals: Refusals,
    bundle: HostVersion | None,
    result: PassResult,
    before: HostVersion,
) -> bool:
    """Hold the writes that a failure speaks against. Returns whether they explain the result.

    ``before``: the stable bundle before the apply. A late crash takes values out of it, whatever the result.
    """
    if bundle is None or not _has_failed(result):
        return False
    lost = host.taken_back(before)
    if isinstance(result, AgentError):
        host.stop(host.suspects(lost), "rolled back after a crash")
        # In a resource without parts each later write waits too, so the next pass tests all of them again.
        return bool(engine.resource.parts) and refusals.hold_refused(result)
    suspected = host.suspects(lost if result.is_late and lost else host.keys.pending, result)
    is_in_doubt = result.retry or (result.kind is HELD and not engine.has_failed_with(bundle))
    host.stop(suspected, result.error or result.findings.held, is_in_doubt=is_in_doubt)
    return bool(suspected)


def _is_more_to_apply(engine: Engine, host: HostLog) -> bool:
    """Whether writes are left for the next bundle, or the put of a trigger has yet to be noted as done."""
    is_trigger_due = bool(engine.resource.trigger) and not any(part.lacks_verdict for part in host.log.holds)
    return bool(host.log.free) or is_trigger_due


def _apply_urgent_writes(engine: Engine, host: HostLog) -> None:
    """Apply the urgent writes alone, after a failure that is not known to be that of single writes."""
    staged = tuple(filter(host.keys.is_staged, host.log.free))
    log = host.log.holding([HeldPart(changes=staged)])
    if not (staged and log.free and engine.files_hash) or (bundle := host.bundle(log)) is None:
        return
    result = engine.apply(bundle, at_once=True)
    host.follow()
    if isinstance(result, PassOutcome) and result.kind is ROLLED_BACK and not result.retry:
        host.stop(host.suspects({key for write in log.free for key in write.keys}, result), result.error)
    host.save(engine.find_writes)


def _with_effects(engine: Engine, result: PassResult) -> PassResult:
    """Return a result with the files and reloads that all applies of the pass have left."""
    if isinstance(result, AgentError) or engine.results == [result]:
        return result
    has_reloaded = any(isinstance(each, PassOutcome) and each.reloaded for each in engine.results)
    return replace(result, hash=engine.files_hash, reloaded=has_reloaded)


def _with_holds(result: PassResult, held: Holds) -> PassResult:
    """Let a failure of the whole resource name the writes that were held before it."""
    if isinstance(result, AgentError):
        result.held_parts = held
        return result
    return result.with_findings(held_parts=held)


def _results_of(engine: Engine, host: HostLog, refusals: Refusals) -> Results:
    """Return what stands for a pass. While writes are held, that is their failure."""
    held, results = host.reported, engine.results
    if not held:
        return Results(_with_effects(engine, results[-1]))
    outcomes = [each for each in results if isinstance(each, PassOutcome)]
    unchanged = PassOutcome(UNCHANGED, host.keys.revision, hash=engine.files_hash)
    others = next((each for each in reversed(outcomes) if not _has_failed(each)), unchanged)
    others = replace(others, reloaded=any(each.reloaded for each in outcomes))
    others = others.with_findings(held_parts=held, held="")
    if error := refusals.next_error:  # A refusal comes first, since it causes the next test.
        if error not in results:
            engine.announce(error)
        return Results(error, others)
    if others.kind is WRITTEN:  # The scheduler must not forget the reload.
        return Results(others, others)
    earlier = replace(_held_outcome(held, host.keys.revision), findings=others.findings)
    stopped = next((each for each in reversed(outcomes) if _has_failed(each)), earlier)
    return Results(_with_effects(engine, stopped), others)


def _held_outcome(held: Holds, revision: int) -> PassOutcome:
    """Return the outcome for writes that were rolled back earlier. Its verdict asks for their retry."""
    verdict = Verdict.SUSPECT if any(part.lacks_verdict for part in held) else None
    return PassOutcome(HELD, revision, error=fit_for_all(held[-1].cause), verdict=verdict)
