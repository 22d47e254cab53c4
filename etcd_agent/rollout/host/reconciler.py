"""The pass of a host in a group: it reads what the coordinator has stated, and applies that.

A pass first brings the files to the host's *base* with the present urgent keys, and then tries the candidate.
The base is the stable bundle, except that an exposed host stays with what it runs until it is sent back. New
hosts, lost files, urgent keys and an undo are all that first part.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from etcd_agent.errors import AgentError, ProbeError, StoreError
from etcd_agent.model.gate import ApplyStep, HostFiles, PassResult
from etcd_agent.model.results import HELD, ROLLED_BACK, WAITING, WRITTEN, PassOutcome, Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.outcomes import (
    failure_text,
    has_kind,
    is_healthy,
    is_postponed,
    result_of_pass,
    store_error,
)
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_agent.rollout.host.parts import HostParts
from etcd_agent.rollout.host.steps import StepRunner
from etcd_client import EtcdError
from etcd_fleet.protocol.codes import ApplyKind, HostState, WaitReason
from etcd_fleet.protocol.entries import revisions_of
from etcd_fleet.protocol.subtrees import version_name

logger = logging.getLogger(__name__)

_WAITS_S = (0.01, 0.02, 0.04, 0.08, 0.15)
"""The pauses between readings of a log that lacks the newest keys."""
_READINGS_PER_S = 5000
"""A whole group should read its log no more often than this, because the coordinator needs the store too."""
_NOT_LOGGED = "the coordinator of the group has not read the newest keys yet"
_NOT_CUT = "newer writes wait for their rollout"
_GONE = "the store no longer has the last good keys"


class Surroundings(NamedTuple):
    """What a pass needs from the agent. The pass holds the gate's lock, except while it applies or sleeps."""

    observe: Callable[[], HostFiles]
    """Looks at the files on the disk."""
    apply: Callable[[ApplyStep], PassResult]
    tell_coordinator: Callable[[bool], None]
    """Says that the keys have changed: by writing the status if true, or else only within this agent."""
    sleep: Callable[[float], None]


class _Postponed(Exception):
    """A step waits, or its reload or bake is still to come. The next pass begins again from the top."""

    def __init__(self, result: PassResult) -> None:
        self.result = result


def _pauses_s(members: int) -> list[float]:
    """Return the pauses, in seconds, between a host's reads of the log in a group of ``members`` agents.

    In a large group the short pauses of ``_WAITS_S`` are merged, because all agents read at the same time.
    """
    short = [pause_s for pause_s in _WAITS_S if pause_s < members / _READINGS_PER_S]
    return [sum(short), *_WAITS_S[len(short) :]] if short else list(_WAITS_S)


