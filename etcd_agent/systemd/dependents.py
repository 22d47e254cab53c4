"""Finds the units that systemd restarts, reloads or stops together with a unit. Pure, given ``read``.

They are the parts of a target, and the units that are bound to a unit or require it, and theirs in turn.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from etcd_agent.model.service import Activity
from etcd_agent.systemd.unit_state import DEPENDS_ON, FOLLOWS_RELOAD, FOLLOWS_RESTART, UNIT_TYPE, UnitState

Read = Callable[[str], UnitState]


def added_to(unit: UnitState, read: Read, *, is_restarted: bool) -> UnitState:
    """Return ``unit`` with the tree of the units that follow its restart, or else its reload or its crash.

    Jobs are left out. So is a unit that has stayed down through the last restart, because nothing suggests
    that it is meant to run.
    """
    relations = FOLLOWS_RESTART if is_restarted else FOLLOWS_RELOAD
    seen = {unit.name, unit.text("Id")}

    def with_dependents(parent: UnitState) -> UnitState:
        names = sorted(set(parent.names(*relations)) - seen)
        seen.update(names)
        states = [with_dependents(state) for state in map(read, names) if not state.is_job]
        return replace(parent, dependents=tuple(state for state in states if _is_meant_to_run(state, parent)))

    return with_dependents(unit)


def _is_meant_to_run(state: UnitState, parent: UnitState) -> bool:
    """Whether a unit runs or is on its way, or else has failed in a way that matters to ``parent``.

    That is so if the parent needs it, or if it has failed since the parent was last stopped or restarted.
    """
    if state.activity is Activity.FAILED:
        if parent.needs(state) or state.failed_parts:
            return True
        return state.number("StateChangeTimestampMonotonic") >= parent.number("ActiveExitTimestampMonotonic")
    return state.activity in (Activity.RUNNING, Activity.STARTING) or state.is_in_transition


def among(names: Iterable[str], unit: UnitState, read: Read) -> list[UnitState]:
    """Return those of ``names`` that depend on ``unit``, directly or through each other. Not all are units.

    ``added_to`` cannot find them all: systemd unloads a unit that has stopped, and forgets its relations.
    """
    known = {unit.name, unit.text("Id")}
    candidates = [read(name) for name in names if UNIT_TYPE.search(name) and name not in known]
    found: list[UnitState] = []
    while joining := [state for state in candidates if known.intersection(state.names(*DEPENDS_ON))]:
        found += joining
        known.update(state.name for state in joining)
        candidates = [state for state in candidates if state.name not in known]
    return found
