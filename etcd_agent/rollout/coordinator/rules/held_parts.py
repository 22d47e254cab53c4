"""Keeps the group's record of held writes, by the rule in ``etcd_fleet/protocol/holds.py``.

A stopped rollout stays open while nothing waits behind it. With another write it is *overtaken*: its blamed
writes go into the record ``HeldParts``, and hosts leave them out of the present version. So no other rule
needs to know of holds.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.rollout.coordinator.rules import blame
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol import holds
from etcd_fleet.protocol.codes import Reason, RolloutPhase, State
from etcd_fleet.protocol.holds import NEWEST, Holds, keys_of, without_keys
from etcd_fleet.protocol.parts import HeldParts, keys_by_part
from etcd_fleet.protocol.records import MOST_NAMES, ON_FAILURE, HeldPart, PartPattern, RolloutRequest
from etcd_fleet.protocol.subtrees import within
from etcd_fleet.protocol.template_names import text_hash
from etcd_fleet.state.undo_scope import undo_targets

# --- the holds in the record ---


def update(decision: Decision) -> bool:
    """Apply later writes, passed tests and requests to the holds. Returns whether the record changes."""
    if decision.stored.release is not None:
        decision.delete(decision.paths.release(decision.resource), is_guarded=True)
    recorded, observed, corrected = decision.stored.held.parts, decision.observed, _corrected(decision)
    decision.progress = decision.progress.with_corrections(corrected.values())
    if not recorded:
        return False
    kept = tuple(part for part in recorded if not _is_released(decision, part))
    held = dict.fromkeys(keys_of(kept))
    readers = [member for member in observed.up_to_date if within(held, observed.roots([member]))]
    pending = _dated(decision, observed.changed_keys(readers, by_first_put=True))
    written = {key: at for key, at in pending.items() if key not in held} | corrected
    kept = without_keys(holds.after_writes(kept, written, _patterns(decision)), corrected)
    kept = tuple(part for part in kept if not (part.templates and _are_templates_free(decision, part, kept)))
    return put(decision, blame.with_dead_targets(decision, kept if blame.can_hold(decision) else ()))


def put(decision: Decision, parts: Holds, *, is_read_again: bool = False) -> bool:
    """Plan to write the record if it differs, and return whether it does. Each member then reads it again."""
    is_new = parts != decision.stored.held.parts
    if is_new or (is_read_again and parts):
        decision.put(
            decision.paths.held(decision.resource), HeldParts(parts, _patterns(decision) if parts else ())
        )
    return is_new


def _patterns(decision: Decision) -> tuple[PartPattern, ...]:
    return tuple(dict.fromkeys([*blame.patterns_of(decision), *decision.stored.held.patterns]))


def _dated(decision: Decision, keys: dict[str, int]) -> dict[str, int]:
    """Give each key without a revision that of its last write in the rollout, if that lists the key."""
    listed = {key: change.revision for change in decision.progress.changes for key in change.keys}
    return {key: revision or listed.get(key, NEWEST) for key, revision in keys.items()}


def _corrected(decision: Decision) -> dict[str, int]:
    """Return the held and blamed keys that have other values by now, with the revisions of those writes."""
    observed = decision.observed
    statuses = filter(observed.has_read_held_parts, observed.statuses.values())
    return {key: write.revision for each in statuses for write in each.corrected for key in write.keys}


def _is_released(decision: Decision, part: HeldPart) -> bool:
    """Whether a person has asked for a retry, or what the writes have waited for has come."""
    observed, request = decision.observed, decision.stored.release
    if request is not None and request.rollout in (0, part.rollout):
        return True
    if part.state == State.WAITING_SLOT:
        return decision.group.halt is None
    if part.lacks_verdict and _is_nothing_on_its_way(decision):
        return True
    statuses = filter(observed.has_read_held_parts, observed.statuses.values())
    return not part.is_stopped and any(part.name in status.released for status in statuses)


def _are_templates_free(decision: Decision, part: HeldPart, kept: Holds) -> bool:
    """Whether the hold ``part``, which stops new templates, can end.

    It can if no host has those templates deployed any longer. It also can if they failed together with writes
    to keys, and none of those is among the remaining holds ``kept``.
    """
    observed = decision.observed
    if part.is_among_others and not any(each.rollout == part.rollout for each in kept if each is not part):
        return True
    statuses = observed.statuses.values()
    have_all_read = all(each.patterns and observed.has_read_held_parts(each) for each in statuses)
    return bool(statuses) and have_all_read and not any(each.holds_templates for each in statuses)


def _is_nothing_on_its_way(decision: Decision) -> bool:
    """Whether all hosts have the other writes, except those that have been found wrong."""
    progress, observed = decision.progress, decision.observed
    if not observed.statuses or not observed.have_all_looked:
        return False
    if not progress.is_open:
        return not any(map(observed.wants_change, observed.statuses))
    if not progress.blamed or progress.is_running or is_overtaken(decision, progress.blamed):
        return False
    return not any(part.lacks_verdict for part in progress.blamed)


def testers(decision: Decision) -> dict[str, tuple[str, ...]]:
    """Choose one member for each held part, so that a wrong password is not sent by all hosts."""
    observed = decision.observed
    tests: dict[str, tuple[str, ...]] = {}
    for part in (*decision.stored.held.parts, *decision.progress.blamed):
        ranked = sorted((observed.host_of(member) != part.host, member) for member in observed.statuses)
        readers = (member for _, member in ranked if within(part.revisions, observed.roots([member])))
        if member := next(readers, None):
            tests[member] = (*tests.get(member, ()), part.name)
    return tests


# --- new holds ---


def hold_if_overtaken(decision: Decision) -> bool:
    """Hold the blamed writes of an open rollout if other writes wait. ``undo.py`` does so for an undo."""
    progress, request = decision.progress, decision.stored.undo
    if not progress.is_open or progress.is_undone or (request and request.is_by_person):
        return False
    blamed = blame.of_failed_canary(decision) or progress.blamed or blame.in_way_of_repair(decision)
    if not is_overtaken(decision, blamed):
        return False
    if not _needs_undo(decision):
        hold(decision, blamed)
        decision.set_phase(
            RolloutPhase.IN_PROGRESS, Reason.STAGE_RUNNING, "it goes on without the held writes"
        )
        return True
    if request is None:
        decision.progress = replace(progress, blamed=blamed)
        undo = RolloutRequest(rollout=progress.number, by=ON_FAILURE)
        decision.put(decision.paths.undo(decision.resource), undo, is_guarded=True)
    return request is None


def _needs_undo(decision: Decision) -> bool:
    """Whether further hosts or resources have a part of a failed change, which an undo takes back at once."""
    progress = decision.progress
    if decision.stored.undo is not None and not decision.stored.failures:
        return True  # Another resource has failed with the change.
    if (
        decision.policy.on_failure != "undo"
        or decision.is_halted_by_operator
        or not blame.stopping_failures(decision)
    ):
        return False
    has_spread = progress.stage > 0 and progress.done > 0
    return has_spread or len(undo_targets(decision.group, [progress])) > 1


def uncorrected(decision: Decision, blamed: Holds) -> Holds:
    """Return the blamed writes without the keys that have other values by now."""
    written = {key: change.revision for part in blamed for change in part.changes for key in change.keys}
    return without_keys(blamed, {key for key, at in _corrected(decision).items() if at > written.get(key, 0)})


def is_overtaken(decision: Decision, blamed: Holds) -> bool:
    """Whether members have blamed writes or templates, and a change that need not wait for these."""
    observed, templates = decision.observed, blame.of_templates(decision, blamed)
    if not (blamed or templates) or not blame.can_hold(decision):
        return False
    asking = list(filter(observed.wants_change, observed.statuses))
    wanted = observed.changed_keys(asking)
    at_fault = within(
        {key: at for part in blamed for key, at in part.revisions.items()}, observed.roots(asking)
    )
    others = {key: wanted.get(key) or NEWEST for key, _ in wanted.items() ^ at_fault.items()}
    remaining = [part for part in uncorrected(decision, blamed) if not wanted.keys().isdisjoint(part.keys)]
    is_edited = any(
        _has_other_templates(decision, each, templates)
        for each in (observed.statuses if templates else asking)
    )
    if templates_to_hold(decision, blamed) and (is_edited or not wanted.keys().isdisjoint(others)):
        return True
    return any(
        _goes_on_without(part, others, _patterns(decision)) or (is_edited and part.is_stopped)
        for part in remaining
    )


def _has_other_templates(decision: Decision, member: str, stopped: HeldPart | None) -> bool:
    """Whether a host has new templates to roll out that differ from those which the hold
    ``stopped`` names.
    """
    observed = decision.observed
    text, exposure = observed.new_template_text(member), observed.exposures.get(member)
    if stopped is None or text not in map(text_hash, stopped.templates):
        return bool(text)
    is_tried = exposure is not None and exposure.template in stopped.templates
    return is_tried and not observed.has_templates_of(member, stopped)  # Its resource file has changed again.


def templates_to_hold(decision: Decision, blamed: Holds) -> Holds:
    """Return a hold for the new templates of a stopped rollout, as a tuple of one; empty if none is needed.

    None is needed if no host has those templates deployed. Nor is one needed if the keys that failed together
    with them have been corrected, because the templates then get another attempt.
    """
    observed, progress, part = decision.observed, decision.progress, blame.of_templates(decision, blamed)
    if part is None or not any(observed.has_templates_of(member, part) for member in observed.statuses):
        return ()
    are_keys_blamed = blamed or observed.changed_keys(observed.up_to_date).keys().isdisjoint(progress.keys)
    if not are_keys_blamed or (part.is_among_others and not uncorrected(decision, blamed)):
        return ()
    earlier = (name for each in decision.stored.held.parts for name in each.templates)
    return (replace(part, templates=(*earlier, *part.templates)[-MOST_NAMES:]),)


def _goes_on_without(part: HeldPart, writes: dict[str, int], patterns: tuple[PartPattern, ...]) -> bool:
    """Whether any of the writes goes on. Only the later writes to its part wait with a waiting write."""
    later = keys_by_part((key for key, at in writes.items() if at > part.revision), patterns)
    return len(writes) > (0 if part.is_stopped else len(later.get(part.name, ())))


def hold(decision: Decision, blamed: Holds) -> None:
    """Record the writes as held, and drop the failures and the halt that they have caused."""
    progress, paths = decision.progress, decision.paths
    templates = templates_to_hold(decision, blamed)
    blamed = tuple(_with_suspects(part, progress.suspects) for part in blamed if not part.templates)
    parts = holds.with_blamed(decision.stored.held.parts, (*blamed, *templates))
    put(decision, parts)
    for host in decision.stored.failures:
        decision.delete(paths.failure(decision.resource, host), is_guarded=True)
    if decision.is_halted_by_own_failures:
        decision.delete(paths.halt, is_guarded=True)
    left_out = keys_of(parts).intersection(progress.keys) | keys_of(templates)
    decision.progress = replace(
        progress,
        overtaken=tuple(sorted(left_out.union(progress.overtaken))),
        blamed=(),
        patterns=(),
        suspects=tuple(sorted({revision for part in blamed for revision in part.suspects})),
        cause=progress.cause or next((part.cause for part in (*blamed, *templates)), ""),
        has_failed=progress.has_failed or bool(decision.stored.failures),
    )


def _with_suspects(part: HeldPart, suspects: tuple[int, ...]) -> HeldPart:
    return replace(part, suspects=tuple(each.revision for each in part.changes if each.revision in suspects))