class Reconciler:
    """The passes of one resource on this host."""

    def __init__(self, records: OwnRecords, versions: KnownVersions, clock: Callable[[], float]) -> None:
        self._records = records
        self._versions = versions
        self.runner = StepRunner(records, versions, clock)
        self.parts = HostParts(records, versions, self.runner, clock)
        self._clock = clock
        self.unmet_requirements: dict[str, bool] = {}
        """The required resources that lack their bundles, each with its ``is_at_base``."""
        self.group_size = 0
        """About how many members the group has."""
        self.is_at_base = False
        """The last pass has done all but the change, which waits or is refused."""
        self.awaits_group = False
        """The resource has files, and is at its base, waits for a slot, or bakes. Its dependants may run."""
        self.is_bake_interrupted = False
        """An undo needs a new pass, so the running one must stop baking."""
        self.must_read = True
        """The next pass reads the log, even if nothing suggests that it has changed."""
        self.is_store_replaced = False
        """The next pass must forget the log and the values that it knows, because revisions can repeat."""
        self._has_no_effect = False
        self._seen: HostVersion | None = None
        self._earlier: list[PassResult] = []
        """The results of the running pass's steps before that of the wanted bundle."""
        self._forced: tuple[HostVersion, bool] | None = None
        """The version of an ``apply --force`` that still waits, and whether that was held by hand then."""
        self._refused: tuple[HostVersion, PassResult] | None = None
        """The version that has failed in its latest step, and the result of that."""
        self._last_try = (0.0, "")
        """When the wanted bundle was last tried, and the hash of the files on disk then."""

    def run_pass(
        self, resource: Resource, snapshot: Snapshot | None, agent: Surroundings, force: bool
    ) -> PassResult:
        """Run one pass. Without keys, or if the store fails, it only ends pending work."""
        self.is_bake_interrupted = self.is_at_base = self.awaits_group = False
        self.runner.observe, self.runner.run, self._earlier = agent.observe, agent.apply, []
        if snapshot is None:
            return self.runner.finish_pending_work(resource)
        try:
            self._versions.begin_pass(resource, snapshot, agent.observe())
            if self.is_store_replaced or (self._seen and snapshot.revision < self._seen.revision):
                self._versions.forget_store()
                self.is_store_replaced, self.must_read, self._seen = False, True, None
            self._read_log(agent)
            self._versions.take_bundles()
            self._records.take_bundle(self._versions)
            before = self._records.status
            try:
                result = self._reconcile(force)
            except _Postponed as postponed:
                result = self._unless_wanted_has_failed(postponed.result)
            result = self.parts.end_pass(self._with_missing_writes(result), before)
        except EtcdError as error:
            result = store_error(error, resource)
        except AgentError as error:
            result = error
        else:
            has_files = bool(self._versions.files.hash)
            self.awaits_group = has_files and (self.is_at_base or has_kind(result, WAITING))
            return result
        self.runner.finish_pending_work(resource)
        return result

    def _reconcile(self, force: bool) -> PassResult:
        """Finish an interrupted attempt, go to the base, and try the wanted bundle. Raises _Postponed."""
        records, versions = self._records, self._versions
        stable, wanted = versions.stable, versions.wanted
        records.take_retry(versions)
        is_sent_back = records.grant is not None and records.grant.is_undo
        if is_sent_back:
            records.drop_attempt()
        # A restart forgets the attempt, but its result must still count against its own writes.
        is_interrupted = records.has_unfinished_bake and versions.files.is_unfinished and not is_sent_back
        if (records.attempt or is_interrupted) and versions.saved.target is not None:
            target = versions.with_present_urgent_keys(versions.saved.target)
            if wanted is None or not target.equals(wanted):
                self._step(records.attempt.kind if records.attempt else ApplyKind.CHANGE, target)
        if wanted is None:
            return self._keep_files()

        is_stable = versions.is_stable(wanted)
        running = versions.running() if stable is None or (records.exposure and not is_stable) else None
        base = running if stable is None or (running and not is_sent_back) else stable
        needs_stage = base is None or not base.equals_except_urgent(wanted)
        is_forced = self._update_force(wanted, is_ordered=force)
        if self._is_held_by_hand(is_overruled=is_forced or is_sent_back):
            return self._keep_manual_hold(wanted, needs_stage)

        if records.may_take_slot and self._awaits_required(records.status.request):
            records.withdraw_request()  # Its grant must keep no slot from other hosts.
        had_grant = records.attempt is not None or (
            records.may_take_slot and records.status.request == ApplyKind.CHANGE
        )
        # Only the ordered pass skips the base. A force that waits must not keep the host from an undo.
        if not (force or had_grant or versions.files.is_held_by_hand):
            self._go_to_base(base, needs_stage)
        if not is_forced and (waiting := self._recent_probe_error(wanted)):
            records.conclude(versions, ApplyKind.CHANGE, waiting)
            self.is_at_base = True
            return waiting

        had_grant = had_grant or records.may_take_slot
        kind = self._kind_for(wanted, needs_stage=needs_stage, force=is_forced)
        result = self._apply_after_required(kind, wanted, force=is_forced)
        if records.is_retry_due and has_kind(result, HELD) and not versions.files.is_held_by_hand:
            # Only files that were rolled back are held. They have passed the guards that this skips.
            result = self._apply_after_required(kind, wanted, force=True)
        if records.has_unfinished_bake and not is_stable and not is_postponed(result) and is_healthy(result):
            # The files were in place already. Only a forced step asks for a slot and bakes them.
            kind = ApplyKind.CHANGE
            result = self.runner.apply(kind, wanted, force=True, only_bakes=True)
        # The urgent keys were to come with this step, so the files that stay may lack them.
        has_failed = has_kind(result, ROLLED_BACK) or (had_grant and failure_text(result, wanted.resource))
        if has_failed and versions.lacks_urgent_keys() and (running := versions.running()):
            self.runner.apply(ApplyKind.URGENT, running)
        if not has_kind(result, WRITTEN) and records.attempt is None:
            records.conclude(versions, kind, result, self.parts.blamed_for(wanted, result, kind))
            self.is_at_base = kind is ApplyKind.CHANGE and records.status.state != HostState.DONE
        self._remember(wanted, result)
        return result_of_pass(self._earlier, result)

    def _step(self, kind: ApplyKind, version: HostVersion) -> None:
        """Apply ``version`` as an intermediate step, and keep the result. Raises _Postponed if the step must
        wait.
        """
        self._earlier.append(self.runner.apply(kind, version))
        if is_postponed(self._earlier[-1]):
            raise _Postponed(self._earlier[-1])

    # --- the log ---

    def _read_log(self, agent: Surroundings) -> None:
        """Read the log if it may have changed. If it lacks a new write, wait a moment for the coordinator."""
        records, versions, seen = self._records, self._versions, self._seen
        self._seen = newest = versions.newest
        is_told = records.guidance.bundle > versions.log.number
        if versions.is_v2:
            return
        if self.must_read or is_told or (records.grant and records.grant.is_undo):
            self._read()
        elif not versions.is_logged or versions.log.candidate or len(records.status.templates) > 1:
            with suppress(EtcdError):  # Urgent keys do not wait for that.
                self._read()
        self._has_no_effect = self._is_log_behind and self._would_change_no_file()
        is_new = seen is None or (seen.staged, seen.resource.ranges) != (
            newest.staged,
            newest.resource.ranges,
        )
        has_urgent_news = seen is not None and versions.lacks_urgent_keys()
        for through_store in (False, True) if seen is not None else (True,):
            if not self._is_log_behind or self._has_no_effect:
                return
            records.name_keys(versions)
            agent.tell_coordinator(through_store)
            for pause_s in _pauses_s(self.group_size) if is_new and not has_urgent_news else ():
                if self._is_log_behind:
                    agent.sleep(pause_s)
                    self._read()

    @property
    def _is_log_behind(self) -> bool:
        """Whether this host has seen writes that the coordinator has not logged yet."""
        versions = self._versions
        return not versions.is_logged and not (
            versions.is_covered and versions.log.revision > versions.newest.revision
        )

    def _would_change_no_file(self) -> bool:
        """Whether a trial rendering shows that the writes which are not logged yet would leave the files
        unchanged. Returns False without rendering unless the host is up to date and has been seeing routine
        writes.
        """
        versions, status = self._versions, self._records.status
        if (
            not status.is_quiet
            or status.state != HostState.DONE
            or (version := versions.with_unlogged_writes()) is None
        ):
            return False
        step = ApplyStep(*versions.inputs_for(version, is_untested=True), ApplyKind.CHANGE, only_renders=True)
        result = self.runner.run(step)
        return isinstance(result, PassOutcome) and result.hash == versions.files.hash

    def _read(self) -> None:
        self._versions.read_log(self._records.member)
        self.must_read = False
        if self._records.attempt is None:
            self._records.exposure = self._versions.copy.exposure

    def _with_missing_writes(self, result: PassResult) -> PassResult:
        """Return ``result``, corrected so that it does not report writes as applied which the host has not
        got yet. It becomes WAITING if the coordinator has not logged them. If they wait for a later rollout,
        its revision is lowered to before them.
        """
        versions = self._versions
        if (
            not isinstance(result, PassOutcome)
            or not is_healthy(result)
            or is_postponed(result)
            or versions.is_v2
        ):
            return result
        if (self._is_log_behind and not self._has_no_effect) or not self._records.status.bundle:
            return replace(result, kind=WAITING, detail=versions.log.error or _NOT_LOGGED)
        later = [write.revision - 1 for write in versions.own(versions.log.free) if not write.bundle]
        if not later:
            return result
        revision = min(result.revision, *later)
        return replace(result, revision=revision, detail=_NOT_CUT, wait_reason=WaitReason.STAGE)

    # --- before the wanted bundle ---

    def _keep_files(self) -> PassResult:
        """Apply only the urgent keys, because the host cannot get the other values that it should run.

        Returns an error if those values are lost, and otherwise a result that says that the host is waiting.
        """
        records, versions = self._records, self._versions
        is_gone = (
            versions.is_covered and versions.is_logged and bool(versions.log.stable or versions.log.candidate)
        )
        self._apply_urgent_keys()
        if is_gone:
            error = StoreError(
                f"rollout: {_GONE}, so the files stay as they are until those keys are corrected or retried"
            )
            records.note(restore_error=_GONE)
            return error
        detail = versions.log.error or _NOT_LOGGED
        return result_of_pass(self._earlier, PassOutcome(WAITING, versions.newest.revision, detail=detail))

    def _go_to_base(self, base: HostVersion | None, needs_stage: bool) -> None:
        """Apply what need not wait for the host's turn in a rollout: the urgent keys, and the values in
        ``base``. ``base`` is what the host may run already, usually the last good state. It is applied here
        only if ``needs_stage`` says that a newer change must wait for that turn.
        """
        records, versions = self._records, self._versions
        kind = versions.kind_of_step_to(base) if base else ApplyKind.RESTORE
        has_slot = records.may_take_slot and records.status.request != ApplyKind.URGENT
        if (kind is ApplyKind.RESTORE and not has_slot) or (versions.is_v2 and kind is ApplyKind.REPAIR):
            self._apply_urgent_keys()  # They must not wait for the slot of the restore either.
        if base is None or not needs_stage:
            return  # There is no base, or it is the wanted bundle, which comes next anyway.
        if kind is not ApplyKind.RESTORE:
            self._step(kind, base)
        elif records.has_crashed_with(base):
            records.note(restore_error=records.crash)  # A restore would have no way back.
        elif base is versions.stable and self.runner.is_restore_due and not self._awaits_required(kind):
            self._step(kind, base)
        if kind is ApplyKind.RESTORE and has_slot:
            self._apply_urgent_keys()  # In case the restore has failed.

    def _apply_urgent_keys(self) -> None:
        """Apply the newer values of urgent keys, if any, on top of the values in use. This abandons an
        unfinished change.
        """
        if self._versions.lacks_urgent_keys() and (running := self._versions.running()):
            self._step(ApplyKind.URGENT, running)

    # --- the wanted bundle ---

    def _kind_for(self, wanted: HostVersion, *, needs_stage: bool, force: bool) -> ApplyKind:
        """Return whether applying ``wanted`` is a change, a restore, a repair or an update of urgent keys.

        That decides what the host must wait for. ``needs_stage`` says that the values need their turn in a
        rollout.
        """
        if self._records.attempt is not None:
            return self._records.attempt.kind  # Finish the step that holds the slot.
        if needs_stage:
            return ApplyKind.CHANGE
        kind = self._versions.kind_of_step_to(wanted)
        return (
            ApplyKind.REPAIR if force and kind is ApplyKind.URGENT else kind
        )  # A forced reload needs a slot.

    def _apply_after_required(self, kind: ApplyKind, wanted: HostVersion, *, force: bool) -> PassResult:
        """Apply the wanted bundle, or wait without a request if required resources must go first."""
        if self._awaits_required(kind):
            self._records.withdraw_request()
            return PassOutcome(
                WAITING, wanted.revision, detail=f"requires {', '.join(self.unmet_requirements)}"
            )
        return self.runner.apply(kind, wanted, force=force)

    def _awaits_required(self, kind: str) -> bool:
        """Whether a step of this kind must wait for required resources.

        A change waits until they have their bundles, and a restore until they are at their bases.
        """
        if self._records.attempt is not None:
            return False
        if kind == ApplyKind.CHANGE:
            return bool(self.unmet_requirements)
        return kind == ApplyKind.RESTORE and not all(self.unmet_requirements.values())

    # --- what outlasts a pass that waits ---

    def _update_force(self, wanted: HostVersion, *, is_ordered: bool) -> bool:
        """Return whether the wanted bundle is forced, by this pass's order or by one that still waits.

        A force skips the guards, so it ends with any other staged value, or a later rollback by hand.
        """
        is_held = self._versions.files.is_held_by_hand
        if is_ordered:
            self._forced = (wanted, is_held)
        elif self._forced is not None:
            version, was_held = self._forced
            if not version.equals_except_urgent(wanted) or (is_held and not was_held):
                logger.warning("%s: apply --force has ended, because of a newer change", wanted.resource.name)
                self._forced = None
        self._records.note(is_forced=self._forced is not None)
        return self._forced is not None

    def _remember(self, wanted: HostVersion, result: PassResult) -> None:
        """Note the result of the wanted bundle. Unless that still waits, it ends a force."""
        if isinstance(result, StoreError):  # That says nothing about the bundle.
            return
        if not has_kind(result, WAITING):
            self._forced = None
        self._refused = (wanted, result) if failure_text(result, wanted.resource) else None
        self._last_try = self._clock(), self._versions.files.hash

    def _recent_probe_error(self, wanted: HostVersion) -> ProbeError | None:
        """Return why the change waits, if only heartbeats have come since, and its next probe is not due."""
        status, (tried_at, files_hash) = self._records.status, self._last_try
        if self._refused is None or not status.refusal.waits_for or status.request != ApplyKind.CHANGE:
            return None
        version, error = self._refused
        is_heartbeat = version.has_same_staged_writes(wanted) and version.entries != wanted.entries
        if isinstance(error, ProbeError) and is_heartbeat and files_hash == self._versions.files.hash:
            self._refused = wanted, error  # So that the next pass with these keys probes, such as an order.
            return error if self._clock() < tried_at + error.pause_s else None
        return None

    def _unless_wanted_has_failed(self, postponed: PassResult) -> PassResult:
        """Return the result ``postponed``, or the earlier failure if the values that the host waits to apply
        have failed. So a report that the host is waiting does not hide an error.
        """
        wanted, files = self._versions.wanted, self._versions.files
        if wanted is None or not has_kind(postponed, WAITING):
            return postponed
        error = files.hold_error
        if self._refused is not None and self._refused[0].equals_except_urgent(wanted):
            result = self._refused[1]
            if isinstance(result, AgentError):
                return result
            error = result.error or result.findings.held
        return PassOutcome(HELD, wanted.revision, error=error, hash=files.hash) if error else postponed

    # --- after ``etcd-py-agent rollback`` ---

    def _is_held_by_hand(self, *, is_overruled: bool) -> bool:
        """Whether a manual rollback must stay in force, although the record of the files no longer shows it.

        That record is cleared by a change of any key. Here only a non-urgent key, a template or
        ``is_overruled`` ends the rollback. ``VersionFile.held`` is updated accordingly.
        """
        versions, saved = self._versions, self._versions.saved
        if not (saved.held or versions.files.is_held_by_hand):
            return False
        name = f"{version_name(revisions_of(versions.newest.staged))} {versions.newest.template}"
        if versions.files.is_held_by_hand:
            saved.held = name
        elif is_overruled or saved.held != name or saved.current is None:
            saved.held = ""
        return bool(saved.held) and not versions.files.is_held_by_hand

    def _keep_manual_hold(self, wanted: HostVersion, needs_stage: bool) -> PassResult:
        """Apply only urgent keys, and report the wanted bundle as rolled back by hand."""
        self._apply_urgent_keys()
        held = PassOutcome(HELD, wanted.revision, error="rolled back by hand", hash=self._versions.files.hash)
        kind = ApplyKind.CHANGE if needs_stage else ApplyKind.RESTORE
        self._records.conclude(self._versions, kind, held, self.parts.blamed_for(wanted, held, kind))
        return result_of_pass(self._earlier, held)
