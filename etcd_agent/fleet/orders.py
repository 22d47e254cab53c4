"""Turns the rulings on all resources into orders: it shares out the slots. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping

from etcd_agent.fleet.group import Group
from etcd_agent.fleet.records import Order, Turn, Verdict
from etcd_agent.fleet.rules import Ruling


def granted(orders: Mapping[str, Order]) -> dict[str, dict[str, Turn]]:
    """The turns with a slot, by resource and member."""
    found: defaultdict[str, dict[str, Turn]] = defaultdict(dict)
    for member, order in orders.items():
        for resource, turn in order.turns.items():
            if turn.verdict != Verdict.WAIT:
                found[resource][member] = turn
    return found


def orders_of(group: Group, rulings: Mapping[str, Ruling], before: Mapping[str, Order]) -> dict[str, Order]:
    """An order for each member. ``before``: those that are out."""
    slots = _Slots(group, before)
    turns: defaultdict[str, dict[str, Turn]] = defaultdict(dict)
    wishes = [(member, name, turn) for name, each in rulings.items() for member, turn in each.wishes.items()]
    # Turns that are out keep their slots; then hosts go back, before others go on.
    wishes.sort(key=lambda wish: (wish[0] not in slots.promised, wish[2].verdict != Verdict.BACK))
    for member, resource, turn in wishes:
        refusal = slots.reserve(member, rulings[resource].slots)
        turns[member][resource] = Turn(Verdict.WAIT, turn.ticket, refusal) if refusal else turn
    for resource, ruling in rulings.items():
        for member, turn in ruling.waits.items():
            turns[member][resource] = turn
    size = len(group.members).bit_length()
    idle = Order(size=size)
    return {
        member: Order(slots.given.get(member, 0), size, turns[member]) if member in turns else idle
        for member in group.members
    }


class _Slots:
    def __init__(self, group: Group, before: Mapping[str, Order]) -> None:
        self._members = members = group.members
        sessions = {member.session: name for name, member in members.items()}
        self._held = {
            sessions[slot.session]: index
            for index, slot in group.slots.items()
            if slot.session and slot.session in sessions
        }
        # A host may take its slot until the withdrawal of its order is in the store.
        self.promised = {
            member: order.slot
            for member, order in before.items()
            if member not in self._held
            and order.slot not in group.slots
            and any(turn.verdict != Verdict.WAIT for turn in order.turns.values())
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
