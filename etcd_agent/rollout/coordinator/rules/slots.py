"""Shares out the group's slots among the grants of all resources. A member needs one slot for all of its."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.codes import GrantVerdict, WaitNotice, WaitReason
from etcd_fleet.protocol.records import PROTOCOL, Assignment, Grant, Guidance
from etcd_fleet.state.group import Group


class _WantedGrant(NamedTuple):
    """A grant that the rules have decided on, before it has a slot."""

    member: str
    resource: str
    grant: Grant


def grants_with_slots(assignments: Mapping[str, Assignment]) -> dict[str, dict[str, Grant]]:
    """Return the grants that let a host take a slot, by resource and member."""
    granted: defaultdict[str, dict[str, Grant]] = defaultdict(dict)
    for member, assignment in assignments.items():
        for resource, grant in assignment.grants.items():
            if grant.has_slot:
                granted[resource][member] = grant
    return granted


def assignments_of(
    group: Group, decisions: Mapping[str, Decision], published: Mapping[str, Assignment]
) -> dict[str, Assignment]:
    """Return the next assignment of each member. A grant for which no slot is free becomes a WAIT.

    ``decisions`` are by resource. ``published`` are the assignments in the store, by member.
    """
    pool = _SlotPool(group, published)
    queue = [
        _WantedGrant(member, resource, grant)
        for resource, decision in decisions.items()
        for member, grant in decision.grants.items()
    ]
    # Grants that are out keep their slots; then hosts go back, before others go on.
    queue.sort(
        key=lambda wanted: (wanted.member not in pool.promised, wanted.grant.verdict != GrantVerdict.BACK)
    )
    grants: defaultdict[str, dict[str, Grant]] = defaultdict(dict)
    of_changes = _slots_of_changes(group, pool, queue)
    for member, resource, grant in queue:
        notice = _take_slot(pool, member, grant, decisions[resource], of_changes) if grant.has_slot else None
        grants[member][resource] = grant.deferred(notice) if notice else grant
    guidance: defaultdict[str, dict[str, Guidance]] = defaultdict(dict)
    for resource, decision in decisions.items():
        for member, each in decision.guidance.items():
            guidance[member][resource] = each
    size = len(group.members).bit_length()
    return {
        member: Assignment(
            slot=pool.given.get(member, 0),
            size=size,
            grants=grants[member],
            protocol=PROTOCOL,
            guidance=guidance[member],
        )
        for member in group.members
    }


def _slots_of_changes(group: Group, pool: _SlotPool, queue: Iterable[_WantedGrant]) -> Counter[str]:
    """Count the slots of each resource without an undo. The slot of a member that goes back serves both."""
    shared = {pool.held.get(member) for member, _, grant in queue if grant.is_undo and grant.has_slot}
    changing = {name for name, state in group.resources.items() if not state.undo}
    names = (slot.resource for index, slot in group.slots.items() if index not in shared)
    return Counter(name for name in names if name in changing)


def _take_slot(
    pool: _SlotPool, member: str, grant: Grant, decision: Decision, of_changes: Counter[str]
) -> WaitNotice | None:
    """Give a member its slot, or return why it must wait. An undo waits for no other resource's change."""
    if member in decision.hurried:
        pool.give(member)
        return None
    others = of_changes.total() - of_changes[decision.resource] if grant.is_undo else 0
    return pool.reserve(member, decision.max_slots + others)


class _SlotPool:
    """The slots of a group while they are shared out. Its tables have a slot's index for a member."""

    def __init__(self, group: Group, published: Mapping[str, Assignment]) -> None:
        self._members = group.members
        self.held = _held_slots(group)
        self.promised = _promised_slots(group, published, self.held)
        self.given: dict[str, int] = {}
        self._owned = {**self.promised, **self.held}
        self._taken = {*group.slots, *self.promised.values()}
        self._zone_sizes = Counter(member.zone for member in group.members.values())
        self._busy_in_zone = Counter(
            group.members[member].zone for member in self._owned.keys() & group.members
        )
        self._lowest_free = 0

    def reserve(self, member: str, limit: int) -> WaitNotice | None:
        """Give the member a slot, so that at most ``limit`` are taken. Returns None, or why it must wait."""
        taken_by_others = len(self._taken) - (1 if member in self._owned else 0)
        if taken_by_others >= limit:
            return WaitNotice(WaitReason.SLOT, f"slot: {limit} of {limit} taken")
        if member not in self._owned:
            zone = self._members[member].zone
            if zone and self._busy_in_zone[zone] >= max(1, self._zone_sizes[zone] - 1):
                return WaitNotice(WaitReason.SLOT, f"slot: all other hosts of {zone} are changing")
        self.give(member)
        return None

    def give(self, member: str) -> None:
        """Give the member a slot, however many are taken."""
        if member not in self._owned:
            self._owned[member] = self._take_lowest_free()
            self._busy_in_zone[self._members[member].zone] += 1
        self.given[member] = self._owned[member]

    def _take_lowest_free(self) -> int:
        """Take the lowest free index."""
        while self._lowest_free in self._taken:
            self._lowest_free += 1
        self._taken.add(self._lowest_free)
        return self._lowest_free


def _held_slots(group: Group) -> dict[str, int]:
    """Return the slot that each living member has taken since its agent's start."""
    by_session = {record.session: member for member, record in group.members.items() if record.session}
    return {
        by_session[slot.session]: index for index, slot in group.slots.items() if slot.session in by_session
    }


def _promised_slots(
    group: Group, published: Mapping[str, Assignment], held: Mapping[str, int]
) -> dict[str, int]:
    """Return the free slots that members may take at any moment, until their assignments are withdrawn."""
    promised = {}
    for member, assignment in published.items():
        is_unused = member not in held and assignment.slot not in group.slots
        if is_unused and any(grant.has_slot for grant in assignment.grants.values()):
            promised[member] = assignment.slot
    return promised
