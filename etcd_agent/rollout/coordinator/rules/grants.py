"""Turns what the other rules have decided into a grant for each member that needs one."""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.codes import ApplyKind, GrantVerdict, HostState, WaitNotice, WaitReason
from etcd_fleet.protocol.policy import stages_of
from etcd_fleet.protocol.records import Grant, HostFailure, RolloutRequest, describe_rollback


def answer_members(decision: Decision) -> None:
    """Fill ``decision.grants``. The admitted members come first, so they get the slots in their order."""
    admitted = set(decision.admitted)
    for member in dict.fromkeys([*decision.admitted, *decision.observed.statuses]):
        if grant := _grant_for(decision, member, is_admitted=member in admitted):
            decision.grants[member] = grant


def answer_during_upgrade(decision: Decision) -> None:
    """Answer the hosts' requests to change files while rollouts are paused for agents of an earlier release.

    Requests for urgent keys are granted, and all others are told to wait. The answers go into
    ``decision.grants``.
    """
    notice = WaitNotice(WaitReason.BLOCKED, f"blocked: {decision.group.old_agents_text}")
    for member, status in decision.observed.statuses.items():
        if status.state != HostState.READY or decision.observed.is_changing(member):
            continue
        grant = Grant(ticket=status.ticket)
        if status.request == ApplyKind.URGENT:
            decision.grants[member] = _go(decision, grant, status.request, in_spite_of_halt=True)
        else:
            decision.grants[member] = grant.deferred(notice)


def _grant_for(decision: Decision, member: str, *, is_admitted: bool) -> Grant | None:
    """Return the grant of a member that asks, must go back or must try again; otherwise None."""
    observed, status = decision.observed, decision.observed.statuses[member]
    is_sent_back = member in decision.sent_back
    is_asking = status.state == HostState.READY and not observed.is_changing(member)
    is_retry = observed.must_retry(member)
    if not is_sent_back and not is_asking and not is_retry:
        return None
    grant = Grant(
        ticket=status.ticket,
        is_undo=is_sent_back,
        is_retry=is_retry,
        undo=_persons_undo(decision) if is_sent_back else None,
    )
    if _may_go_back_at_once(decision, member, is_asking=is_asking):
        return replace(grant, verdict=GrantVerdict.BACK, rollout=decision.progress.number)
    if is_asking:
        return _go_or_wait(decision, member, grant, is_admitted=is_admitted)
    return grant  # It wakes the host, which then asks.


def _persons_undo(decision: Decision) -> RolloutRequest | None:
    """Return the request of a person's undo that is in force, as far as hosts need it."""
    request = decision.stored.undo
    is_in_force = request is not None and request.is_by_person and decision.progress.is_undo_in_force
    return request if is_in_force else None


def _may_go_back_at_once(decision: Decision, member: str, *, is_asking: bool) -> bool:
    """Whether the member is ready to return to the last good state during a rollout, or after its undo."""
    status = decision.observed.statuses[member]
    if not (decision.progress.is_open or decision.progress.is_undone) or status.state == HostState.STARTING:
        return False
    return is_asking and status.request == ApplyKind.RESTORE


def _go_or_wait(decision: Decision, member: str, grant: Grant, *, is_admitted: bool) -> Grant:
    """Return a WAIT with its reason, or a GO, which ``slots.py`` still defers if no slot is free."""
    observed = decision.observed
    request = observed.statuses[member].request
    failure = decision.failures.get(observed.host_of(member))
    if request == ApplyKind.URGENT:  # It only takes its turn with a restart.
        return _go(decision, grant, request, in_spite_of_halt=True)
    if member not in observed.up_to_date:
        return grant.deferred(WaitNotice(WaitReason.KEYS, "it has not read its newest bundle yet"))
    if failure is not None and not decision.is_halted_by_operator:
        # A host must repair its files before it can go back, or show what a correction means for them.
        has_other_bundle = decision.progress.is_undo_in_force or decision.log.candidate > failure.bundle
        if (has_other_bundle and request != ApplyKind.CHANGE) or _may_retry(decision, member, failure):
            return _go(decision, grant, request, in_spite_of_halt=True)
        return grant.deferred(WaitNotice(WaitReason.HALTED, describe_rollback(failure)))
    if request == ApplyKind.CHANGE:
        return _answer_to_change(decision, member, grant, is_admitted=is_admitted)
    # A repair, or catching up with the last good state: that needs no stage, but waits during a halt.
    if decision.halt is None:
        return _go(decision, grant, request)
    if request == ApplyKind.RESTORE and _is_halt_unrelated(decision):
        return _go(decision, grant, request, in_spite_of_halt=True)
    return grant.deferred(WaitNotice(WaitReason.HALTED, decision.halt.reason))


def _answer_to_change(decision: Decision, member: str, grant: Grant, *, is_admitted: bool) -> Grant:
    """Return a GO for an admitted member, and for one that a repair hurries; otherwise a WAIT."""
    if member not in decision.hurried and not is_admitted:
        return grant.deferred(_notice(decision, member))
    if member not in decision.hurried:
        return _go(decision, grant, ApplyKind.CHANGE)
    go = _go(decision, grant, ApplyKind.CHANGE, in_spite_of_halt=True)
    return replace(go, bake_s=0.0, reload_bake_s=None) if member in decision.without_bake else go


def _notice(decision: Decision, member: str) -> WaitNotice | None:
    """Return why a member is not admitted. If only its unused grant is in the way, its stage has come."""
    notice, unused = decision.wait_notice, decision.context.granted.get(member)
    if notice and notice.reason is WaitReason.STAGE and unused and unused.rollout == decision.progress.number:
        return WaitNotice(WaitReason.SLOT, "slot: it is being assigned again")
    return notice


def _may_retry(decision: Decision, member: str, failure: HostFailure) -> bool:
    """Whether a member that has rolled back may try again. Only that can clear the change of the blame."""
    status = decision.observed.statuses[member]
    if not (failure.retries or status.is_forced) or decision.progress.is_undo_in_force:
        return False
    asks_for_change = status.request == ApplyKind.CHANGE
    if asks_for_change and member not in decision.observed.exposures:
        return False  # It would be exposed without a place in the stage.
    return decision.halt is None or decision.is_halted_by_own_failures


def _is_halt_unrelated(decision: Decision) -> bool:
    """Whether only another resource has failed, which says nothing against this one's last good state."""
    return not (decision.is_halted_by_operator or decision.is_halted_by_own_failures or decision.failures)


def _go(decision: Decision, grant: Grant, request: str, *, in_spite_of_halt: bool = False) -> Grant:
    """Return the grant as a GO. For a change it names the rollout, and has the stage's bake time."""
    rollout, bake_s, reload_bake_s = 0, decision.policy.bake_s, decision.policy.reload_bake_s
    if request == ApplyKind.CHANGE and decision.progress.is_open:
        rollout = decision.progress.number
        wave = stages_of(decision.policy)[decision.progress.stage]
        if wave.bake_s is not None:
            bake_s, reload_bake_s = wave.bake_s, None
    halt = decision.group.revision_of(decision.paths.halt) if in_spite_of_halt else 0
    return replace(
        grant,
        verdict=GrantVerdict.GO,
        rollout=rollout,
        bake_s=bake_s,
        reload_bake_s=reload_bake_s,
        halt=halt,
        on_failure=decision.policy.on_failure,
    )
