"""Chooses the steps of a pass on a host of a group, from what the host runs and what the store holds.

A pass first brings the files to the host's base (``base.py``) with the present urgent keys, and then tries
the present version. New hosts, lost files, urgent keys and undo are all that first part.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import replace

from etcd_agent.errors import AgentError, ProbeError, StoreError
from etcd_agent.model.gate import ApplyStep, HostFiles, PassResult
from etcd_agent.model.results import HELD, ROLLED_BACK, WAITING, WRITTEN, PassOutcome, Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.base import BaseFinder, BaseVersion
from etcd_agent.rollout.host.intake import Intake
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
from etcd_agent.rollout.host.present import choose_present
from etcd_agent.rollout.host.steps import StepRunner, Steps
from etcd_client import EtcdError
from etcd_fleet.protocol.codes import ApplyKind, HostState

logger = logging.getLogger(__name__)

_Plan = Iterator[tuple[ApplyKind, HostVersion]]
"""Versions to apply. It is lazy: each is chosen when the one before has its result."""


class Reconciler:
    """The passes of one resource on this host."""

    def __init__(self, records: OwnRecords, versions: KnownVersions, clock: Callable[[], float]) -> None:
        self._records = records
        self._versions = versions
        self.runner = StepRunner(records, versions, clock)
        self.base_finder = BaseFinder(records, versions)
        self.intake = Intake()
        self.parts = HostParts(records, versions, self.intake, clock)
        self._clock = clock
        self.unmet_requirements: dict[str, bool] = {}
        """The required resources that lack their present version, each with its ``is_at_base``."""
        self.is_at_base = False
        """The last pass has done all but the change, which waits or is refused."""
        self.awaits_group = False
        """The resource has files, and is at its base, waits for a slot, or bakes. Its dependants may run."""
        self.is_bake_interrupted = False
        """An undo needs a new pass, so the running one must stop baking."""
        self._forced: tuple[HostVersion, bool] | None = None
        """The version of an ``apply --force`` that still waits, and whether that was held by hand then."""
        self._refused: tuple[HostVersion, PassResult] | None = None
        """The version that has failed in its latest step, and the result of that."""
        self._last_try = (0.0, "")
        """When the present version was last tried, and the hash of the files on disk then."""

    def run_pass(
        self, resource: Resource, snapshot: Snapshot | None, observe: Callable[[], HostFiles], force: bool
    ) -> Steps:
        """Yield the steps of one pass. Without keys, or if the store fails, it only ends pending work."""
        self.is_bake_interrupted = self.is_at_base = self.awaits_group = False
        self.runner.observe = observe
        if snapshot is None:
            return (yield from self.runner.finish_pending_work(resource))
        try:
            self._versions.begin_pass(resource, snapshot, observe())
            choose_present(
                self._records,
                self._versions,
                self.intake,
                self._clock(),
                is_forced=force or self._forced is not None,
            )
            before = self._records.status
            result = yield from self._reconcile(force)
            result = yield from self.parts.end_pass(result, before)
        except EtcdError as error:
            result = store_error(error, resource)
        except AgentError as error:
            result = error
        else:
            has_files = bool(self._versions.files.hash)
            self.awaits_group = has_files and (self.is_at_base or has_kind(result, WAITING))
            return result
        yield from self.runner.finish_pending_work(resource)
        return result

    def _reconcile(self, force: bool) -> Steps:
        """Finish an interrupted attempt, go to the base, and try the present version.

        A postponed step ends the pass; the next pass begins again from the top.
        """
        records, versions = self._records, self._versions
        records.take_retry()
        is_sent_back = records.grant is not None and records.grant.is_undo
        if is_sent_back:
            records.drop_attempt()
        is_forced = self._update_force(is_ordered=force)
        earlier = yield from self._apply_plan(self._plan_interrupted_attempt())
        if _ends_postponed(earlier):
            return earlier[-1]

        base = self.base_finder.find(is_sent_back=is_sent_back)
        if versions.stage_leased_settings():  # The base has shown another last good state.
            choose_present(records, versions, self.intake, self._clock(), is_forced=is_forced)
            base = self.base_finder.find(is_sent_back=is_sent_back)
        needs_stage = base.version is None or not base.version.equals(versions.present)
        records.note_needs_stage(needs_stage or self._must_repeat_bake)

        records.note_forced(is_forced)
        self._update_manual_hold(is_overruled=is_forced or is_sent_back)
        if versions.saved.held and not versions.files.is_held_by_hand:
            return (yield from self._keep_manual_hold(needs_stage))
        return (yield from self._go_to_present(base, earlier, needs_stage=needs_stage, force=force))

    def _go_to_present(
        self, base: BaseVersion, earlier: list[PassResult], *, needs_stage: bool, force: bool
    ) -> Steps:
        """Go to the base, and try the present version. ``earlier``: the results of the pass so far."""
        records, versions, is_forced = self._records, self._versions, self._forced is not None
        self._withdraw_premature_request()
        had_grant = self._has_grant_for_present
        # Only the ordered pass skips the base. A force that waits must not keep the host from an undo.
        if not (force or had_grant or versions.files.is_held_by_hand):
            earlier += yield from self._apply_plan(self._plan_base(base, needs_stage))
            if _ends_postponed(earlier):
                return self._unless_present_has_failed(earlier[-1])

        if not is_forced and (waiting := self._recent_probe_error()):
            records.conclude(versions.named, ApplyKind.CHANGE, waiting)
            self.is_at_base = True
            return waiting
        had_grant = had_grant or records.may_take_slot
        result = yield from self._try_present(needs_stage=needs_stage, had_grant=had_grant, force=is_forced)
        self._remember(result)
        return result_of_pass(earlier, result)

    def _apply_plan(self, plan: _Plan) -> Generator[ApplyStep, PassResult, list[PassResult]]:
        """Apply the planned versions until one is postponed, and return their results."""
        results = []
        for kind, version in plan:
            result = yield from self.runner.apply(kind, version)
            results.append(result)
            if is_postponed(result):
                break
        return results

    # --- what outlasts a pass that waits ---

    def _update_force(self, *, is_ordered: bool) -> bool:
        """Return whether the present version is forced, by this pass's order or by one that still waits.

        A force skips the guards, so it ends with any other staged value, or a later rollback by hand.
        """
        present, is_held = self._versions.present, self._versions.files.is_held_by_hand
        if is_ordered:
            self._forced = (present, is_held)
        elif self._forced is not None:
            version, was_held = self._forced
            if not version.equals_except_urgent(present) or (is_held and not was_held):
                logger.warning(
                    "%s: apply --force has ended, because of a newer change", present.resource.name
                )
                self._forced = None
        return self._forced is not None

    def _remember(self, result: PassResult) -> None:
        """Note the result of the present version. Unless that still waits, it ends a force."""
        if isinstance(result, StoreError):  # That says nothing about the version.
            return
        if not has_kind(result, WAITING):
            self._forced = None
        present = self._versions.present
        self._refused = (present, result) if failure_text(result, present.resource) else None
        self._last_try = self._clock(), self._versions.files.hash

    def _recent_probe_error(self) -> ProbeError | None:
        """Return why the change waits, if only heartbeats have come since, and its next probe is not due."""
        status, present, (tried_at, files_hash) = self._records.status, self._versions.present, self._last_try
        if self._refused is None or not status.waits_for or status.request != ApplyKind.CHANGE:
            return None
        version, error = self._refused
        is_heartbeat = version.has_same_staged_writes(present) and version.entries != present.entries
        if isinstance(error, ProbeError) and is_heartbeat and files_hash == self._versions.files.hash:
            self._refused = present, error  # So that the next pass with these keys probes, such as an order.
            return error if self._clock() < tried_at + error.pause_s else None
        return None

    def _unless_present_has_failed(self, postponed: PassResult) -> PassResult:
        """Return the result of a pass that has not come to the present version. A wait hides no failure."""
        present, files = self._versions.present, self._versions.files
        if not has_kind(postponed, WAITING):
            return postponed
        error = files.hold_error
        if self._refused is not None and self._refused[0].equals_except_urgent(present):
            result = self._refused[1]
            if isinstance(result, AgentError):
                return result
            error = result.error or result.findings.held
        return PassOutcome(HELD, present.revision, error=error, hash=files.hash) if error else postponed

    # --- before the present version ---

    def _plan_interrupted_attempt(self) -> _Plan:
        """Plan the version that holds the slot, with newer urgent keys, unless it is the present one."""
        attempt, target = self._records.attempt, self._versions.saved.target
        if attempt is None or target is None:
            return
        target = self._versions.with_present_urgent_keys(target)
        if not target.equals(self._versions.present):
            yield attempt.kind, target

    def _plan_base(self, base: BaseVersion, needs_stage: bool) -> _Plan:
        """Plan what must not wait for the host's stage: urgent keys, and the way to its base."""
        kind = self._versions.kind_of_step_to(base.version) if base.version else ApplyKind.RESTORE
        has_slot = self._records.may_take_slot and self._records.status.request != ApplyKind.URGENT
        if kind is ApplyKind.RESTORE and not has_slot:
            yield from self._plan_urgent_keys()  # They must not wait for the slot of the restore either.
        if base.version is None or not needs_stage:
            return  # There is no base, or it is the present version, which comes next anyway.
        if kind is ApplyKind.RESTORE and self._records.has_crashed_with(base.version):
            self._records.note_restore_error(self._records.status.crash)  # A restore would have no way back.
        elif kind is not ApplyKind.RESTORE or self._may_restore(base):
            yield kind, base.version
        if kind is ApplyKind.RESTORE and has_slot:
            yield from self._plan_urgent_keys()  # In case the restore has failed.

    def _may_restore(self, base: BaseVersion) -> bool:
        """Whether the base is the last good state, and neither a requirement nor a failed try delays it."""
        return (
            base.is_from_group and self.runner.is_restore_due and not self._awaits_required(ApplyKind.RESTORE)
        )

    def _plan_urgent_keys(self) -> _Plan:
        """Plan the running version with newer urgent keys, if any. That gives up an unfinished change."""
        if self._versions.lacks_urgent_keys() and (running := self._versions.running()):
            yield ApplyKind.URGENT, running

    # --- the present version ---

    @property
    def _has_grant_for_present(self) -> bool:
        """Whether the host holds its slot, or may take it for the change. It then skips its base."""
        records = self._records
        return records.attempt is not None or (
            records.may_take_slot and records.status.request == ApplyKind.CHANGE
        )

    @property
    def _must_repeat_bake(self) -> bool:
        """Whether a bake had no result, as after a restart, and the present version is still untested."""
        return self._records.has_unfinished_bake and not self._versions.is_good(self._versions.present)

    def _try_present(self, *, needs_stage: bool, had_grant: bool, force: bool) -> Steps:
        """Apply the present version or ask for its grant, and put the result into the status."""
        records, present = self._records, self._versions.present
        kind = self._kind_for_present(needs_stage=needs_stage, force=force)
        result = yield from self._apply_after_required(kind, force=force)
        if records.is_retry_due and has_kind(result, HELD) and not self._versions.files.is_held_by_hand:
            # Only files that were rolled back are held. They have passed the guards that this skips.
            result = yield from self._apply_after_required(kind, force=True)
        if self._must_repeat_bake and not is_postponed(result) and is_healthy(result):
            # The files were in place already. Only a forced step asks for a slot and bakes them.
            kind = ApplyKind.CHANGE
            result = yield from self.runner.apply(kind, present, force=True, only_bakes=True)
        # The urgent keys were to come with this step, so the files that stay may lack them.
        if has_kind(result, ROLLED_BACK) or (had_grant and failure_text(result, present.resource)):
            yield from self._apply_plan(self._plan_urgent_keys())
        if not has_kind(result, WRITTEN) and records.attempt is None:
            yield from self._conclude(kind, result)
        return result

    def _conclude(self, kind: ApplyKind, result: PassResult) -> Generator[ApplyStep, PassResult, None]:
        """Put the result of the present version into the status, with the writes at fault."""
        records = self._records
        blamed = yield from self.parts.blamed_for(result, kind)
        records.note_refused_write((yield from self.parts.refused_write(result, kind)))
        records.conclude(self._versions.named, kind, result)
        records.note_blamed(blamed if records.status.error else ())
        self.is_at_base = kind is ApplyKind.CHANGE and records.status.state != HostState.DONE

    def _kind_for_present(self, *, needs_stage: bool, force: bool) -> ApplyKind:
        """Return the kind of the step to the present version, which decides what that has to wait for."""
        if self._records.attempt is not None:
            return self._records.attempt.kind  # Finish the step that holds the slot.
        if needs_stage:
            return ApplyKind.CHANGE
        kind = self._versions.kind_of_step_to(self._versions.present)
        if force and kind is ApplyKind.URGENT:
            return ApplyKind.REPAIR  # A forced reload needs a slot.
        return kind

    # --- required resources ---

    def _apply_after_required(self, kind: ApplyKind, *, force: bool) -> Steps:
        """Apply the present version, or wait without a request if required resources must go first."""
        present = self._versions.present
        if self._awaits_required(kind):
            self._records.withdraw_request()
            return PassOutcome(
                WAITING, present.revision, detail=f"requires {', '.join(self.unmet_requirements)}"
            )
        return (yield from self.runner.apply(kind, present, force=force))

    def _withdraw_premature_request(self) -> None:
        """Give a grant back if a required resource must go first, so that it keeps no slot from others."""
        if self._records.may_take_slot and self._awaits_required(self._records.status.request):
            self._records.withdraw_request()

    def _awaits_required(self, kind: str) -> bool:
        """Whether a step of this kind must wait for required resources.

        A change waits until they have their present versions, and a restore until they are at their bases.
        """
        if self._records.attempt is not None:
            return False
        if kind == ApplyKind.CHANGE:
            return bool(self.unmet_requirements)
        if kind == ApplyKind.RESTORE:
            return not all(self.unmet_requirements.values())
        return False

    # --- after ``etcd-py-agent rollback`` ---

    def _update_manual_hold(self, *, is_overruled: bool) -> None:
        """Set or clear ``VersionFile.held``, by which a rollback by hand outlasts changes of urgent keys.

        The manifest's own hold ends with any key, and 0.6.0 has recorded no held write for a resource without
        parts. This hold ends with a staged key or a template.
        """
        saved, status = self._versions.saved, self._records.status
        present_name = f"{status.change} {status.template}"
        if self._versions.files.is_held_by_hand:
            saved.held = present_name
        elif is_overruled or saved.held != present_name or saved.current is None:
            saved.held = ""

    def _keep_manual_hold(self, needs_stage: bool) -> Steps:
        """Apply only urgent keys, and report the present version as rolled back by hand."""
        earlier = yield from self._apply_plan(self._plan_urgent_keys())
        if _ends_postponed(earlier):
            return earlier[-1]
        present = self._versions.present
        held = PassOutcome(
            HELD, present.revision, error="rolled back by hand", hash=self._versions.files.hash
        )
        self._records.conclude(
            self._versions.named, ApplyKind.CHANGE if needs_stage else ApplyKind.RESTORE, held
        )
        untested = self._versions.suspects(present) if needs_stage else ()
        self._records.note_blamed(tuple(replace(part, cause=held.error) for part in untested))
        return result_of_pass(earlier, held)


def _ends_postponed(results: Sequence[PassResult]) -> bool:
    """Whether the last of these steps is postponed."""
    return bool(results) and is_postponed(results[-1])
