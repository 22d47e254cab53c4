"""Decides when a change begins a rollout, and when it replaces the open one.

No change joins a rollout half way. So each meets every stage, and a number stands for the changes under it.

Only hosts can tell whether a write changes a file. So these rules go by the members that are *asking*: those
for which ``ObservedState.wants_change`` holds.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import chain

from etcd_agent.rollout.coordinator.rules.change_list import list_changes
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.guidance import note_predecessor
from etcd_agent.rollout.coordinator.rules.observed import ObservedState
from etcd_fleet.protocol.codes import RolloutPhase, RolloutResult
from etcd_fleet.protocol.records import MOST_NAMES
from etcd_fleet.protocol.subtrees import root_of, within
from etcd_fleet.protocol.template_names import may_render_differently
from etcd_fleet.state.group import Group


def follow(decision: Decision) -> None:
    """Begin or replace the rollout if the members need that, and record the change that it carries."""
    observed, previous = decision.observed, decision.progress
    if previous.is_undo_in_force:
        return  # The undo must end before another rollout begins.
    asking = [member for member in observed.statuses if observed.wants_change(member)]
    if _is_new_rollout_due(decision, asking):
        _begin(decision, asking)
    elif not previous.is_open or previous.overtaken or not _is_effect_known(observed, asking):
        return
    statuses = observed.one_for_each_key_list(asking)
    decision.progress = decision.progress.carrying(
        chain.from_iterable(status.keys for status in statuses),
        observed.targets,
        _listed_templates(observed),
        are_all_keys=all(status.has_all_keys for status in statuses),
    )
    _record_writes(decision, asking)
    list_changes(decision, statuses)


def _is_new_rollout_due(decision: Decision, asking: Sequence[str]) -> bool:
    """Whether a rollout begins. After new holds, the members must first have left those writes out."""
    observed, previous = decision.observed, decision.progress
    if not previous.is_open:
        return _is_rollout_needed(decision, asking)
    if previous.overtaken:
        return bool(asking) or any(map(observed.is_done, observed.exposed_living))
    return _is_replaced(decision, asking)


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
    """Whether there is a newer change, which must begin at the first stage."""
    observed, progress = decision.observed, decision.progress
    if _has_newer_write(decision, asking):
        return True
    if observed.exposed_living:
        return _has_newer_templates(decision) or any(
            _needs_further_change(decision, member) for member in observed.exposures.keys() & asking
        )
    if not asking:
        return False
    # No exposed host can say whether the newer version differs, so the names decide.
    if progress.stage > 0 and not set(progress.templates).issuperset(_listed_templates(observed)):
        return True
    carried = {(root_of(subtree_id), target.name) for subtree_id, target in progress.targets.items()}
    return any(
        (root_of(subtree_id), target.name) not in carried for subtree_id, target in observed.targets.items()
    )


def _has_newer_write(decision: Decision, asking: Sequence[str]) -> bool:
    """Whether a write that the rollout does not know changes the files of a member, exposed or not."""
    observed, writes = decision.observed, decision.progress.writes
    if writes is None:
        return False
    known = set(writes.values())
    exposed_roots = observed.roots(observed.exposed_living)
    for member in asking:
        for root, version in observed.changed_roots(member).items():
            if version.since in known:
                continue
            has_seen_effect = version.since > observed.statuses[member].first_revision
            if root in writes:
                is_newer = writes[root] <= version.after < version.since
            elif root not in decision.stored.last_good:  # A host that joins brings its layers along.
                is_newer = has_seen_effect
            else:  # An agent that started after the write cannot tell its effect; an exposed one would.
                is_newer = has_seen_effect or root not in exposed_roots
            if is_newer:
                return True
    return False


def _record_writes(decision: Decision, asking: Sequence[str]) -> None:
    """Note the last write to each changed root. Only a rollout that has just begun moves those it knows."""
    reported: dict[str, int] = {}
    for member in asking:
        for root, version in decision.observed.changed_roots(member).items():
            reported[root] = max(version.since, reported.get(root, 0))
    known = decision.progress.writes or {}
    writes = {**known, **reported} if decision.has_begun_rollout else {**reported, **known}
    decision.progress = replace(decision.progress, writes=writes)


def _has_newer_templates(decision: Decision) -> bool:
    """Whether templates that the rollout does not list were deployed after its first stage."""
    observed, progress = decision.observed, decision.progress
    if progress.stage == 0 and progress.state != RolloutPhase.PAUSED:
        return False
    unlisted = set(_listed_templates(observed)) - set(progress.templates)
    return not unlisted.isdisjoint(map(observed.new_template_text, observed.new_templates))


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
    revision = _newest_write(decision, asking) or decision.group.revision  # Templates have no write.
    if previous.is_open:
        decision.end_rollout(RolloutResult.REPLACED)
    decision.progress = previous.successor(
        decision.resource,
        revision=revision,
        known_hosts=previous.known_hosts if previous.number else _expected_hosts(decision.group),
        copies=decision.policy.last_good_prefix,
        now=decision.context.now,
    )
    note_predecessor(decision, previous, asking)
    # The asking members name the changed keys of their roots anew. Those of other roots must not get lost.
    other_roots = set(map(root_of, previous.targets)) - decision.observed.roots(asking)
    if previous.is_open and other_roots:
        keys = within(dict.fromkeys(set(previous.keys) - set(previous.overtaken)), other_roots)
        decision.progress = decision.progress.carrying(keys, {}, (), are_all_keys=previous.has_all_keys)


def _newest_write(decision: Decision, asking: Sequence[str]) -> int:
    """Return the revision of the latest untested write that changes a member's file, or 0."""
    writes = []
    for member in asking:
        for subtree_id, version in decision.observed.statuses[member].subtrees.items():
            good = decision.stored.good_version(root_of(subtree_id))
            if subtree_id in decision.observed.targets and version.since > good.revision:
                writes.append(version.since)
    return max(writes, default=0)


def _expected_hosts(group: Group) -> int:
    """Return how many hosts a new resource may get: its file may still be on its way to all of the group."""
    return max(len(group.members), *(state.progress.known_hosts for state in group.resources.values()))
