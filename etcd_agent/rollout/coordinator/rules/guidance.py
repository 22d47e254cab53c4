"""Keeps programs that write all the time from starving a rollout, and asks quiet members for their statuses.

A newer write replaces a rollout, because it may be a correction. When hosts have had to begin again, the
rollout is *pinned*: members leave newer writes for the next rollout. That is only advice. A member that has
read further moves the pin for all, so the stages need not know of it.
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from dataclasses import replace

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.held_parts import testers
from etcd_fleet.protocol.codes import HostState, RolloutPhase
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import MOST_NAMES, Guidance, HeldPart

_MOST_REPLACEMENTS = 3
"""After so many replacements without an exposed host, writes come faster than a canary can get its grant."""


def note_predecessor(decision: Decision, previous: Progress, asking: Sequence[str]) -> None:
    """Record in a new rollout whether its changes have been delayed already."""
    observed = decision.observed
    if previous.overtaken:
        decision.progress = replace(decision.progress, is_pinned=previous.is_pinned)
    elif previous.is_running:
        decision.progress = replace(
            decision.progress,
            replacements=previous.replacements + 1,
            is_repeated=previous.is_repeated
            or any(each.rollout == previous.number for each in observed.exposures.values()),
            is_pinned=previous.is_pinned,
        )
    elif previous.is_pinned:
        has_waited = any(observed.statuses[member].has_deferred for member in asking)
        decision.progress = replace(decision.progress, is_pinned=has_waited)


def guide_members(decision: Decision) -> None:
    """Pin the rollout if that is due, and fill ``decision.guidance``."""
    observed, for_all = decision.observed, Guidance()
    if _pin_if_due(decision):
        phase = RolloutPhase.HALTED if decision.progress.is_undone else decision.progress.state
        for_all = Guidance(
            up_to=_pinned_revision(decision), phase=phase, steady=_steady_keys(decision.progress)
        )
    for_all = replace(for_all, blamed=tuple(map(_abridged, decision.progress.blamed[:MOST_NAMES])))
    tests = testers(decision)
    refreshes, watchers = _refreshes(decision), _watchers(decision)
    for member in decision.group.members:  # Also a starting member, whose status may be on its way.
        refresh, status = refreshes.get(member, 0), observed.statuses.get(member)
        held = 0 if status is None or observed.has_read_held_parts(status) else decision.stored.held_revision
        promotion = decision.asked_for_health.get(member, 0)
        if any(
            (refresh, held, promotion, member in tests, member in watchers, for_all.up_to, for_all.blamed)
        ):
            decision.guidance[member] = replace(
                for_all,
                refresh=refresh,
                held=held,
                tests=tests.get(member, ()),
                promotion=promotion,
                watches_health=member in watchers,
            )


def _watchers(decision: Decision) -> list[str]:
    """Return the few hosts that should keep running health checks while a rollout is open.

    They are the ones that finished the bake time first, because a slow fault shows there first.
    """
    progress, exposures = decision.progress, decision.stored.exposures
    if not progress.is_open or progress.is_undone:
        return []

    def baked_at(member: str) -> int:
        return decision.group.revision_of(decision.paths.exposure(decision.resource, member))

    baked = (
        member for member in decision.observed.statuses.keys() & exposures if exposures[member].has_baked
    )
    return heapq.nsmallest(MOST_NAMES, baked, key=baked_at)


def _refreshes(decision: Decision) -> dict[str, int]:
    """Return the quiet members whose statuses are needed, each with the request's revision."""
    observed, group = decision.observed, decision.group
    newest = max((version.revision for version in observed.latest.values()), default=0)
    requested = group.revision_of(group.paths.refresh)
    states = {status.state for status in observed.statuses.values()}
    needs_names = decision.progress.is_open or bool(observed.new_templates) or HostState.READY in states
    refreshes = {}
    for member in (member for member, status in observed.statuses.items() if status.is_quiet):
        if group.revision_of(group.paths.status(decision.resource, member)) < requested:
            refreshes[member] = requested
        elif (
            needs_names
            and observed.statuses[member].state == HostState.DONE
            and member not in observed.up_to_date
        ):
            refreshes[member] = newest
    return refreshes


def _abridged(part: HeldPart) -> HeldPart:
    """Return what a host's report needs of a part. Each member gets a copy."""
    changes = tuple(replace(change, keys=change.keys[:MOST_NAMES]) for change in part.changes[-MOST_NAMES:])
    deleted = tuple(key for change in changes for key in change.keys if key in part.deleted)
    return HeldPart(part.name, part.state, part.cause, changes, deleted, part.revision)


def _pin_if_due(decision: Decision) -> bool:
    """Pin a repeated rollout, and return whether the members are to leave newer writes alone now.

    While a host still bakes a replaced version, waiting costs nothing, and a burst of writes can end.
    """
    progress, observed = decision.progress, decision.observed
    if not progress.is_open or progress.is_pinned:
        return progress.is_open
    if not progress.is_running or progress.is_undone:
        decision.progress = replace(progress, is_pinned=bool(_steady_keys(progress)))
        return decision.progress.is_pinned
    if any(map(observed.is_changing, observed.exposed_living)):
        return False
    decision.progress = replace(progress, is_pinned=progress.is_repeated)
    return progress.is_repeated or progress.replacements >= _MOST_REPLACEMENTS


def _steady_keys(progress: Progress) -> tuple[str, ...]:
    """Return the keys whose next write, by a program, would send out a value that cannot be held.

    A person's corrections do not count: they replace stopped rollouts, not running rollouts.
    """
    has_stopped = progress.is_undone or (progress.has_failed and not progress.is_running)
    if not (has_stopped and progress.replacements) or progress.blamed:
        return ()
    rewritten = progress.rewritten_keys
    return tuple(sorted(rewritten)[:MOST_NAMES]) if set(progress.keys) - rewritten else ()


def _pinned_revision(decision: Decision) -> int:
    """Return the earliest revision at which all the newest staged keys were read."""
    observed = decision.observed
    first_read = {subtree_id: version.revision for subtree_id, version in observed.targets.items()}
    for status in observed.statuses.values():
        for subtree_id, version in status.subtrees.items():
            if subtree_id in first_read and version.name == observed.latest[subtree_id].name:
                first_read[subtree_id] = min(version.revision, first_read[subtree_id])
    return max(first_read.values(), default=0)
