"""An undo makes an earlier state the last good one again, and keeps all hosts there. Pure.

It is over when the keys and templates give those files again, or give others than the undone ones.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_agent.fleet.acceptance import record
from etcd_agent.fleet.decision import Decision
from etcd_agent.fleet.definitions import is_rolling_out, may_differ, text_of
from etcd_agent.fleet.records import MOST_NAMES, HostState, Phase, Progress, Result, Version


def versions_after_undo(known: Sequence[Version], to: int) -> Sequence[Version]:
    """Without those of the rollouts after ``to``. The oldest one stays in any case."""
    return known[next((index for index, each in enumerate(known) if each.rollout <= to), len(known) - 1) :]


def begin(out: Decision) -> bool:
    """Carry out a new request. Returns whether there is one."""
    request, progress = out.state.undo, out.progress
    revision = out.group.revisions.get(out.group.paths.key("undo", out.resource), 0)
    if request is None or revision == progress.undo_revision:
        return False
    is_latest = progress.result in ("", Result.COMPLETED)
    if request.to is None and not (is_latest and request.rollout == progress.number):
        return False
    targets, templates = {}, {*progress.templates} if is_latest else set()
    for top, known in out.state.last_good.items():
        kept = versions_after_undo(known, progress.number - 1 if request.to is None else request.to)
        if len(kept) < len(known):
            record(out, known, kept)
            if known[len(known) - len(kept) - 1].rollout != progress.number:
                out.update(has_all_keys=False)
            if top.startswith("@"):
                templates.add(text_of(known[0].name))
            else:
                targets[known[0].subtree] = known[0]
    if progress.is_open:
        targets.update(progress.targets)
    elif not out.writes:
        return False
    elif not is_latest:
        out.progress = Progress(
            out.resource, progress.number + 1, started=out.context.now, copies=progress.copies
        )
    out.update(result="", ended=0.0, stage=0, is_undone=True, undo_revision=revision, inherited=0)
    if request.keys:
        out.update(keys=request.keys, has_all_keys=True)
    out.update(targets=targets, templates=tuple(sorted(templates)))
    out.report(Phase.IN_PROGRESS, f"being undone by {request.by}")
    return True


def hold(out: Decision) -> bool:
    """Whether the rollout is undone. If so, it sends the hosts back, and says how far they are."""
    observed, progress = out.observed, out.progress
    if not progress.is_undone or out.state.undo is None:
        return False
    have_looked = all(_is_done(out, each) or observed.wants_change(each) for each in observed.statuses)
    if have_looked and not _is_revised(out):  # later writes changed no file
        out.update(targets={key: observed.latest[key] for key in progress.targets})
    reason = f"undone by {out.state.undo.by}"
    out.sent_back, out.reason = _away(out), f"halted: {reason}"
    if failure := next(iter(out.failures.values()), None):
        reason += f", because {failure.host} rolled it back: {failure.error}"
    stuck = sorted(member for member, status in observed.statuses.items() if status.restore_error)
    out.update(done=len(out.sent_back), hosts=max(progress.hosts, len(out.sent_back)), failed=())
    out.update(dead=observed.hosts(observed.exposures.keys() - observed.statuses.keys()))
    if returning := out.sent_back.difference(stuck):
        reason += f"; hosts on their way back: {len(returning)}"
        is_late = out.context.stalled_s > out.policy.deadline_s and out.progress.done == progress.done
        out.report(Phase.BLOCKED if is_late else Phase.IN_PROGRESS, reason, waiting=observed.hosts(returning))
        return True
    end = "all hosts are in the last good state"
    if stuck:
        end = f"{observed.members[stuck[0]].host} cannot go back: {observed.statuses[stuck[0]].restore_error}"
    has_keys = not progress.templates or any(each.keys for each in observed.statuses.values())
    command = f"{out.command('undo')} --keys" if has_keys else "deploy the old or corrected templates"
    out.report(Phase.HALTED, f"{reason}; {end}", command, observed.hosts(stuck))
    return True


def end(out: Decision) -> bool:
    """End an undo that is resumed or over. Returns whether it has."""
    observed, statuses = out.observed, out.observed.statuses
    if not (out.progress.is_open and out.progress.is_undone):
        return False
    away = _away(out)
    if out.state.undo is None:
        out.clear_exposures(observed.exposures.keys() - away)
        out.update(is_undone=False, stage=0)
        return True
    is_back = statuses and all(statuses[each].restore_error for each in away)
    if not is_back or not (all(_is_put_back(out, each) for each in statuses) or _is_revised(out)):
        return False
    out.clear_exposures(observed.exposures)
    out.update(done=len(away), dead=observed.hosts(observed.exposures.keys() - statuses.keys()))
    out.end(Result.UNDONE, f"undone by {out.state.undo.by}")
    return True


def _is_put_back(out: Decision, member: str) -> bool:
    """Whether nothing of what was undone is left in the host's present version."""
    observed, status = out.observed, out.observed.statuses[member]
    if observed.wants_change(member) and member not in observed.new_templates and out.progress.has_all_keys:
        return len(status.keys) < MOST_NAMES and {*status.keys}.isdisjoint(out.progress.keys)
    return _is_done(out, member) or (member in observed.current and not status.is_change)


def _is_done(out: Decision, member: str) -> bool:
    return member in out.observed.current and out.observed.statuses[member].state == HostState.DONE


def _away(out: Decision) -> set[str]:
    """The living members that have a last good state, and are not in it yet."""
    observed, state = out.observed, out.state
    changed = {
        name for name, each in observed.exposures.items() if each.is_baking or each.has_baked
    } - observed.old
    return {
        member
        for member, status in observed.statuses.items()
        if (state.is_off_last_good(member) or member in changed or member in state.attempts)
        and not state.last_good.keys().isdisjoint(status.applied)
        and status.returned != out.progress.number
    }


def _has_witness(out: Decision, key: str, version: Version) -> bool:
    """Whether an affected host ran before this write, and so can tell whether it changes a file."""
    statuses = out.observed.statuses.values()
    return any(
        each.keys and key in each.subtrees and 0 < each.first_revision < version.since for each in statuses
    )


def _is_revised(out: Decision) -> bool:
    """Whether the undone subtrees or templates have changed since, with an effect on a file."""
    observed, progress = out.observed, out.progress
    for member in observed.current:
        status, exposure = observed.statuses[member], observed.exposures.get(member)
        # Keys that are put back do not release the templates that were undone with them.
        keys = {*status.keys} & {*progress.keys} if member in observed.new_templates else status.keys
        for key, version in status.subtrees.items():
            undone = progress.targets.get(key, version)
            is_later = keys and undone.name != version.name and version.since > progress.undo_revision
            if is_later and (version.since > status.first_revision or not _has_witness(out, key, version)):
                return True
        if progress.templates and may_differ(
            out.state.good_template(member) or status.template, status.template
        ):
            is_edited = exposure is not None and may_differ(exposure.template, status.template)
            if is_edited or not is_rolling_out(progress, status.template):
                return True
    return False
