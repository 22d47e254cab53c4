"""Chooses what a pass applies on a host of a group, from what the host runs and what the store holds.

A host may run its *base* without a stage: the last good state, or its own version while it is exposed. A pass
first brings the files to the base, with the present urgent keys, and then tries the present version.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from dataclasses import replace

from etcd_agent.errors import AgentError, StoreError
from etcd_agent.fleet.host_status import HostRecords, error_of, is_running
from etcd_agent.fleet.host_versions import HostVersions
from etcd_agent.fleet.records import Exposure, Grant, HostState, Progress, Verdict
from etcd_agent.fleet.versions import HostVersion, revisions_of
from etcd_agent.model.gate import ApplyKind, ApplyStep, HostFiles, PassResult
from etcd_agent.model.results import HELD, ROLLED_BACK, WAITING, WRITTEN, PassOutcome, Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.store.apis import is_of_v2
from etcd_agent.store.follower import with_remedy
from etcd_client import EtcdError

RETRY_S = 30.0
"""A host that could not return to the last good state tries again after this time."""
Steps = Generator[ApplyStep, PassResult, PassResult]


def _is(result: PassResult | None, *kinds: str) -> bool:
    return isinstance(result, PassOutcome) and result.kind in kinds


class Reconciler:
    """One resource on this host. ``grant``: the latest one, also if it answers an earlier ticket."""

    def __init__(
        self,
        records: HostRecords,
        member: str,
        load: Callable[[Resource], HostVersions],
        clock: Callable[[], float],
    ) -> None:
        self.records, self.member = records, member
        self.grant: Grant | None = None
        self.kind = ApplyKind.REPAIR  # of the step that is being applied
        self.is_interrupted = False
        self.read_for: tuple[str, ...] = ()  # the version for which it has read the records
        self.restore_at = 0.0
        # The required resources that lack their present version, and whether each is at its base.
        self.unmet: dict[str, bool] = {}
        self.is_at_base = False  # the last pass has left only a change, which waits or is refused
        self.awaits_group = False  # that, or it waits for a slot, or it bakes
        self._load, self._clock = load, clock
        self._versions: HostVersions | None = None
        self._applying: HostVersion | None = None
        self._observe: Callable[[], HostFiles] = HostFiles

    @property
    def versions(self) -> HostVersions:
        """They are loaded by the first pass, when those of an earlier configuration have ended."""
        assert self._versions is not None
        return self._versions

    @property
    def answer(self) -> Grant | None:
        """To the present ticket."""
        return self.grant if self.grant and self.grant.ticket == self.records.status.ticket else None

    def steps(
        self, resource: Resource, snapshot: Snapshot | None, observe: Callable[[], HostFiles], force: bool
    ) -> Steps:
        """A pass. Each step is answered with its result."""
        self.is_interrupted = self.is_at_base = self.awaits_group = False
        self._observe = observe
        error: AgentError | None = None
        try:
            if snapshot is not None:
                self._versions = self._versions or self._load(resource)
                self.versions.see_files(observe())
                self.versions.see_keys(resource, snapshot)
                self.records.want(self.versions.present, is_v2=is_of_v2(snapshot))
                result = yield from self._pass(force)
                self.awaits_group = bool(self.versions.files.hash) and (
                    self.is_at_base or _is(result, WAITING)
                )
                return result
        except EtcdError as raised:
            error = StoreError(f"rollout: {with_remedy(raised)}")
        except AgentError as raised:
            error = raised
        self._applying = None
        result = yield ApplyStep(resource, None, self.kind)  # pending work needs no keys
        if not _is(result, WAITING, WRITTEN):
            self.records.end_attempt(result, resource)
        return error or result

    def _pass(self, force: bool) -> Steps:
        records, versions, present = self.records, self.versions, self.versions.present
        is_undo = self.grant is not None and self.grant.is_undo
        if is_undo:
            records.end_attempt(None, present.resource)
        earlier: list[PassResult] = []
        baking = records.active and versions.saved.target and versions.with_urgent(versions.saved.target)
        if records.active and baking and not baking.equals(present):  # urgent keys have interrupted it
            earlier.append((yield from self._apply(records.active.kind, baking)))
            if _is(earlier[-1], WAITING, WRITTEN):
                return earlier[-1]
        base, may_restore = self._base(is_undo)
        is_allowed = base is not None and base.equals(present)
        records.update(is_change=not is_allowed or self._must_bake)
        if self._is_held(force or is_undo) and not versions.files.is_held_by_hand:
            return (yield from self._hold(ApplyKind.RESTORE if is_allowed else ApplyKind.CHANGE))
        if self.has_slot and self._awaits_required(records.status.request):
            records.move(HostState.PENDING)
        has_grant = records.active or (self.has_slot and records.status.request == ApplyKind.CHANGE)
        may_restore = may_restore and not self._awaits_required(ApplyKind.RESTORE)
        if not (force or has_grant or versions.files.is_held_by_hand):
            for kind, version in self._steps_to(base, may_restore, is_present=is_allowed):
                earlier.append((yield from self._apply(kind, version)))
                if _is(earlier[-1], WAITING, WRITTEN):
                    return earlier[-1]
        kind = versions.kind_of(present) if is_allowed else ApplyKind.CHANGE
        kind = records.active.kind if records.active else kind
        kind = ApplyKind.REPAIR if force and kind is ApplyKind.URGENT else kind
        if self._awaits_required(kind):
            records.move(HostState.PENDING)
            reason = f"requires {', '.join(self.unmet)}"
            result: PassResult = PassOutcome(WAITING, present.revision, detail=reason)
        else:
            result = yield from self._apply(kind, present, force=force)
        if self._must_bake and is_running(result) and not _is(result, WAITING, WRITTEN):
            result = yield from self._apply(kind := ApplyKind.CHANGE, present, force=True)
        if (has_grant or _is(result, ROLLED_BACK)) and error_of(result, present.resource):
            for step in self._urgent_step():  # the files that are back may lack urgent keys
                yield from self._apply(*step)
        if not _is(result, WRITTEN) and not records.active:
            records.conclude(present, kind, result)
            self.is_at_base = kind is ApplyKind.CHANGE and records.status.state != HostState.DONE
        return _combined(earlier, result)

    def _awaits_required(self, kind: str) -> bool:
        """A change follows that of the required resources, and so does a return to the last good state."""
        if self.records.active or kind not in (ApplyKind.CHANGE, ApplyKind.RESTORE):
            return False
        return bool(self.unmet) if kind == ApplyKind.CHANGE else not all(self.unmet.values())

    def _is_held(self, is_overruled: bool) -> bool:
        """A rollback by hand holds until a staged key or a template changes."""
        saved, name = self.versions.saved, f"{self.records.status.change} {self.records.status.template}"
        is_held = self.versions.files.is_held_by_hand or (
            saved.held == name and saved.current and not is_overruled
        )
        saved.held = name if is_held else ""
        return bool(is_held)

    def _hold(self, kind: ApplyKind) -> Steps:
        earlier = []
        for step in self._urgent_step():
            earlier.append((yield from self._apply(*step)))
            if _is(earlier[-1], WRITTEN):
                return earlier[-1]
        present = self.versions.present
        held = PassOutcome(HELD, present.revision, error="rolled back by hand", hash=self.versions.files.hash)
        self.records.conclude(present, kind, held)
        return _combined(earlier, held)

    @property
    def has_slot(self) -> bool:
        return self.answer is not None and self.answer.verdict != Verdict.WAIT

    @property
    def _must_bake(self) -> bool:
        """Its bake had no end, as after a restart, or while the service did not run."""
        exposure = self.records.exposure
        return (
            exposure is not None and exposure.is_baking and not self.versions.is_good(self.versions.present)
        )

    def _base(self, is_undo: bool) -> tuple[HostVersion | None, bool]:
        """Also whether it is the last good state. The records are read again for each new version, and when
        the coordinator says that they have changed."""
        records, versions, status = self.records, self.versions, self.records.status
        is_unfinished = versions.files.is_unfinished or (records.exposure and records.exposure.is_baking)
        is_known = self.read_for == (status.change, status.template) and not (
            self.grant and self.grant.last_good
        )
        own = versions.own() if is_known and not is_unfinished else None
        if own and own.equals(versions.present):
            return own, False
        if own and versions.good:
            versions.follow_urgent_keys()
        else:
            state = versions.read(self.member)
            own, self.read_for = versions.own(), (status.change, status.template)
            if records.active is None:
                records.exposure = state.exposures.get(self.member) or self._inherited(state.progress, own)
        records.compare(versions.present, versions.good or own)
        if versions.is_good_gone:
            records.update(restore_error="the store no longer has the last good keys")
        self._report()
        stays = own and records.exposure and not is_undo and not versions.is_good(versions.present)
        return (own, False) if stays or not versions.good else (versions.good, True)

    def _inherited(self, progress: Progress, own: HostVersion | None) -> Exposure | None:
        """The exposure of a host that has taken the open rollout with an agent of 0.2.0."""
        if own and self.versions.saved.is_new and progress.is_open and progress.inherited != 0:
            names = {each.name for each in own.subtrees.values()}
            if any(each.name in names for each in progress.targets.values()):
                self.records.inherited = Exposure(self.records.host, rollout=progress.number, has_baked=True)
        return self.records.inherited

    def _steps_to(
        self, base: HostVersion | None, may_restore: bool, *, is_present: bool
    ) -> Iterator[tuple[ApplyKind, HostVersion]]:
        """What must not wait with the present version."""
        kind = self.versions.kind_of(base) if base else ApplyKind.RESTORE
        if kind is ApplyKind.RESTORE and not self.has_slot:
            yield from self._urgent_step()
        is_due = kind is not ApplyKind.RESTORE or (may_restore and self._clock() >= self.restore_at)
        if base and is_due and not is_present:
            yield kind, base

    def _urgent_step(self) -> Iterator[tuple[ApplyKind, HostVersion]]:
        """The version that the host runs, with newer urgent keys. That gives up an unfinished change."""
        if self.versions.lacks_urgent_keys() and (own := self.versions.own()):
            yield ApplyKind.URGENT, own

    # --- one step -----------------------------------------------------------------------------------------

    def _apply(self, kind: ApplyKind, version: HostVersion, force: bool = False) -> Steps:
        versions, present = self.versions, self.versions.present
        self.kind, self._applying = kind, version
        if kind in (ApplyKind.FIRST_FILES, ApplyKind.URGENT) or self.records.active:
            self.begin()
        # A change without an effect on the files has left its new keys in the manifest.
        is_behind = not (versions.files.keys.keys() & present.staged.keys()) <= version.entries.keys()
        skips_guards = is_behind or kind in (ApplyKind.FIRST_FILES, ApplyKind.RESTORE)
        result = yield ApplyStep(*versions.to_apply(version), kind, version is present, skips_guards, force)
        versions.see_files(self._observe())
        if not _is(result, WAITING, WRITTEN):
            self._end_step(kind, version, result)
        return result

    def begin(self) -> None:
        """Record the version before its files are written. Raises FilesError."""
        if self._applying is not None:
            self.versions.saved.target = self._applying
            self.versions.saved.save()

    def rendered(self, files_hash: str) -> None:
        if self._applying is not None and self._applying is self.versions.present:
            self.records.rendered(self._applying, files_hash)

    def _end_step(self, kind: ApplyKind, version: HostVersion, result: PassResult) -> None:
        records, versions, saved = self.records, self.versions, self.versions.saved
        error = error_of(result, version.resource)
        if isinstance(result, AgentError) and records.status.state == HostState.PENDING:
            self.rendered("")
        # A change of no file is not the host's version until the group has accepted it, unless it is exposed.
        runs_change = records.exposure and not versions.is_good(saved.current)
        is_accepted = kind is not ApplyKind.CHANGE or records.active or runs_change or not saved.current
        records.end_attempt(result, version.resource)
        if not error and is_accepted:
            awaits_trigger = version.resource.trigger and revisions_of(version.entries) != versions.files.keys
            if awaits_trigger and saved.current:
                version = replace(version, entries=saved.current.entries)
            saved.current = version
        is_good = versions.is_good(saved.current)
        if is_good and records.exposure and not error:
            records.exposure = replace(records.exposure, is_baking=False, has_baked=False)
        if is_good or kind is ApplyKind.RESTORE:
            is_stuck = kind is ApplyKind.RESTORE and error and not isinstance(result, StoreError)
            records.update(restore_error=error if is_stuck else "")
            self.restore_at = self._clock() + RETRY_S if is_stuck else 0.0
        saved.target = saved.target if versions.files.is_unfinished else None
        saved.save()
        self._report()

    def _report(self) -> None:
        current = self.versions.saved.current
        revision = max(revisions_of(current.staged).values(), default=0) if current else 0
        self.records.update(applied=self.versions.applied_names(self.member), applied_revision=revision)


def _combined(earlier: list[PassResult], result: PassResult) -> PassResult:
    """While the present version waits, the result of a pass is what has happened before it."""
    if not earlier or not isinstance(result, PassOutcome) or result.kind not in (WAITING, HELD):
        return result
    for each in earlier:
        if not isinstance(each, PassOutcome) or each.kind in (ROLLED_BACK, HELD):
            return each
        result = replace(result, reloaded=result.reloaded or each.reloaded, hash=each.hash or result.hash)
    return result
