"""Tells members to read the log, to test held parts, to check their health, and to write their statuses."""

from __future__ import annotations

from itertools import islice

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.stops import testers
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.protocol.codes import ApplyKind, HostState
from etcd_fleet.protocol.records import Guidance

_BATCH_S = 90.0
"""Quiet members report each minute while a program writes. They are asked when it rests for this time."""


def guide_members(decision: Decision) -> None:
    """Fill ``decision.guidance``."""
    group, tests, watchers = decision.group, testers(decision), _watchers(decision)
    requested = group.revision_of(group.paths.refresh)
    for member, status in decision.observed.statuses.items():
        is_asked = (
            status.is_quiet and group.revision_of(group.paths.status(decision.resource, member)) < requested
        )
        bundle = _bundle_to_read(decision, member, is_asked=is_asked)
        if bundle or is_asked or member in tests or member in watchers or member in decision.asked_for_health:
            decision.guidance[member] = Guidance(
                bundle=bundle,
                refresh=requested if is_asked else 0,
                tests=tests.get(member, ()),
                promotion=decision.asked_for_health.get(member, 0),
                watches_health=member in watchers,
            )


def _bundle_to_read(decision: Decision, member: str, *, is_asked: bool) -> int:
    """Return the number of the log version that the agent ``member`` must be told to read; 0 if there is
    none. An agent that will read the log by itself is not told. ``is_asked`` says that fresh statuses are
    requested.
    """
    observed, log = decision.observed, decision.log
    status, needed = observed.statuses[member], 0
    if status.is_v2 or status.state == HostState.STARTING:
        return 0
    if not status.bundle:
        return log.number
    if member not in observed.up_to_date:
        # A host reads the log when it sees a write. Telling it too would cost a write for each host.
        seen = max((version.revision for version in status.subtrees.values()), default=0)
        # Only puts show that: after a compaction, a deletion is logged at a later revision than its own.
        puts = (at for write in observed.carried_for(member) for at in write.values.values())
        comes_by_itself = max(puts, default=0) > seen
        # A write that is older than the rollout's record has waited for it, and no further one need come.
        recorded = decision.group.revision_of(decision.paths.progress(decision.resource))
        is_due = decision.progress.is_open or any(write.revision < recorded for write in log.carried)
        is_awaited = is_due or is_asked or decision.context.rested_s >= _BATCH_S
        if status.bundle < log.withdrawn or (is_awaited if status.is_quiet else not comes_by_itself):
            needed = observed.due(member)
    if len(status.templates) > 1 or status.request == ApplyKind.CHANGE:
        needed = max(needed, log.stable)  # What it takes for a change may be stable by now.
    if not status.refusal.waits_for:  # Such a host shows its own error, and a pass would repeat its probe.
        needed = max(needed, log.held)
    return needed if needed > status.bundle else 0


def _watchers(decision: Decision) -> set[str]:
    """Return the few agents that should repeat their health checks while the rollout is open.

    They are the first that ran the change and passed the bake time, because a slow fault shows there first.
    """
    progress, exposures = decision.progress, decision.stored.exposures
    if not progress.is_open or progress.is_undone:
        return set()
    baked = (
        member for member, it in exposures.items() if it.has_baked and member in decision.observed.statuses
    )
    return set(islice(baked, MOST_NAMES))
