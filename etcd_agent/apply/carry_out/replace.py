"""The steps that bring the files of a plan onto the disk. After a kill, all files are old or all are new."""

from __future__ import annotations

import contextlib
import logging
from dataclasses import replace
from functools import partial

from etcd_agent.apply.carry_out import urgent
from etcd_agent.apply.carry_out.work import Work
from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.modes import Override, Timing
from etcd_agent.apply.new_rules import refusal_warning
from etcd_agent.apply.rules import transitions
from etcd_agent.apply.rules.seen import Seen
from etcd_agent.apply.rules.steps import Replace
from etcd_agent.apply.service import certificate_guard, rehearser
from etcd_agent.apply.service.evidence import Evidence
from etcd_agent.apply.service.prober import Comparison
from etcd_agent.disk.manifest import Content, Manifest, Phase
from etcd_agent.disk.record import ServiceRecord
from etcd_agent.errors import CheckError, FilesError, ProbeError, fit_for_all, printable
from etcd_agent.model.probe import NO_CONTAINER
from etcd_agent.model.protection import NextChange
from etcd_agent.model.results import UNCHANGED, WAITING, WRITTEN, PassOutcome, Snapshot
from etcd_agent.model.service import Owed
from etcd_agent.process import workers
from etcd_fleet.protocol.reports import BY_HAND

logger = logging.getLogger(__name__)

INTERRUPTED = "interrupted while files were swapped"
_FEW_CHECKS = 20


def replace_files(
    work: Work, seen: Seen, step: Replace, snapshot: Snapshot, until_the_result: contextlib.ExitStack
) -> PassOutcome | None:
    """Check and probe the files, get a slot, and swap them in. After an AgentError, none is on disk."""
    plan, revision = step.plan, step.plan.target.revision
    if waiting := _still_waits(work, revision):
        return waiting
    check_and_lock(work, plan, snapshot)
    _guard_certificates(work, plan, seen.override)
    if work.gate is not None and seen.timing is Timing.LATER:
        return PassOutcome(WAITING, revision, detail="min_interval")
    by_programs = (
        []
        if seen.override.is_forced
        else work.changed_by_programs(work.state.manifest().on_disk, plan.target)
    )
    is_repair = (
        plan.target.hash == work.state.manifest().current.hash and work.state.manifest().target is None
    )
    if work.resource.has_whole_files:
        is_exempt = bool(by_programs) or seen.override is not Override.NONE
        is_waived = is_exempt or rehearser.is_first_or_return(work.state, plan)
        rehearser.note_change(work.resource, plan, work.plugins, is_waived=is_waived)
    evidence = comparison = None
    if by_programs:
        waiting = _admit_urgent(work, seen, plan, snapshot, by_programs)
    else:
        comparison = work.prober.compare(plan, snapshot) if work.prober else None
        evidence = None if is_repair else _evidence(work, seen, plan, comparison)
        waiting = _admit(work, seen, comparison, evidence)
    if waiting := waiting or ask_for_slot(work, revision, is_repair=is_repair):
        if evidence is not None:
            evidence.report(is_patient=False)
        work.memory.waiting = work.urgent.version if work.urgent and work.gate else work.memory.waiting
        return waiting
    if step.is_retry:
        # A second attempt must not share the service with another resource's, or it proves nothing.
        until_the_result.enter_context(work.reloads.in_turn(work.resource))
    if work.state.manifest().phase is not Phase.WRITTEN:  # otherwise the service still has its older files
        work.memory.interruptions = work.memory.interrupted_checks = 0
        work.memory.old_files_fail = False
        work.service.record_baseline(
            is_urgent=bool(by_programs),
            is_by_programs=bool(by_programs)
            and work.never_goes_back(work.state.manifest().on_disk, plan.target),
            is_old_value_broken=partial(_is_old_value_broken, work, plan),
            evidence=evidence,
        )
    if work.prober and comparison and any(NO_CONTAINER in warning for warning in seen.warnings):
        seen.warnings = work.prober.admit(comparison, seen.override)  # It may have started during the waits.
    record = transitions.admitted(work.state.record(), plan.target)
    if seen.timing is Timing.LATER:
        swap(work, plan, record, is_delayed=True)
        return PassOutcome(WRITTEN, revision, plan.changed, hash=plan.target.hash)
    swap(work, plan, record)
    seen.warnings += tuple(
        each for each in work.memory.overwritten_edits.values() if each not in plan.warnings
    )
    if seen.override is Override.BAKE and not plan.actions:
        work.state.save_record(transitions.reloaded(work.state.record()))
    seen.plan, seen.has_slot, seen.has_replaced = None, True, True
    return None


