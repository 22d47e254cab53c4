"""Lets a change go first on the hosts where what it changes is failing. The stages protect hosts that work.

One failing host tries the change without waiting for a slot. If it cannot use the new value, the next failing
host tries. Once the change has repaired a host, all hosts with the same failure take it at once.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.tally import Tally
from etcd_fleet.protocol.codes import Reason, RolloutPhase
from etcd_fleet.protocol.parts import keys_by_part
from etcd_fleet.protocol.policy import stages_of

_MOST_TRIES = 10
"""A value that so many hosts cannot use is wrong."""


def admit(decision: Decision, tally: Tally) -> None:
    """Admit the failing members beyond the stage, or all members after ``promote --now``."""
    progress = decision.progress
    needs_promotion = any(wave.pause for wave in stages_of(decision.policy)[progress.stage : -1])
    if not progress.is_open or needs_promotion or decision.is_halted_by_operator:
        return
    failing = [member for member in tally.ready if decision.observed.statuses[member].health.failing]
    if progress.rushed_by and decision.halt is None:
        decision.without_bake = set(tally.ready)
    elif failing and (repaired := repaired_names(decision, tally)):
        decision.without_bake = {member for member in failing if _is_cured(decision, member, repaired)}
    decision.hurried = decision.without_bake or set(_next_to_try(decision, tally, failing))
    decision.admitted = list(dict.fromkeys([*sorted(decision.hurried), *decision.admitted]))
    _show_hurried(decision, tally)


def _show_hurried(decision: Decision, tally: Tally) -> None:
    """Show a stopped rollout as in progress while failing members try it."""
    progress = decision.progress
    trying = [member for member in tally.changing if decision.observed.statuses[member].health.failing]
    if (
        progress.state != RolloutPhase.IN_PROGRESS
        and progress.reason_code != Reason.DEADLINE
        and (decision.hurried or trying)
    ):
        hosts = decision.observed.some_hosts([*decision.hurried, *trying])
        decision.set_phase(
            RolloutPhase.IN_PROGRESS, Reason.STAGE_RUNNING, "hosts that fail go first", waiting=hosts
        )


def repaired_names(decision: Decision, tally: Tally) -> set[str]:
    """Return the checks and targets that the newest version has made work on some host."""
    observed = decision.observed
    witnesses = observed.up_to_date.intersection([*tally.changing, *tally.tested])
    return {name for member in witnesses for name in observed.statuses[member].health.repaired}


def _is_cured(decision: Decision, member: str, repaired: set[str]) -> bool:
    """Whether the change repairs the member, and brings no untested change to a part that works there."""
    status, progress = decision.observed.statuses[member], decision.progress
    cured = repaired.intersection(status.health.failing or ())
    keys = (key for write in decision.observed.carried_for(member) for key in write.keys)
    changed = keys_by_part(keys, status.patterns).keys()
    is_mixed = cured <= changed and bool(changed - set(status.health.failing or ()) or progress.templates)
    return bool(cured) and (not is_mixed or (progress.stage == progress.last_stage and progress.done > 0))


def _may_try_again(decision: Decision, tally: Tally) -> bool:
    """Whether no member has the change, and only a few have refused it, for what may be their own network."""
    if tally.changing or tally.failed or tally.lost or len(tally.refusing) >= _MOST_TRIES:
        return False
    refusals = (decision.observed.statuses[member].refusal for member in tally.refusing)
    return all(each.waits_for and not each.is_login_rejected for each in refusals)


def _next_to_try(decision: Decision, tally: Tally, failing: Sequence[str]) -> list[str]:
    """Return the one failing member that may try the change now, if there is such a member."""
    if not failing or not _may_try_again(decision, tally):
        return []
    granted = [member for member in tally.ready if member in decision.context.granted]
    if not decision.admitted and not tally.refusing and (decision.halt is None or tally.tested):
        return []  # The stage waits for another host, or the change has repaired nothing.
    candidates = granted or decision.admitted or sorted(failing)
    return [member for member in candidates if member in failing][:1]
