"""Holds the writes that hosts have rolled back or refuse, and releases them again.

Hosts name the writes, by their health checks, probes, checks and dry runs. The rules for suspects and retries
are those of a host without a group, in ``etcd_fleet/protocol/bundles.py``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol import bundles
from etcd_fleet.protocol.changes import Change, HeldPart
from etcd_fleet.protocol.codes import HostState, Reason, State
from etcd_fleet.protocol.group_log import Write, as_change
from etcd_fleet.protocol.holds import Holds, keys_of, without_keys
from etcd_fleet.protocol.logins import OLD_IS_REFUSED
from etcd_fleet.protocol.parts import SINGLE_PART
from etcd_fleet.protocol.records import ON_FAILURE, TEMPLATES, HostFailure, RolloutRequest
from etcd_fleet.protocol.subtrees import within

_REFUSED = (Reason.PROBE_FAILS, Reason.HOST_REFUSES)

# --- new holds ---


def stop(
    decision: Decision, writes: Sequence[Write], common: HeldPart, failing: Collection[str] = ()
) -> None:
    """Mark the pending ``writes`` as stopped, so that hosts leave them out. Keys written again since are
    skipped. ``common`` has the fields to put in each record of a stop, such as the cause. If ``failing``
    names parts that the writes have changed, only the keys of those parts are blamed.
    """
    log, keys = decision.log, decision.log.keys()
    last = {key: write.revision for write in log.pending for key in write.keys}
    revisions = {write.revision for write in writes}
    replaced = {key for key, revision in last.items() if revision not in revisions}
    stopped = [part for part in log.holds if part.is_stopped]
    suspected = bundles.suspects(writes, keys, failing, frozenset()) - replaced - keys_of(stopped)
    if not (common.host and suspected <= log.transient):  # A rollback must stop something, or it is repeated.
        suspected -= log.transient
    revision = common.revision or decision.group.revision
    common = replace(common, rollout=decision.progress.number, revision=revision)
    parts = [
        replace(part, changes=tuple(map(as_change, part.changes)), revision=common.revision, patterns=())
        for part in bundles.stops_of(log.log, keys, suspected, common)
    ]
    names = {name for write in writes for name in write.templates}
    if names := names.difference(*(part.templates for part in stopped)):
        is_among_others = common.is_among_others and bool(parts)
        held = replace(common, name=SINGLE_PART, changes=(Change(0, (TEMPLATES,)),))
        parts.append(replace(held, templates=tuple(sorted(names)), is_among_others=is_among_others))
    decision.change_log(holds=(*without_keys(log.holds, suspected), *parts))


def stop_failed(decision: Decision, failures: Sequence[HostFailure]) -> None:
    """Stop the pending writes that the hosts in ``failures`` have rolled back.

    If the policy has ``on_failure = "undo"``, also request the undo of the open rollout.
    """
    # A host that has got the writes one by one, and has kept some, clears those for the other hosts too.
    for failure in sorted(failures, key=lambda it: len(it.writes)) if decision.log.stable else ():
        own = list(filter(failure.names, decision.log.pending))
        if _is_explained(decision, failure, own):
            continue
        common = HeldPart(cause=failure.error, host=failure.host, is_among_others=True)
        stop(decision, own, common, failure.parts)
        decision.progress = replace(decision.progress, testers=(failure.host,))
    progress = decision.progress
    is_stopped = any(part.has_verdict and part.rollout == progress.number for part in decision.log.holds)
    may_undo = decision.stored.undo is None and not decision.is_halted_by_operator and progress.is_open
    if failures and is_stopped and may_undo and decision.policy.on_failure == "undo":
        request = RolloutRequest(rollout=progress.number, by=ON_FAILURE)
        decision.put(decision.paths.undo(decision.resource), request, is_guarded=True)


def _is_explained(decision: Decision, failure: HostFailure, writes: Sequence[Write]) -> bool:
    """Whether a write that ``failure`` suspects is stopped already, because of another host's rollback."""
    log = decision.log
    of_others = (part for part in log.holds if part.has_verdict and part.host not in ("", failure.host))
    return not keys_of(of_others).isdisjoint(bundles.suspects(writes, log.keys(), failure.parts, frozenset()))