def _guard_certificates(work: Work, plan: Plan, override: Override) -> None:
    """Raise ProbeError if a certificate is worse than that in use, unless an operator has forced it."""
    now, standing = work.clock(), work.state.manifest().on_disk
    if not work.policy.has_service:
        return
    if failures := certificate_guard.obstacles(work.resource, plan, standing, override, now):
        error = certificate_guard.wait_for(failures, work.memory.probes, now)
        if not work.is_forced(error.targets):
            raise error


def _still_waits(work: Work, revision: int) -> PassOutcome | None:
    """Spare a waiting change its checks if only urgent keys are new. A failover would wait for them."""
    if work.gate is None or work.urgent is None:
        return None
    checked, version = work.memory.waiting, work.urgent.version
    is_known = (
        checked is not None and checked.has_same_staged_writes(version) and checked.entries != version.entries
    )
    waiting = _await_grant(work, revision) if is_known else None
    work.memory.waiting = version if waiting else None
    if waiting and work.memory.survey is not None:
        work.memory.survey.report_to(partial(work.gate.note_failing, work.resource))
    return waiting


def _await_grant(work: Work, revision: int) -> PassOutcome | None:
    """Ask for the host's turn without taking the slot. Returns the outcome of the pass if it must wait."""
    if work.gate is None:
        return None
    with workers.idle():
        notice = work.gate.await_turn(work.resource)
    return notice and PassOutcome(WAITING, revision, detail=notice.text, wait_reason=notice.reason)


def check_and_lock(work: Work, plan: Plan, snapshot: Snapshot) -> None:
    """Run all checks on the staged files, and lock the destinations. Raises CheckError or LockedError."""
    work.checker.check_plan(work.resource, plan, snapshot, work.state.stage)
    if work.locks is not None:
        work.locks.take(plan.changed)


def _evidence(work: Work, seen: Seen, plan: Plan, comparison: Comparison | None) -> Evidence | None:
    """Make the evidence about a change; None if no group, part or load balancer needs any."""
    if work.gate is None and not work.resource.parts and work.service.traffic is None:
        return None
    return Evidence(
        resource=work.resource,
        plan=plan,
        replaced=work.prober.replaced(comparison) if work.prober and comparison else (),
        state=work.state,
        memory=work.memory,
        inspector=work.inspector,
        prober=work.prober,
        # What the last good state repairs says nothing about the change that is rolled out.
        gate=None if seen.is_restore else work.gate,
        checked_files=() if _needs_all_checks(work, seen) else plan.changed,
    )


def _needs_all_checks(work: Work, seen: Seen) -> bool:
    """Whether all health checks must run before a change, not just those of the changed files and a sample.

    That is so if there are only a few. It is also so if other changes are tested along with this one: if the
    reload is delayed, an earlier one is still due, or the host has an earlier change of an open rollout.
    """
    if len(work.resource.health.upstreams) <= _FEW_CHECKS:
        return True
    if work.gate is not None and work.gate.is_exposed(work.resource):
        return True
    is_at_rest = work.state.record().owed is Owed.NOTHING and not work.state.manifest().changed
    return seen.timing is Timing.LATER or not is_at_rest


def probe_same_files(work: Work, seen: Seen, plan: Plan, snapshot: Snapshot) -> None:
    """Try the targets of a plan that changes no file, and leave their warnings in ``seen``."""
    if work.prober is not None:
        seen.warnings = work.prober.admit(work.prober.compare(plan, snapshot), seen.override)


