"""Makes the advice of a stopped rollout end the situation, and spare the changes that are not at fault."""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.rollout.coordinator.rules import late_failures
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.advice import revert, write_anew
from etcd_fleet.protocol.codes import Reason
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import MOST_NAMES

_OF_FAILING_HOSTS = (Reason.HOST_REFUSES, Reason.SERVICE_FAILS, Reason.ROLLED_BACK, Reason.UNTESTED)


def refine(decision: Decision) -> None:
    """Replace the advice to undo, if that would leave the keys, restore a dead value, or take too much."""
    progress, undo = decision.progress, decision.command("undo")
    if progress.overtaken or (progress.is_running and progress.blamed):
        return  # The suspects go with the blamed parts.
    if progress.next.startswith(undo) and _fails_only_on_new_hosts(decision):
        advice = f"repair {progress.failed[0]}, where no files have worked yet; see its agent's journal"
        decision.progress = replace(progress, next=advice, suspects=())
        return
    if not progress.next.startswith(undo) or not progress.keys or not progress.cause:
        decision.progress = replace(progress, suspects=()) if progress.suspects else progress
        return
    is_by_person = decision.stored.undo is not None and decision.stored.undo.is_by_person
    suspects = () if is_by_person or progress.templates else _suspects(progress, _refused_writes(decision))
    old_value_fails = progress.old_value_fails or any(part.is_old_target_dead for part in progress.blamed)
    if not is_by_person and (earlier := late_failures.still_in_doubt(decision)):
        advice = f"wait, and look again: if the crashes go on, their cause is rollout #{earlier}"
        suspects = ()
    elif old_value_fails and not set(suspects) & set(progress.stopped_changes):
        advice = write_anew(progress.keys)
    elif suspects:
        advice = revert(suspects)
    else:
        advice = f"{undo} --keys"
    decision.progress = replace(progress, next=advice, suspects=suspects)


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


def _suspects(progress: Progress, refused: set[int]) -> tuple[int, ...]:
    """Return the revisions at fault, if the rollout has other changes too.

    Those are the writes that hosts have found to be ``refused``, or else those to keys that have stopped a
    rollout before.
    """
    changes = [change for change in progress.changes if not set(change.keys).isdisjoint(progress.keys)]
    last_writes = {key: change.revision for change in changes for key in change.keys}
    in_force = set(last_writes.values())
    at_fault = in_force & refused or in_force.intersection(progress.stopped_changes)
    keys = {key for key, revision in last_writes.items() if revision in at_fault}
    writes = {change.revision for change in changes if not keys.isdisjoint(change.keys)}
    return tuple(sorted(writes)) if in_force - writes and len(writes) <= MOST_NAMES else ()
