"""Answers the hosts that have asked, and shares out the slots among the grants of all resources. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import replace

from etcd_agent.fleet.decision import Decision
from etcd_agent.fleet.group import Group
from etcd_agent.fleet.records import PROTOCOL, Assignment, By, Grant, HostState, Verdict, rolled_back
from etcd_agent.fleet.stages import stages_of
from etcd_agent.model.gate import ApplyKind


def answer(out: Decision) -> None:
    """Also tell each member that must return to the last good state."""
    observed, admitted = out.observed, {*out.admitted}
    for member in dict.fromkeys([*out.admitted, *observed.statuses]):
        status, is_undo = observed.statuses[member], member in out.sent_back
        is_away = is_undo or (member not in observed.exposures and out.state.is_off_last_good(member))
        is_asking = status.state == HostState.READY and not observed.is_changing(member)
        if not is_away and not is_asking:
            continue
        grant = Grant(ticket=status.ticket, last_good=is_away * out.state.last_good_revision, is_undo=is_undo)
        is_restore = is_undo if member in observed.old else is_asking and status.request == ApplyKind.RESTORE
        if is_restore and out.progress.is_open and status.state != HostState.STARTING:
            grant = replace(grant, verdict=Verdict.BACK, rollout=out.progress.number)
        elif is_asking:
            grant = _go_or_wait(out, member, grant, is_admitted=member in admitted)
        out.grants[member] = grant


def _go_or_wait(out: Decision, member: str, wait: Grant, *, is_admitted: bool) -> Grant:
    observed, progress, halt = out.observed, out.progress, out.halt
    failure = out.failures.get(observed.members[member].host)
    request = observed.statuses[member].request
    is_change = request == ApplyKind.CHANGE
    in_spite_of_halt = out.group.revisions.get(out.group.paths.halt, 0)
    go = replace(wait, verdict=Verdict.GO, bake_s=out.policy.bake_s)
    if is_change and progress.is_open:
        bake_s = stages_of(out.policy)[progress.stage].bake_s
        go = replace(go, rollout=progress.number, bake_s=go.bake_s if bake_s is None else bake_s)
    if member not in observed.current:
        return replace(wait, reason="newer keys have not arrived yet")
    if failure is not None and not (halt and halt.by != By.AGENT):
        # Only its next attempt can show that the change was not the cause.
        may_retry = failure.retries and not (progress.is_open and progress.is_undone)
        if (
            may_retry
            and (not is_change or member in observed.exposures)
            and (not halt or halt.resource == out.resource)
        ):
            return replace(go, halt=in_spite_of_halt)
        return replace(wait, reason=rolled_back(failure))
    if is_change:
        return go if is_admitted else replace(wait, reason=out.reason)
    if halt is None:
        return go
    # The failures of another resource say nothing against this one's last good state.
    is_unrelated = halt.by == By.AGENT and halt.resource != out.resource and not out.failures
    if is_unrelated and request == ApplyKind.RESTORE:
        return replace(go, halt=in_spite_of_halt)
    return replace(wait, reason=halt.reason)


def granted(assignments: Mapping[str, Assignment]) -> dict[str, dict[str, Grant]]:
    """The grants with a slot, by resource and member."""
    found: defaultdict[str, dict[str, Grant]] = defaultdict(dict)
    for member, assignment in assignments.items():
        for resource, grant in assignment.grants.items():
            if grant.verdict != Verdict.WAIT:
                found[resource][member] = grant
    return found


def assignments_of(
    group: Group, decisions: Mapping[str, Decision], before: Mapping[str, Assignment]
) -> dict[str, Assignment]:
    """One for each member. ``before``: those that are out."""
    slots = _Slots(group, before)
    grants: defaultdict[str, dict[str, Grant]] = defaultdict(dict)
    wanted = [
        (member, name, grant) for name, each in decisions.items() for member, grant in each.grants.items()
    ]
    # Grants that are out keep their slots; then hosts go back, before others go on.
    wanted.sort(key=lambda each: (each[0] not in slots.promised, each[2].verdict != Verdict.BACK))
    for member, resource, grant in wanted:
        refusal = grant.verdict != Verdict.WAIT and slots.reserve(member, decisions[resource].slots)
        grants[member][resource] = (
            Grant(Verdict.WAIT, grant.ticket, refusal, last_good=grant.last_good, is_undo=grant.is_undo)
            if refusal
            else grant
        )
    size = len(group.members).bit_length()
    return {
        each: Assignment(slots.given.get(each, 0), size, grants.get(each, {}), PROTOCOL)
        for each in group.members
    }


class _Slots:
    def __init__(self, group: Group, before: Mapping[str, Assignment]) -> None:
        self._members = members = group.members
        sessions = {member.session: name for name, member in members.items()}
        self._held = {
            sessions[slot.session]: index
            for index, slot in group.slots.items()
            if slot.session and slot.session in sessions
        }
        # A host may take its slot until the withdrawal of its assignment is in the store.
        self.promised = {
            member: assignment.slot
            for member, assignment in before.items()
            if member not in self._held
            and assignment.slot not in group.slots
            and any(grant.verdict != Verdict.WAIT for grant in assignment.grants.values())
        }
        self._taken = {*group.slots, *self.promised.values()}
        self._sizes = Counter(member.zone for member in members.values())
        self._busy = Counter(members[each].zone for each in (*self._held, *self.promised) if each in members)
        self._next = 0
        self.given: dict[str, int] = {}

    def reserve(self, member: str, limit: int) -> str:
        """Give the member a slot, so that at most ``limit`` are taken. Returns why that is not possible."""
        own = self.given.get(member, self._held.get(member, self.promised.get(member)))
        if len(self._taken) - (own is not None) >= limit:
            return f"slot: {limit} of {limit} taken"
        if own is None:
            zone = self._members[member].zone
            if zone and self._busy[zone] >= max(1, self._sizes[zone] - 1):
                return f"slot: all other hosts of {zone} are changing"
            # Fewer than ``limit`` are taken, so this one is among those that agents of 0.1.0 compete for.
            while self._next in self._taken:
                self._next += 1
            own = self._next
            self._taken.add(own)
            self._busy[zone] += 1
        self.given[member] = own
        return ""