def stopping_failures(decision: Decision) -> list[HostFailure]:
    """Return the hosts' rollbacks of the writes under test, if they suffice to stop the rollout; else an
    empty list. One suffices in the first of several stages, or if no host is done. Otherwise it takes more
    than ``max_failures``.
    """
    progress, paths = decision.progress, decision.paths
    own = [
        failure
        for host, failure in decision.stored.failures.items()
        if not failure.old_files_fail
        and paths.failure(decision.resource, host) not in decision.writes
        and any(map(failure.names, decision.log.carried))
    ]
    is_untested = not progress.done or progress.stage == 0 < progress.last_stage
    return own if is_untested or len(own) > decision.policy.max_failures else []


def record(decision: Decision) -> None:
    """Record why the open rollout cannot go on, and hold the writes that block it.

    When the rollout runs again, clear the cause and release those writes.
    """
    progress, log = decision.progress, decision.log
    if not progress.is_open or progress.is_undone:
        return
    carried = {key for write in log.carried for key in write.keys}
    others = tuple(part for part in log.holds if part.has_verdict or carried.isdisjoint(part.keys))
    if progress.reason_code == Reason.ROLLED_BACK:
        first = min(decision.failures.values(), key=lambda failure: failure.at, default=None)
        cause = f"{first.host}: {first.error}" if first else progress.reason
        decision.progress = replace(progress, cause=progress.cause or cause)
    elif progress.reason_code in _REFUSED:
        refused = without_keys(_refused(decision), keys_of(others))
        # A write that has come during the test ends the wait of its part, as one that comes after it does.
        newer = [key for it in replace(log, holds=others).free if not it.bundle for key in it.keys]
        waiting = bundles.holds_after(refused, without_keys(refused, newer), newer, log.patterns)
        decision.change_log(holds=(*others, *waiting))
    elif progress.reason_code == Reason.GROUP_HALTED and not decision.is_halted_by_operator:
        decision.change_log(holds=(*others, *_in_way_of_repair(decision)))
    elif progress.is_running and decision.observed.have_all_looked:
        decision.progress = replace(progress, cause="", old_value_fails=False)
        decision.change_log(holds=others)


def _refused(decision: Decision) -> Holds:
    """Return a hold for each part whose writes hosts refuse, and save the error as the rollout's cause."""
    progress, observed, log = decision.progress, decision.observed, decision.log
    statuses = {observed.host_of(member): observed.statuses[member] for member in sorted(observed.up_to_date)}
    refusals = {host: status for host, status in statuses.items() if status.error}
    latest = next((f"{host}: {status.error}" for host, status in refusals.items()), "")
    fails = any(status.health.failing for status in refusals.values())
    decision.progress = replace(progress, cause=_cause(progress.cause, latest), old_value_fails=fails)
    if not log.stable or (fails and progress.done):
        return ()  # Holding back what has repaired some hosts would break them again.
    first = {part.name: part for part in log.holds if part.rollout == progress.number}
    parts: dict[str, HeldPart] = {}
    for host, status in refusals.items():
        for part in status.refusal.parts:
            revisions, known = {each.revision for each in part.changes}, first.get(part.name)
            if changes := tuple(as_change(each) for each in log.carried if each.revision in revisions):
                parts[part.name] = replace(
                    part,
                    changes=changes,
                    cause=_cause(known.cause if known else "", part.cause),
                    revision=known.revision if known else decision.group.revision,
                    rollout=progress.number,
                    host=host,
                    old_value_fails=part.name in (status.health.failing or ()),
                    is_old_target_dead=bool(known and known.is_old_target_dead),
                )
    return tuple(parts.values())


def _cause(first: str, latest: str) -> str:
    """Choose which error to show as the cause of a refusal: normally the ``first`` one.

    The ``latest`` is chosen if there is no first, or if either says that the login in use is refused.
    """
    return latest if not first or (latest and OLD_IS_REFUSED in first + latest) else first


def _in_way_of_repair(decision: Decision) -> Iterator[HeldPart]:
    """Yield holds for the writes to healthy parts, so that a fix for a failing part can go out during a halt.

    Yields nothing unless the change under test has such a fix.
    """
    observed, log = decision.observed, decision.log
    failing = {
        name for member in observed.up_to_date for name in observed.statuses[member].health.failing or ()
    }
    changed = bundles.separable(list(map(as_change, log.carried)), log.keys()) if failing else ()
    repair = keys_of(part for part in changed if part.name in failing)
    for part in (each for each in changed if repair and repair.isdisjoint(each.keys)):
        cause = decision.progress.reason
        yield replace(part, state=State.WAITING_SLOT, cause=cause, rollout=decision.progress.number)


# --- their end ---


