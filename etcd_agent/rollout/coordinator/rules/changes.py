"""Decides when a change begins a rollout, when it replaces the open one, and when it joins that.

Only hosts can tell whether a write changes a file. So these rules go by the members that are *asking*: those
for which ``ObservedState.wants_change`` holds.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.observed import ObservedState
from etcd_client._fleet.protocol.codes import RolloutResult
from etcd_client._fleet.protocol.records import MOST_NAMES, Version
from etcd_client._fleet.protocol.subtrees import root_of
from etcd_client._fleet.protocol.template_names import may_render_differently
from etcd_client._fleet.state.group import Group


def follow(decision: Decision) -> None:
    """Begin or replace the rollout if the members need that, and record the change that it carries."""
    observed, previous = decision.observed, decision.progress
    if previous.is_undo_in_force:
        return  # The undo must end before another rollout begins.
    asking = [member for member in observed.statuses if observed.wants_change(member)]
    if not previous.is_open:
        if not _is_rollout_needed(decision, asking):
            return
        _begin(decision, asking)
    elif _is_replaced(decision, asking):
        _begin(decision, asking)
    elif not _is_effect_known(observed, asking):
        return
    keys = chain.from_iterable(observed.statuses[member].keys for member in asking)
    decision.progress = decision.progress.carrying(
        keys, observed.targets, _listed_templates(observed), are_all_keys=not observed.old_members
    )


def _is_rollout_needed(decision: Decision, asking: Sequence[str]) -> bool:
    """Whether a member runs an untested version or asks for one, although no rollout is open."""
    observed = decision.observed
    if observed.exposed_living:
        return True
    if observed.exposures and not decision.progress.number:
        return True  # The resource was renamed during a rollout.
    return not all(_is_catching_up(decision, member) for member in asking)


def _is_catching_up(decision: Decision, member: str) -> bool:
    """Whether the member asks for what has become the last good state, and has not noticed that yet."""
    return not decision.observed.has_untested_inputs(member) and decision.stored.is_off_last_good(member)


def _is_replaced(decision: Decision, asking: Sequence[str]) -> bool:
    """Whether a newer change must begin at the first stage. Any other joins the rollout where it is."""
    observed, progress = decision.observed, decision.progress
    if observed.exposed_living:
        return any(_needs_further_change(decision, member) for member in observed.exposures.keys() & asking)
    if not asking:
        return False
    # No exposed host can say whether the newer version differs, so the names decide.
    if progress.stage > 0 and not set(progress.templates).issuperset(_listed_templates(observed)):
        return True
    return any(
        target.name != progress.targets.get(subtree_id, Version()).name
        for subtree_id, target in observed.targets.items()
    )


def _needs_further_change(decision: Decision, member: str) -> bool:
    """Whether an exposed member has taken the open rollout, and now has other keys or templates."""
    exposure, status = decision.observed.exposures[member], decision.observed.statuses[member]
    if exposure.rollout != decision.progress.number:
        return False
    return exposure.change != status.change or may_render_differently(exposure.template, status.template)


def _is_effect_known(observed: ObservedState, asking: Sequence[str]) -> bool:
    """Whether the members that would show a replacement have read the newest keys."""
    if exposed := observed.exposed_living:
        return exposed <= observed.up_to_date
    return bool(asking)


def _listed_templates(observed: ObservedState) -> tuple[str, ...]:
    """Return the text hashes of the new templates as a rollout lists them."""
    return tuple(sorted(observed.new_template_texts)[:MOST_NAMES])


def _begin(decision: Decision, asking: Sequence[str]) -> None:
    """Begin the next rollout, and end an open one as replaced."""
    previous = decision.progress
    if write := _newest_write(decision, asking):
        revision, subtree_id = write
        author, note = decision.context.find_author(root_of(subtree_id), revision)
    else:  # For example, only templates have changed.
        revision, author, note = decision.group.revision, "", ""
    if previous.is_open:
        decision.end_rollout(RolloutResult.REPLACED)
    decision.progress = previous.successor(
        decision.resource,
        revision=revision,
        author=author,
        note=note,
        known_hosts=previous.known_hosts if previous.number else _expected_hosts(decision.group),
        copies=decision.policy.last_good_prefix,
        now=decision.context.now,
    )


def _newest_write(decision: Decision, asking: Sequence[str]) -> tuple[int, str] | None:
    """Return the revision and the subtree id of the latest untested write that changes a member's file."""
    writes = []
    for member in asking:
        for subtree_id, version in decision.observed.statuses[member].subtrees.items():
            good = decision.stored.good_version(root_of(subtree_id))
            if subtree_id in decision.observed.targets and version.since > good.revision:
                writes.append((version.since, subtree_id))
    return max(writes, default=None)


def _expected_hosts(group: Group) -> int:
    """Return how many hosts a new resource may get: its file may still be on its way to all of the group."""
    return max(len(group.members), *(state.progress.known_hosts for state in group.resources.values()))
