"""Makes the advice of a stopped rollout end the situation, and spare the changes that are not at fault."""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.rollout.coordinator.rules import late_failures
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.advice import retry_alone, revert, write_anew
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.protocol.codes import Reason
from etcd_fleet.state.group import with_holds

_OF_FAILING_HOSTS = (Reason.HOST_REFUSES, Reason.SERVICE_FAILS, Reason.ROLLED_BACK, Reason.UNTESTED)


def refine(decision: Decision) -> None:
    """Replace the advice to undo, if that would leave the keys, restore a dead value, or take too much."""
    progress = decision.progress
    advice, suspects = (
        _instead_of_undo(decision) if progress.next.startswith(decision.command("undo")) else ("", ())
    )
    decision.progress = replace(progress, next=advice or progress.next, suspects=suspects)


def _instead_of_undo(decision: Decision) -> tuple[str, tuple[int, ...]]:
    """Return the better advice, if any, and the revisions at fault."""
    progress = decision.progress
    if _fails_only_on_new_hosts(decision):
        return f"repair {progress.failed[0]}, where no files have worked yet; see its agent's journal", ()
    if not progress.keys or not progress.cause:
        return "", ()
    if decision.stored.undo is not None and decision.stored.undo.is_by_person:
        return _way_back(decision, ()), ()
    if earlier := late_failures.still_in_doubt(decision):
        return f"wait, and look again: if the crashes go on, their cause is rollout #{earlier}", ()
    suspects = () if progress.templates else _suspects(decision)
    return _way_back(decision, suspects), suspects


def _way_back(decision: Decision, suspects: tuple[int, ...]) -> str:
    """Return what takes the suspects out of the store; without suspects, all writes of the rollout."""
    progress = with_holds(decision.progress, decision.log)
    old_value_fails = progress.old_value_fails or any(part.is_old_target_dead for part in progress.blamed)
    if old_value_fails:
        return write_anew(progress.keys)
    if suspects:
        return revert(suspects)
    return next(filter(None, map(retry_alone, progress.blamed)), f"{decision.command('undo')} --keys")


def _fails_only_on_new_hosts(decision: Decision) -> bool:
    """Whether all hosts that fail have not been able to load the last good state either."""
    observed, progress = decision.observed, decision.progress
    if (
        not progress.failed
        or progress.reason_code not in _OF_FAILING_HOSTS
        or decision.blaming_failures
        or not decision.log.stable
    ):
        return False
    without_files = {
        observed.host_of(member) for member, each in observed.statuses.items() if each.running is None
    }
    return without_files.issuperset(progress.failed)


def _suspects(decision: Decision) -> tuple[int, ...]:
    """Return the revisions at fault, if the rollout has other changes too, and a revert would mend it.

    A revert is no cure if it would give a key an earlier pending value, which may be a stopped one.
    """
    progress, pending = decision.progress, decision.log.pending
    held = [part for part in decision.log.holds if part.rollout == progress.number]
    at_fault = {at for part in held for at in part.suspects}
    if progress.is_undone and not any(part.is_among_others for part in held):
        at_fault = at_fault or {change.revision for part in held for change in part.changes}
    keys = {key for write in pending if write.revision in at_fault for key in write.keys}
    is_alone = all(write.revision in at_fault for write in pending if not keys.isdisjoint(write.keys))
    has_others = any(keys.isdisjoint(change.keys) for change in progress.changes)
    return tuple(sorted(at_fault)) if is_alone and has_others and len(at_fault) <= MOST_NAMES else ()
