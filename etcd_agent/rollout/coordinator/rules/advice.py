"""Makes the advice of a stopped rollout end the situation, and spare the changes that are not at fault."""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.rollout.coordinator.rules import late_failures
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.advice import retry_alone, revert, write_anew
from etcd_fleet.protocol.codes import Reason
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import MOST_NAMES

_OF_FAILING_HOSTS = (Reason.HOST_REFUSES, Reason.SERVICE_FAILS, Reason.ROLLED_BACK, Reason.UNTESTED)


def refine(decision: Decision) -> None:
    """Replace the advice to undo, if that would leave the keys, restore a dead value, or take too much."""
    progress = decision.progress
    if progress.overtaken or (progress.is_running and progress.blamed):
        return  # The suspects go with the blamed parts.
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
    progress = decision.progress
    old_value_fails = progress.old_value_fails or any(part.is_old_target_dead for part in progress.blamed)
    if old_value_fails and not set(suspects) & set(progress.stopped_changes):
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
        or not decision.stored.last_good
    ):
        return False
    without_files = {
        observed.host_of(member) for member, each in observed.statuses.items() if not each.applied
    }
    return without_files.issuperset(progress.failed)


def _refused_writes(decision: Decision) -> set[int]:
    return {status.refused_write for status in decision.observed.statuses.values() if status.error} - {0}


def _suspects(decision: Decision) -> tuple[int, ...]:
    """Return the revisions at fault, if the rollout has other changes too, and a revert would mend it.

    Those are the writes that hosts have found to be refused, or else those of a late failure. A write that
    a person has retried is no more suspect than the one that was to complete it.
    """
    progress, undo = decision.progress, decision.stored.undo
    changes = [change for change in progress.changes if not set(change.keys).isdisjoint(progress.keys)]
    last_writes = {key: change.revision for change in changes for key in change.keys}
    in_force = set(last_writes.values())
    at_fault = in_force & _refused_writes(decision) or in_force.intersection(undo.suspects if undo else ())
    keys = {key for key, revision in last_writes.items() if revision in at_fault}
    writes = {change.revision for change in changes if not keys.isdisjoint(change.keys)}
    is_useful = in_force - writes and len(writes) <= MOST_NAMES and not _restores_held_value(progress, keys)
    return tuple(sorted(writes)) if is_useful else ()


def _restores_held_value(progress: Progress, keys: set[str]) -> bool:
    """Whether any of the keys had a held value before the rollout's first write to that key."""
    first_writes = {key: change.revision for change in reversed(progress.changes) for key in change.keys}
    return any(first_writes[key] in progress.corrections for key in keys)