def _admit(
    work: Work, seen: Seen, comparison: Comparison | None, evidence: Evidence | None
) -> PassOutcome | None:
    """Try what the plan's files point to. Raises ProbeError if the change must wait for that.

    Returns the outcome of the pass if it is not this host's turn yet.
    """
    if work.prober is None or comparison is None:
        return None
    if work.prober.needs_turn(comparison) and (
        waiting := _await_grant(work, comparison.plan.target.revision)
    ):
        return waiting
    try:
        seen.warnings = work.prober.admit(
            comparison, seen.override, evidence.dead_targets if evidence else dict
        )
    except ProbeError:
        if evidence is not None:
            evidence.report(is_patient=True)
        raise
    return None


def _admit_urgent(
    work: Work, seen: Seen, plan: Plan, snapshot: Snapshot, keys: list[str]
) -> PassOutcome | None:
    """As ``_admit``, for a change of nothing but these keys of programs."""
    if work.prober is None:
        return urgent.await_turn(work, plan, keys, moves_readers=False)
    comparison = work.prober.compare(plan, snapshot)
    seen.warnings = work.prober.admit_urgent(comparison, keys, snapshot)
    roles = {comparison.new[name].target.settings.get("role") for name in comparison.changed}
    return urgent.await_turn(work, plan, keys, moves_readers=roles == {"any"})


def _is_old_value_broken(work: Work, plan: Plan) -> bool:
    """Whether a target fails that the plan replaces. The service then cannot become healthy by waiting."""
    current = work.state.manifest().current
    return work.prober is not None and not work.prober.does_work(current, instead_of=plan.target)


def ask_for_slot(work: Work, revision: int, *, is_repair: bool) -> PassOutcome | None:
    """Ask the rollout group. Returns None if this host may change now, otherwise the outcome of the pass.

    ``is_repair``: no key calls for the reload, so it needs a slot even in a pass for urgent keys.
    """
    if work.gate is None:
        return urgent.take_turn(work, revision) if is_repair else None
    with workers.idle():
        notice = work.gate.acquire(work.resource, revision)
    if notice is None:
        return None
    return PassOutcome(WAITING, revision, detail=notice.text, wait_reason=notice.reason)


def swap(work: Work, plan: Plan, record: ServiceRecord, *, is_delayed: bool = False) -> None:
    """Save the old files and replace them. After a FilesError the old files are back.

    ``record`` has the hold that goes on during this apply. ``is_delayed``: the reload waits for its time.
    """
    state = work.state
    work.on_swap()
    work.memory.forget_survey()
    before = state.manifest()
    generation = work.swap.save_generation(before, plan)
    if work.urgent and not work.never_goes_back(before.current, plan.target):
        work.urgent.saved.keep(before.current)
    _report_overwritten_edits(work, plan, before.on_disk, generation)
    changed = plan.changed
    if record.owed is Owed.RELOAD_AFTER_START:
        # This reload must also cover the files that the start may have missed.
        changed += work.inspector.at_rest(plan.target).files
    owed = work.service.owed_after_swap(record)
    swapping, owing = transitions.swap_begun(before, record, plan, generation, changed, owed)
    state.save(swapping, owing)
    if before.phase is Phase.WRITTEN:
        state.generations.remove(before.generation)  # the new one has taken over its files
    try:
        work.swap.run(plan, swapping)
    except FilesError:
        state.save(*transitions.swap_failed(swapping, owing))
        work.swap.restore(swapping)
        if before.phase is Phase.WRITTEN:
            state.save(*transitions.swap_undone(before, record, generation))
        else:  # each try would save the same files again, and push out the earlier generations
            state.save(*transitions.swap_undone(before, record, before.generation))
            state.generations.remove(generation)
        raise
    state.save(*transitions.swap_ended(swapping, owing, owed, is_delayed=is_delayed))


def _report_overwritten_edits(work: Work, plan: Plan, written: Content, generation: int) -> None:
    """Log a warning for each manually edited file that the plan overwrites, with the command to restore it.

    ``written`` describes the files as the agent wrote them. ``generation`` is the number of the backup that
    has the edits. For a resource that copies whole files from keys, the warnings are also kept for its
    status.
    """
    name = work.resource.name
    cure = f"the edit is saved, and `etcd-py-agent rollback {name} --to {generation}` restores it"
    for dest in plan.edited(written):
        line = f"{printable(dest)} was edited outside the agent, and is overwritten; {cure}"
        logger.warning("%s: %s", name, line)
        if work.resource.has_whole_files:
            work.memory.overwritten_edits = {
                **work.memory.overwritten_edits,
                dest: fit_for_all(BY_HAND + line),
            }


