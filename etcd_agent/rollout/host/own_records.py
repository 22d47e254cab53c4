"""What a host tells its group about one resource, and the grant that it has got. Pure.

Each change of the host's status is a method here. ``publisher.py`` writes the records to the store.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from typing import Any

from etcd_agent.errors import ProbeError, StoreError
from etcd_agent.model.definitions import common_template_name, subtrees_of
from etcd_agent.model.gate import PassResult
from etcd_agent.model.results import ROLLED_BACK, WAITING, PassOutcome
from etcd_agent.model.settings import Resource, Rollout
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.outcomes import (
    ended_service_text,
    failure_text,
    has_service_ended,
    is_change_blamed,
    is_healthy,
    names_in,
)
from etcd_fleet.protocol.changes import Change
from etcd_fleet.protocol.codes import ApplyKind, GrantVerdict, HostState
from etcd_fleet.protocol.entries import Revisions, in_subtree, revisions_of, values_of
from etcd_fleet.protocol.holds import Holds
from etcd_fleet.protocol.parts import OTHER_KEYS, keys_by_part, part_checked_by
from etcd_fleet.protocol.records import Exposure, Grant, Guidance, HostFailure, HostStatus, Refusal, Version
from etcd_fleet.protocol.template_names import shaping_name

_MOST_HIDDEN = 1000
_MOST_WRITES = 1000


@dataclass(slots=True)
class GrantInUse:
    """An attempt: a step that has claimed its grant and holds the slot. It can last for several passes."""

    grant: Grant
    kind: ApplyKind
    bundle: int
    revision: int
    bake_left_s: float


class OwnRecords:
    """The records that the store should have of one resource on this host."""

    def __init__(
        self,
        resource: Resource,
        member: str,
        host: str,
        first_ticket: int,
        wall: Callable[[], float],
        *,
        may_copy: bool,
    ) -> None:
        self.member = member
        self.host = host
        subtrees = {subtree.id: Version() for subtree in subtrees_of(resource)}
        self._may_copy = may_copy
        self.status = HostStatus(ticket=first_ticket, subtrees=subtrees, policy=self._policy_of(resource))
        self.guidance = Guidance()
        self.exposure: Exposure | None = None
        self.unwritten_failure: HostFailure | None = None
        self.grant: Grant | None = None
        """The coordinator's latest grant, even if it answers an earlier ticket."""
        self.attempt: GrantInUse | None = None
        self.is_asked_to_retry = False
        """An operator wants another try of all that the host refuses."""
        self.on_failure = ""
        """That setting of the group, as of the latest attempt."""
        self.crash = ""
        """The error of the latest rollback after a bake time."""
        self._crashed_with: Revisions = {}
        self._has_retried_write = False
        self._rollout_of_files = 0
        self._wall = wall
        self._wanted: HostVersion | None = None
        self._changed_keys: Collection[str] = ()
        self._due = self._withdrawn = 0
        self._rendered: tuple[HostVersion, str] | None = None

    def _policy_of(self, resource: Resource) -> Rollout:
        """Return the resource's rollout settings, as this host reports them to the coordinator.

        ``last_good_prefix`` is cleared if values may not be backed up.
        """
        return resource.rollout if self._may_copy else replace(resource.rollout, last_good_prefix="")

    # --- requests and grants ---

    @property
    def current_grant(self) -> Grant | None:
        """The coordinator's reply to this host's latest request, or None."""
        return self.grant if self.grant and self.grant.ticket == self.status.ticket else None

    @property
    def may_take_slot(self) -> bool:
        """Whether the reply to the latest request lets the host go."""
        return self.current_grant is not None and self.current_grant.has_slot

    @property
    def is_waiting(self) -> bool:
        """Whether the host has asked for a grant, and is not using one."""
        return self.status.state == HostState.READY and self.attempt is None

    @property
    def has_unfinished_bake(self) -> bool:
        """Whether the host is exposed, and its latest attempt has no result."""
        return self.exposure is not None and self.exposure.is_baking

    def ask(self, kind: ApplyKind) -> None:
        """Request a grant for a step of this kind. The same request again keeps its ticket."""
        self.status = replace(self.status, error="")
        self._move(HostState.READY, kind)

    def ask_again(self) -> None:
        """Repeat the request with a new ticket, because its grant could not be used."""
        self._move(HostState.READY, self.status.request, new_ticket=True)

    def withdraw_request(self, *, new_ticket: bool = False) -> None:
        """Become PENDING, which gives an unused grant back. ``new_ticket`` voids any other grant too."""
        self._move(HostState.PENDING, new_ticket=new_ticket)

    @property
    def is_retry_due(self) -> bool:
        """Whether a person has asked this host to try a change again that was rolled back."""
        return self.is_asked_to_retry or self._has_retried_write

    def take_retry(self, versions: KnownVersions) -> None:
        """Stop refusing the wanted bundle if the grant asks for that, or if one of its writes is retried."""
        self._has_retried_write = versions.latest_retry > versions.saved.retried
        if self.current_grant is not None and self.current_grant.is_retry:
            self.is_asked_to_retry = True
            self.note_crash({}, "")
            self.withdraw_request(new_ticket=True)

    def _move(self, state: HostState, request: str = "", *, new_ticket: bool = False) -> None:
        """Set state and request, and take a new ticket, which voids all earlier grants, if that is due.

        It is due with ``new_ticket``, and when a request begins, changes or ends outside of an attempt.
        """
        status = self.status
        has_changed = state != status.state or request != status.request
        is_other_request = has_changed and HostState.READY in (state, status.state)
        ticket = status.ticket
        if new_ticket or (is_other_request and self.attempt is None):
            ticket += 1
        self.note(state=state, request=request, ticket=ticket, refusal=Refusal())

    # --- attempts ---

    def begin_attempt(self, grant: Grant, kind: ApplyKind, bundle: int, revision: int) -> None:
        """Note that a step has taken the slot with this grant."""
        if self._wanted is not None and self.has_crashed_with(self._wanted):
            grant = replace(grant, reload_bake_s=None)  # That time has been too short for these writes.
        self.attempt = GrantInUse(grant, kind, bundle, revision, bake_left_s=grant.bake_s)
        self.on_failure = grant.on_failure or self.on_failure
        if kind is ApplyKind.CHANGE:
            self._has_retried_write = False
            self.note_crash({}, "")

    def drop_attempt(self) -> None:
        """End the attempt, if there is one, without a verdict on its version."""
        if self.attempt is not None:
            self.attempt = None
            self.withdraw_request(new_ticket=True)

    def end_attempt(self, result: PassResult, resource: Resource) -> None:
        """End the attempt, if there is one, and record its failure or the result of its bake."""
        attempt = self.attempt
        self.drop_attempt()
        if attempt is None or attempt.kind is ApplyKind.URGENT:
            return
        if attempt.kind is not ApplyKind.REPAIR:
            self._rollout_of_files = attempt.grant.rollout if attempt.kind is ApplyKind.CHANGE else 0
        if attempt.grant.verdict != GrantVerdict.GO:
            return
        if is_change_blamed(result) or (attempt.kind is ApplyKind.CHANGE and has_service_ended(result)):
            self.unwritten_failure = self._failure_of(attempt, result, resource)
        if self.exposure is not None and attempt.kind is ApplyKind.CHANGE:
            self.exposure = self._after_bake(self.exposure, result)

    def _after_bake(self, exposure: Exposure, result: PassResult) -> Exposure:
        """Return the exposure with its bake's result. After a stopped service, say, the bake is repeated."""
        if is_healthy(result) or self._unrelated_failures(result):
            return replace(exposure, is_baking=False, has_baked=True)
        return (
            replace(exposure, is_baking=result.kind != ROLLED_BACK)
            if isinstance(result, PassOutcome)
            else exposure
        )

    def note_late_rollback(self, result: PassOutcome, resource: Resource) -> None:
        """Count a rollback against the bundle with which the service has crashed after its bake."""
        attempt = GrantInUse(
            Grant(rollout=self._rollout_of_files), ApplyKind.CHANGE, self.status.bundle, result.revision, 0
        )
        self.unwritten_failure = replace(self._failure_of(attempt, result, resource), is_late=True)

    def note_new_writes(self, writes: Sequence[Change], template: str) -> None:
        """Add the ``writes`` and ``template`` that were rolled back to the failure report that is not yet
        published. Does nothing if there is no such report.
        """
        if self.unwritten_failure is not None:
            revisions = tuple(write.revision for write in writes[-_MOST_WRITES:])
            self.unwritten_failure = replace(self.unwritten_failure, writes=revisions, template=template)

    def note_crash(self, values: Revisions, error: str) -> None:
        """Remember the values that a rollback after the bake time has taken out of the files."""
        self._crashed_with, self.crash = values, error

    def has_crashed_with(self, version: HostVersion) -> bool:
        """Whether the version has the values of ``note_crash``."""
        revisions = revisions_of(version.entries) if self._crashed_with else {}
        return bool(revisions) and all(revisions.get(key, 0) == at for key, at in self._crashed_with.items())

    def _untouched_parts(self) -> set[str]:
        """Return the names of the parts, such as upstreams, whose keys the change under test does not touch.

        The set is empty if it changes one of the resource's other keys, which may affect every part.
        """
        patterns = self._wanted.resource.parts if self._wanted else ()
        changed = keys_by_part(self._changed_keys, patterns)
        if self._wanted is None or not patterns or OTHER_KEYS in changed:
            return set()
        return keys_by_part(self._wanted.entries, patterns).keys() - changed

    def _unrelated_failures(self, result: PassResult) -> tuple[str, ...]:
        """Return the parts that go on failing, if the change touches none of them and all else is well."""
        if not isinstance(result, PassOutcome) or not result.findings.unhealthy:
            return ()
        failing = tuple(map(part_checked_by, result.findings.failing_checks))
        is_unrelated = self._untouched_parts().issuperset(failing)
        return failing if is_unrelated and is_healthy(result.with_findings(service="")) else ()

    def note_old_files_fail(self) -> None:
        """Add to a new failure that the service fails with the old value too, unless no retry is left."""
        if self.unwritten_failure is not None and self.unwritten_failure.retries:
            self.unwritten_failure = replace(self.unwritten_failure, old_files_fail=True)

    def _failure_of(self, attempt: GrantInUse, result: PassResult, resource: Resource) -> HostFailure:
        """Return the record of a failed attempt."""
        error, retries = failure_text(result, resource), True
        if isinstance(result, PassOutcome):
            error = error or ended_service_text(result, resource)
            retries = result.retry or result.kind != ROLLED_BACK
        return HostFailure(
            host=self.host,
            resource=resource.name,
            revision=attempt.revision,
            bundle=attempt.bundle,
            error=error,
            at=round(self._wall(), 3),
            retries=retries,
            rollout=attempt.grant.rollout,
            parts=tuple(names_in(result)),
        )

    def note_back_at_last_good(self) -> None:
        """Show that an exposed host runs the last good state again. The coordinator ends the exposure."""
        if self.exposure is not None:
            self.exposure = replace(self.exposure, is_baking=False, has_baked=False)

    # --- the keys and the bundle ---

    def name_keys(self, versions: KnownVersions) -> None:
        """Update the host's status with a hash and revision of each subtree it has read, and its rollout
        settings. A subtree whose keys are unchanged keeps its old revision, which saves a write to the store.
        """
        newest, earlier = versions.newest, self.status.subtrees
        subtrees = {}
        for name, new in newest.subtrees.items():
            old = earlier.get(name, Version())
            is_same = old.has_same_keys(new) and old.revision <= new.revision
            subtrees[name] = Version() if versions.is_v2 else old if is_same else new
        policy = self._policy_of(newest.resource)
        self.note(subtrees=subtrees, patterns=newest.patterns, policy=policy, is_v2=versions.is_v2)
        if self.status.state == HostState.STARTING:
            self.withdraw_request()

    def take_bundle(self, versions: KnownVersions) -> None:
        """Update the host's status after it has read the log: the log's version, the templates, and what it
        runs. If the host is now to run other templates or non-urgent values, its errors are cleared, and it
        becomes PENDING.
        """
        log, newest, wanted, before = versions.log, versions.newest, versions.wanted, self._wanted
        names = {version.name for version in self.status.subtrees.values()}
        if names != {version.name for version in newest.subtrees.values()}:
            self.name_keys(versions)
        # Before there is a last good state, new templates replace those of the first rollout.
        earlier = versions.stable or wanted or newest
        templates = tuple(dict.fromkeys(shaping_name(each.template) for each in (newest, earlier)))
        is_deployed = len(templates) == 1 or any(templates[0] in write.templates for write in log.pending)
        if len(templates) > 1:
            new, old = (shaping_name(common_template_name(it.resource)) for it in (newest, earlier))
            templates += (new,) if new != old else ()
        self._changed_keys = {key for write in versions.carried for key in write.keys}
        hidden = sorted(key for key in self._changed_keys if _is_overridden(key, wanted or newest))
        is_same = (
            wanted and before and wanted.has_same_staged_writes(before) and log.withdrawn == self._withdrawn
        )
        if not is_same and (wanted or before):
            self.is_asked_to_retry = False
            self.note(error="")
            self.note_health(failing=None, repaired=(), error="")
            self.withdraw_request(new_ticket=self.attempt is None)
        self._wanted, self._withdrawn = wanted, log.withdrawn
        number = (
            newest.revision if versions.is_v2 else log.number if versions.is_covered and is_deployed else 0
        )
        self._due = number if versions.is_v2 else log.due_for(newest.resource.ranges, templates[0])
        self.note(bundle=number, templates=templates, hidden=tuple(hidden[:_MOST_HIDDEN]))
        self.note_running(versions)

    def note_running(self, versions: KnownVersions) -> None:
        """Record in the host's status the number of the log version from whose values the files on disk were
        rendered.
        """
        current, wanted = versions.saved.current, versions.wanted
        running = 0 if versions.files.hash else None
        if self.status.state == HostState.DONE and not versions.files.held:
            running = self.status.bundle
        elif current is not None and not versions.files.is_unfinished:
            if wanted is not None and wanted.equals_except_urgent(current):
                running = self.status.bundle
            elif versions.is_stable(current):
                running = versions.log.stable
        self.note(running=running)

    def note_rendered(self, files_hash: str) -> None:
        """Set ``since`` if the wanted bundle gives other files than the one that was rendered before.

        An empty hash means that it cannot be rendered, which counts as other files.
        """
        assert self._wanted is not None
        previous, self._rendered = self._rendered, (self._wanted, files_hash)
        if previous is None or previous[0].has_same_staged_writes(self._wanted):
            return
        has_other_values = previous[0].template != self._wanted.template or values_of(
            previous[0].staged
        ) != values_of(self._wanted.staged)
        has_other_files = (has_other_values or self._wanted.resource.trigger) and (
            not files_hash or files_hash != previous[1]
        )
        self.note(since=max(self._due, 1) if has_other_files else self.status.since or 1)

    def conclude(
        self, versions: KnownVersions, kind: ApplyKind, result: PassResult, blamed: Holds | None = None
    ) -> None:
        """Set the state in which a pass leaves the wanted bundle. While that waits, the state stays."""
        self.name_keys(versions)
        error = failure_text(result, versions.newest.resource)
        refusal = Refusal(self.status.refusal.parts if blamed is None else blamed)
        if isinstance(result, StoreError):  # That says nothing about the bundle.
            self.withdraw_request()
        elif error:
            self._move(HostState.REFUSED, kind)
            if isinstance(result, ProbeError):
                refusal = Refusal(refusal.parts, result.targets, result.is_rejected)
        elif isinstance(result, PassOutcome) and result.kind != WAITING:
            unrelated = self._unrelated_failures(result)
            error = "" if unrelated else result.findings.service
            self._move(HostState.DONE)
            self.note_health(is_down=bool(error), unrelated=unrelated)
        if self.status.state in (HostState.DONE, HostState.REFUSED):
            self.is_asked_to_retry = False
        self.note(error=error, refusal=refusal if error else Refusal())
        self.note_running(versions)

    # --- single facts ---

    def note(self, **fields: Any) -> None:
        """Set these fields of the host's status in memory, if any of them differs."""
        if any(getattr(self.status, name) != value for name, value in fields.items()):
            self.status = replace(self.status, **fields)

    def note_health(self, **fields: Any) -> None:
        """Set fields of the status's ``health``."""
        self.note(health=replace(self.status.health, **fields))

    def note_failing(self, names: Collection[str]) -> None:
        """Say which health checks and targets fail without the candidate, and may be cured by it."""
        failing = set(map(part_checked_by, names))
        self.note_health(failing=tuple(sorted(failing - self._untouched_parts() if failing else ())))

    def note_repaired(self, names: Collection[str]) -> None:
        """Say what the running attempt has made work, unless another bundle has come since its start."""
        attempt = self.attempt
        if attempt and attempt.kind is ApplyKind.CHANGE and attempt.bundle >= self._due:
            self.note_health(repaired=tuple(sorted(set(map(part_checked_by, names)))))


def _is_overridden(key: str, version: HostVersion) -> bool:
    """Whether the key is in a layer, and a later layer has a key of the same relative name."""
    for layer, later_layer in combinations(version.resource.layers, 2):
        if in_subtree(key, layer) and later_layer + key.removeprefix(layer) in version.entries:
            return True
    return False
