"""The pass of a host that is its own coordinator: it cuts a bundle, applies it, and logs what has failed."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from etcd_agent.apply.bundles.engine import Engine
from etcd_agent.apply.bundles.host_log import HostLog
from etcd_agent.errors import AgentError, fit_for_all
from etcd_agent.model.blame import Verdict
from etcd_agent.model.gate import PassResult
from etcd_agent.model.refusals import Refusals
from etcd_agent.model.results import HELD, ROLLED_BACK, UNCHANGED, WRITTEN, PassOutcome
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol import bundles
from etcd_fleet.protocol.changes import HeldPart
from etcd_fleet.protocol.holds import Holds


class Results(NamedTuple):
    """The result of one pass over a resource.

    If writes are held, ``result`` usually reports their failure, and ``others`` is the outcome of the writes
    that were not held.
    """

    result: PassResult
    others: PassOutcome | None = None


def run_pass(engine: Engine, retries: Mapping[str, int]) -> Results:
    """Apply all writes to a resource that are not held, on a host without a group.

    After each failure, hold the writes at fault and apply the rest again. ``retries`` has people's requests
    to retry stopped writes: it maps a key of each such write to the revision of the request.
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
    """Return the keys and templates to apply next, without the held writes; None to leave the files alone.

    Leaving a write out needs the old values of its keys. If those were not saved, this function first
    releases all waiting writes, so that they are tested again with the rest.
    """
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
    """After a failed apply, hold the writes that may have caused it. Return whether any were to blame.

    ``bundle`` has the values that were tried, and ``before`` those that were in use until then.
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
    """Whether the agent must apply the resource once more after it has held the writes that failed.

    It must if other writes are still pending, or to record the put of a trigger key as handled.
    """
    is_trigger_due = bool(engine.resource.trigger) and not any(part.lacks_verdict for part in host.log.holds)
    return bool(host.log.free) or is_trigger_due


def _apply_urgent_writes(engine: Engine, host: HostLog) -> None:
    """Apply only the pending urgent writes, after an apply has failed and no particular write could be
    blamed.

    So a failover is not blocked by a broken ordinary change. Urgent writes that are rolled back get stopped.
    """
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
    """Return ``result``, updated with the hash of the files on disk and with whether the service was
    reloaded. This sums up all the applies that ``engine`` has made. An error is returned unchanged.
    """
    if isinstance(result, AgentError) or engine.results == [result]:
        return result
    has_reloaded = any(isinstance(each, PassOutcome) and each.reloaded for each in engine.results)
    return replace(result, hash=engine.files_hash, reloaded=has_reloaded)


def _with_holds(result: PassResult, held: Holds) -> PassResult:
    """Return ``result`` with the list of held writes attached, so that the report of a failure still names
    them.
    """
    if isinstance(result, AgentError):
        result.held_parts = held
        return result
    return result.with_findings(held_parts=held)


def _results_of(engine: Engine, host: HostLog, refusals: Refusals) -> Results:
    """Return the result to report for a whole pass, which may have applied several times.

    Without held writes, it is that of the last apply. Otherwise it is the error of a waiting write, or else a
    successful write of the files, or else the rollback of a stopped write.
    """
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
    """Return the outcome HELD, which reports writes that an earlier pass has rolled back.

    If the cause of a rollback is still unclear, the outcome has the verdict SUSPECT, which asks for a retry.
    """
    verdict = Verdict.SUSPECT if any(part.lacks_verdict for part in held) else None
    return PassOutcome(HELD, revision, error=fit_for_all(held[-1].cause), verdict=verdict)