def put_back(work: Work, destinations: tuple[str, ...]) -> None:
    """Write deleted files again from the generations, as far as those have them, and owe their reload."""
    state = work.state
    manifest, record = state.manifest(), state.record()
    states = work.swap.as_applied(manifest, dict.fromkeys(destinations))
    if not states:
        return
    if work.locks is not None:
        work.locks.take(tuple(states))
    owed = record.owed if record.owed is Owed.WITHHELD_RELOAD else work.service.owed_after_swap(record)
    if owed is Owed.RELOAD:
        changed = tuple(dict.fromkeys((*manifest.changed, *states)))
        state.save(*transitions.files_missed(manifest, record, changed))
    work.swap.write(manifest, states)
    logger.warning("%s: wrote the missing %s again", work.resource.name, ", ".join(states))


def complete_swap(work: Work, manifest: Manifest) -> None:
    """Complete an interrupted swap from the staged files. If those are not intact, begin its rollback."""
    record = work.state.record()
    if work.swap.resume(manifest):
        logger.info("%s: %s; completing", work.resource.name, INTERRUPTED)
        work.state.save(*transitions.swap_ended(manifest, record, work.service.owed_after_swap(record)))
    else:
        logger.warning("%s: %s; restoring the old ones", work.resource.name, INTERRUPTED)
        work.state.save(*transitions.rollback_begun(manifest, record))


def keep_files(work: Work, seen: Seen, plan: Plan, snapshot: Snapshot) -> PassOutcome:
    """Record that the files on disk are those of the plan. Raises CheckError if new checks refuse them."""
    state, target = work.state, plan.target
    _repeat_new_checks(work, seen, plan, snapshot)
    manifest, record = state.manifest(), state.save_record(replace(state.record(), inherited=plan.inherited))
    if manifest.phase is Phase.WRITTEN:
        if manifest.on_disk.data_revision != target.data_revision:
            state.save(*transitions.files_kept(manifest, record, target))
        return PassOutcome(WRITTEN, target.revision, hash=target.hash)
    # The store's own revision also rises with keys of others, which is not worth a write.
    is_known = replace(manifest.current, revision=target.revision, hash=target.hash) == target
    if not is_known or record.hold is not None:
        kept, released = transitions.files_kept(manifest, record, target)
        if released == record and _has_only_heartbeats(work, manifest.current, target):
            state.save_later(kept)
        else:
            state.save(kept, released)
        state.acls.note(target.files)
    return PassOutcome(UNCHANGED, target.revision, hash=target.hash)


def _repeat_new_checks(work: Work, seen: Seen, plan: Plan, snapshot: Snapshot) -> None:
    """Run the resource's check on the files again if the check itself has changed since they passed it.

    A failure raises CheckError. It is only a warning if another release of the agent wrote the files.
    """
    record = work.state.record()
    checked = record.after_check(work.checker.identity(work.resource))
    if not record.checked_by or checked == record:
        return
    try:
        work.checker.check_plan(work.resource, plan, snapshot, work.state.stage)
    except CheckError as error:
        if plan.inherited is None:
            raise
        seen.warnings += (refusal_warning(str(error)),)
        work.memory.next_change = NextChange.REFUSED
    else:
        work.state.save_record(checked)
    work.tidy()


def _has_only_heartbeats(work: Work, before: Content, after: Content) -> bool:
    """Whether heartbeats are all that tells two contents apart.

    The first pass of a process does not count, because ``once`` has no later pass. Nor does a trigger's
    resource: a lost revision would look like a new trigger.
    """
    if work.urgent is None or work.memory.newest is None or work.resource.trigger:
        return False
    as_before = replace(after, revision=before.revision, data_revision=before.data_revision, keys=before.keys)
    return as_before == before and work.urgent.version.are_heartbeats(before.keys, after.keys)