def release(decision: Decision) -> None:
    """Release the held writes that a person has asked to retry, and those whose reason for being held has
    ended.
    """
    log, stored, paths = decision.log, decision.stored, decision.paths
    if stored.release is not None:
        decision.delete(paths.release(decision.resource), is_guarded=True)
    if not log.stable and decision.group.revision_of(paths.retry) > log.retried:
        decision.change_log(retried=decision.group.revision_of(paths.retry))
    requests = within(decision.context.retries, decision.bases)
    unasked = bundles.retry(replace(log.log, holds=log.holds), requests).holds if requests else log.holds
    retried = [part for part in log.holds if part not in unasked or _is_retried(decision, part)]
    dead = {name for status in decision.observed.statuses.values() for name in status.health.dead}
    kept = (part for part in log.holds if part not in retried and not _is_over(decision, part))
    decision.change_log(
        holds=tuple(
            replace(part, is_old_target_dead=part.name in dead or OLD_IS_REFUSED in part.cause)
            for part in kept
        )
    )
    if retried:
        retry(decision, retried)


def retry(decision: Decision, parts: Collection[HeldPart]) -> None:
    """Release the writes that ``parts`` hold, so that even hosts that rolled them back try them again."""
    log, keys = decision.log, keys_of(map(decision.log.log.whole, parts))
    names = {name for part in parts for name in part.templates}
    own = [each for each in log.pending if keys.intersection(each.keys) or names.intersection(each.templates)]
    decision.change_log(
        writes=tuple(
            replace(each, retried=decision.group.revision) if each in own else each for each in log.writes
        ),
        holds=tuple(part for part in log.holds if part not in parts),
        is_withdrawal=True,
    )
    for host, failure in decision.stored.failures.items():
        if any(map(failure.names, own)):
            decision.delete(decision.paths.failure(decision.resource, host), is_guarded=True)
    if any(write.bundle for write in own) and not is_corrected(decision):
        decision.progress = replace(decision.progress.resumed(), bundle=decision.next_number)


def is_corrected(decision: Decision) -> bool:
    """Whether a key of the rollout has a newer pending write, which the rollout does not list."""
    progress = decision.progress
    listed = {change.revision for change in progress.changes}
    newer = (it for it in decision.log.pending if it.revision > max(listed, default=progress.revision))
    return any(not set(write.keys).isdisjoint(progress.keys) for write in newer)


def _is_retried(decision: Decision, part: HeldPart) -> bool:
    """Whether a person has asked to retry the rollout in which the writes of ``part`` were held."""
    request, progress = decision.stored.release, decision.progress
    if progress.is_open and part.rollout == progress.number:
        return not progress.is_undone and decision.group.revision_of(decision.paths.retry) > part.revision
    return request is not None and request.rollout in (0, part.rollout)


def _is_over(decision: Decision, part: HeldPart) -> bool:
    """Whether the writes of ``part`` need not be held any more, as when a halt has ended or a test now
    passes.
    """
    observed, log = decision.observed, decision.log
    if part.state == State.WAITING_SLOT:
        return decision.group.halt is None
    if not part.is_stopped:
        return any(part.name in observed.statuses[member].released for member in observed.up_to_date)
    own = [
        each
        for each in log.carried
        if set(part.keys) & set(each.keys) or set(part.templates) & set(each.templates)
    ]
    if part.lacks_verdict:  # It only lets other writes pass, and is then tried again.
        has_others = any(each.bundle for each in log.free) or any(
            it.lacks_verdict for it in decision.progress.blamed
        )
        return not own and not has_others and observed.have_all_looked
    # The host that was not sure has tried again, and has stayed healthy.
    return bool(own) and any(
        observed.host_of(member) == part.host
        and part.host not in decision.stored.failures
        and observed.statuses[member].state == HostState.DONE
        and (observed.statuses[member].running or 0) >= max(write.bundle for write in own)
        for member in observed.exposed_living
    )


def testers(decision: Decision) -> dict[str, tuple[str, ...]]:
    """Choose one agent to keep testing each held part, and return the names of the parts by agent.

    Only one tests, so that a wrong password is not sent by all hosts.
    """
    observed = decision.observed
    tests: dict[str, tuple[str, ...]] = {}
    for part in decision.log.holds:
        ranked = sorted((observed.host_of(member) != part.host, member) for member in observed.statuses)
        readers = (member for _, member in ranked if within(part.revisions, observed.roots[member]))
        if (member := next(readers, None)) and part.name not in tests.get(member, ()):
            tests[member] = (*tests.get(member, ()), part.name)
    return tests
