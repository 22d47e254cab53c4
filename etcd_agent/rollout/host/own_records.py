"""What a host tells its group about one resource, and the grant that it has got. Pure.

Each change of the host's status is a method here. ``publisher.py`` writes the records to the store.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from typing import Any

from etcd_agent.errors import ProbeError, StoreError
from etcd_agent.model.definitions import subtrees_of
from etcd_agent.model.gate import PassResult
from etcd_agent.model.results import HELD, ROLLED_BACK, WAITING, PassOutcome
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.blame import untouched_parts
from etcd_agent.rollout.host.outcomes import (
    ended_service_text,
    failure_text,
    has_kind,
    has_service_ended,
    is_change_blamed,
    is_healthy,
)
from etcd_fleet.protocol.codes import ApplyKind, GrantVerdict, HostState
from etcd_fleet.protocol.entries import (
    Entries,
    Revisions,
    in_subtree,
    keys_with_other_values,
    newest_put,
    revisions_of,
    values_of,
)
from etcd_fleet.protocol.parts import part_checked_by, writes_of
from etcd_fleet.protocol.progress import merge_changes
from etcd_fleet.protocol.records import (
    MOST_NAMES,
    Change,
    Exposure,
    Grant,
    HeldPart,
    HostFailure,
    HostStatus,
    PartPattern,
    Version,
)
from etcd_fleet.protocol.subtrees import KeySubtree, root_of, subtree_of, version_name

_MOST_CORRECTED = 100
"""A status names so many corrected keys. The next follow when the coordinator has freed these."""


@dataclass(slots=True)
class GrantInUse:
    """An attempt: a step that has claimed its grant and holds the slot. It can last for several passes."""

    grant: Grant
    kind: ApplyKind
    status: HostStatus
    """The host's status when it began, which names the version that is being tried."""
    revision: int
    bake_left_s: float


class OwnRecords:
    """The records that the store should have of one resource on this host."""

    def __init__(
        self, resource: Resource, member: str, host: str, first_ticket: int, wall: Callable[[], float]
    ) -> None:
        self.member = member
        self.host = host
        subtrees = {subtree.id: Version() for subtree in subtrees_of(resource)}
        self.status = HostStatus(ticket=first_ticket, subtrees=subtrees, policy=resource.rollout)
        self.exposure: Exposure | None = None
        self.unwritten_failure: HostFailure | None = None
        self.unwritten_exposure: Exposure | None = None
        """The exposure from before an upgrade, until it is written. Any other is created with the slot."""
        self.grant: Grant | None = None
        """The coordinator's latest grant, even if it answers an earlier ticket."""
        self.attempt: GrantInUse | None = None
        self.is_retry_due = False
        """An operator wants another attempt with the present version, although it was rolled back."""
        self.on_failure = ""
        """That setting of the group, as of the latest attempt."""
        self.named: HostVersion | None = None
        """The version whose subtrees the status names."""
        self._has_released_part = False
        self._rollout_of_files = 0
        self._has_tried = False
        """Since its start, the agent has tried a change, rolled back late, or been told to retry."""
        self._wall = wall
        self._last_rendered: HostVersion | None = None
        self._last_rendered_hash = ""
        self._present: HostVersion | None = None
        self._names: Mapping[str, Version] = {}
        self._first_puts: Entries = {}
        """The keys that are not last good. A put of the same value must not hide who has changed them."""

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
        self.status = replace(self.status, error="", blamed=())
        self._move(HostState.READY, kind)

    def ask_again(self) -> None:
        """Repeat the request with a new ticket, because its grant could not be used."""
        self._move(HostState.READY, self.status.request, new_ticket=True)

    def withdraw_request(self, *, new_ticket: bool = False) -> None:
        """Become PENDING, which gives an unused grant back. ``new_ticket`` voids any other grant too."""
        self._move(HostState.PENDING, new_ticket=new_ticket)

    def take_retry(self) -> None:
        """Stop refusing the present version if the grant asks for that."""
        if self.current_grant is not None and self.current_grant.is_retry:
            self.is_retry_due = self._has_tried = True
            self.note_crash({}, {}, "")
            self.withdraw_request(new_ticket=True)

    def retry_released(self, keys: Collection[str]) -> None:
        """Stop refusing the files of stopped keys that an operator has released, until the next attempt."""
        self._has_released_part |= bool(keys)
        self.is_retry_due |= self._has_released_part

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
        self.status = replace(
            status,
            state=state,
            request=request,
            ticket=ticket,
            waits_for=(),
            is_refusal_old=False,
            is_login_rejected=False,
        )

    # --- attempts ---

    def begin_attempt(self, grant: Grant, kind: ApplyKind, revision: int) -> None:
        """Note that a step has taken the slot with this grant."""
        if self._present is not None and self.has_crashed_with(self._present):
            grant = replace(grant, reload_bake_s=None)  # That time has been too short for these writes.
        self.attempt = GrantInUse(grant, kind, self.status, revision, bake_left_s=grant.bake_s)
        self.on_failure = grant.on_failure or self.on_failure
        self._has_released_part &= kind is not ApplyKind.CHANGE
        if kind is ApplyKind.CHANGE:
            self.note_crash({}, {}, "")
            self._has_tried = True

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
            self.exposure = self._after_bake(self.exposure, result, attempt.status)

    def _after_bake(self, exposure: Exposure, result: PassResult, status: HostStatus) -> Exposure:
        """Return the exposure with its bake's result. After a stopped service, say, the bake is repeated."""
        if is_healthy(result) or self._unrelated_failures(result, status):
            return replace(exposure, is_baking=False, has_baked=True)
        return (
            replace(exposure, is_baking=result.kind != ROLLED_BACK)
            if isinstance(result, PassOutcome)
            else exposure
        )

    def note_late_rollback(self, result: PassOutcome, resource: Resource) -> None:
        """Count a rollback against the present version, with which the service has crashed after its bake."""
        attempt = GrantInUse(
            Grant(rollout=self._rollout_of_files), ApplyKind.CHANGE, self.status, result.revision, 0
        )
        self.unwritten_failure = replace(self._failure_of(attempt, result, resource), is_late=True)
        self._has_tried = True

    def note_crash(self, failed: Revisions, restored: Revisions, error: str) -> None:
        """Say which writes a late rollback has taken out of the files, given the keys before and after it."""
        keys = sorted({key for key, _ in failed.items() ^ restored.items()})[:MOST_NAMES]
        writes = tuple(Change(failed.get(key, 0), (key,)) for key in keys)
        self.status = replace(self.status, crashed_with=writes, crash=error)

    def has_crashed_with(self, version: HostVersion) -> bool:
        """Whether the version has the writes of ``note_crash``."""
        writes, revisions = self.status.crashed_with, revisions_of(version.entries)
        return bool(writes) and all(revisions.get(each.keys[0], 0) == each.revision for each in writes)

    def _unrelated_failures(self, result: PassResult, status: HostStatus) -> tuple[str, ...]:
        """Return the parts that go on failing, if the change touches none of them and all else is well."""
        if not isinstance(result, PassOutcome) or not result.findings.unhealthy or self._present is None:
            return ()
        failing = tuple(map(part_checked_by, result.findings.failing_checks))
        is_unrelated = untouched_parts(self._present, status.keys).issuperset(failing)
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
            change=attempt.status.change,
            error=error,
            at=round(self._wall(), 3),
            retries=retries,
            rollout=attempt.grant.rollout,
            template=attempt.status.template,
        )

    def note_exposed_to(self, template: str) -> None:
        """Show that an exposed host runs these templates, although they have needed no attempt.

        After an undo they would otherwise look like a correction, which sends the change out again.
        """
        if self.exposure is not None and self.attempt is None and not self.exposure.is_baking:
            self.exposure = replace(self.exposure, template=template)

    def note_back_at_last_good(self) -> None:
        """Show that an exposed host runs the last good state again. The coordinator ends the exposure."""
        if self.exposure is not None:
            self.exposure = replace(self.exposure, is_baking=False, has_baked=False)

    # --- the present version ---

    def begin_pass(
        self,
        present: HostVersion,
        names: Mapping[str, Version] | None = None,
        *,
        is_v2: bool,
        has_deferred: bool = False,
    ) -> None:
        """Become PENDING for the present version if its staged keys, templates or subtrees are new.

        A change of urgent keys alone is named only when the pass ends, so the host keeps state and ticket.
        ``names``: its subtrees, with what tells of held parts.
        """
        self._present, self._names = present, names or present.subtrees
        status = self.status = replace(self.status, is_v2=is_v2, policy=present.resource.rollout)
        change = version_name(revisions_of(present.staged))
        is_same = (
            change == status.change
            and present.template == status.template
            and set(map(root_of, present.subtrees)) == set(map(root_of, status.subtrees))
        )
        is_store_restored = any(version.revision > present.revision for version in status.subtrees.values())
        if is_same and not is_store_restored:
            if any(version.held != status.held_revision for version in self._names.values()):
                self._name_subtrees()  # No grant comes before the coordinator has seen this.
            return
        self.is_retry_due = False
        self._name_subtrees()
        self.status = replace(
            self.status,
            change=change,
            template=present.template,
            error="",
            is_change=True,
            has_deferred=has_deferred,
            failing=None,
            repaired=(),
            blamed=(),
            refused_write=0,
            health_error="",
            has_urgent_keys=False,
        )
        self.withdraw_request(new_ticket=self.attempt is None)

    def _name_subtrees(self) -> None:
        """Put the present versions into the status. An unchanged one keeps its revision, to spare a write."""
        subtrees = {}
        # A subtree's id changes with its first and its last leased key.
        earlier = {root_of(subtree_id): version for subtree_id, version in self.status.subtrees.items()}
        for subtree_id, new in self._names.items():
            old = earlier.get(root_of(subtree_id), Version())
            has_same_holds = (old.held, old.in_store) == (new.held, new.in_store)
            if old.has_same_keys(new) and has_same_holds and old.revision <= new.revision:
                subtrees[subtree_id] = old
            else:
                subtrees[subtree_id] = replace(new, since=min(old.since, new.revision), after=old.after)
        self.status, self.named = replace(self.status, subtrees=subtrees), self._present

    def note_steady_keys(self, keys: Sequence[str]) -> None:
        """Name the keys that a program is still writing."""
        self._note(steady_keys=tuple(keys[:MOST_NAMES]))

    def note_differences(self, present: HostVersion, baseline: HostVersion | None) -> None:
        """Name the keys that differ from the baseline, and the roots whose change this host cannot test."""
        keys = keys_with_other_values(baseline.entries if baseline else {}, present.entries)
        shadowed: tuple[str, ...] = ()
        if baseline:
            shadowed = _shadowed_roots(present, keys)
            keys = _without_overridden_writes(keys, baseline, present)
        latest = {key: present.entries[key] for key in keys if key in present.entries}
        self._first_puts = latest | {
            key: first
            for key, first in self._first_puts.items()
            if key in latest and first.value == latest[key].value and first.mod_revision <= present.revision
        }
        changes = merge_changes([*writes_of(self._first_puts, keys), *writes_of(latest, keys)])
        self.status = replace(self.status, keys=tuple(keys), changes=changes, shadowed=shadowed)

    def note_rendered(self, present: HostVersion, files_hash: str) -> None:
        """Update ``Version.since`` if the present version gives other files than the one rendered before.

        An empty hash means that it cannot be rendered, which counts as other files.
        """
        previous, previous_hash = self._last_rendered, self._last_rendered_hash
        self._last_rendered, self._last_rendered_hash = present, files_hash
        if previous is None:
            self.status = replace(self.status, first_revision=present.revision)
        if files_hash and files_hash == previous_hash:
            return
        subtrees = {}
        for subtree_id, version in self.status.subtrees.items():
            since = _last_effective_write(subtree_of(subtree_id), previous, present, known=version.since)
            after = previous.revision if previous and since != version.since else version.after
            subtrees[subtree_id] = replace(version, since=since, after=after)
        self.status = replace(self.status, subtrees=subtrees)

    def conclude(self, present: HostVersion, kind: ApplyKind, result: PassResult) -> None:
        """Set the state in which a pass leaves the present version. While that waits, the state stays."""
        self._name_subtrees()
        error = failure_text(result, present.resource)
        if isinstance(result, StoreError):  # That says nothing about the version.
            self.withdraw_request()
        elif error:
            self._move(HostState.REFUSED, kind)
            self.status = replace(self.status, is_refusal_old=has_kind(result, HELD) and not self._has_tried)
            if isinstance(result, ProbeError):
                self.status = replace(
                    self.status, waits_for=result.targets, is_login_rejected=result.is_rejected
                )
        elif isinstance(result, PassOutcome) and result.kind != WAITING:
            unrelated = self._unrelated_failures(result, self.status)
            error = "" if unrelated else result.findings.service
            self._move(HostState.DONE)
            self.status = replace(self.status, is_down=bool(error), unhealthy_parts=unrelated)
        if self.status.state in (HostState.DONE, HostState.REFUSED):
            self.is_retry_due = False
        self.status = replace(self.status, error=error)

    # --- single facts ---

    def _note(self, **fields: Any) -> None:
        """Set fields of the status. Most passes change none, and need no copy of it."""
        if any(getattr(self.status, name) != value for name, value in fields.items()):
            self.status = replace(self.status, **fields)

    def note_forced(self, is_forced: bool) -> None:
        """Say whether a person has ordered the present version on this host."""
        self._note(is_forced=is_forced)

    def note_needs_stage(self, needs_stage: bool) -> None:
        """Say whether the host may run the present version only with a place in a stage."""
        self.status = replace(self.status, is_change=needs_stage)

    def note_applied(self, names: Mapping[str, str], current: HostVersion | None) -> None:
        """Say what the host runs: the names of its parts by root, and the revision of its newest key."""
        revision = newest_put(current.staged) if current else 0
        self.status = replace(self.status, applied=names, applied_revision=revision)

    def note_failing(self, names: Collection[str]) -> None:
        """Say which health checks and targets fail without the present version, and may be cured by it."""
        untouched = untouched_parts(self._present, self.status.keys) if names and self._present else set()
        self.status = replace(
            self.status, failing=tuple(sorted(set(map(part_checked_by, names)) - untouched))
        )

    def note_holds(
        self, patterns: tuple[PartPattern, ...], corrected: Revisions, *, holds_templates: bool
    ) -> None:
        """Say which parts the resource has, which held keys have other values, and if templates are held."""
        first = list(corrected.items())[:_MOST_CORRECTED]
        self._note(
            patterns=patterns,
            corrected=tuple(Change(at, (key,)) for key, at in first),
            holds_templates=holds_templates,
        )

    def note_released(self, names: Collection[str]) -> None:
        """Say which parts have waiting writes that pass their tests now."""
        self._note(released=tuple(sorted(names)))

    def note_health(self, promotion: int, error: str) -> None:
        """Answer the request for a promotion."""
        self._note(promotion=promotion, health_error=error)

    def note_urgent_keys(self, has_urgent_keys: bool) -> None:
        """Say whether the files are known to have the urgent keys, although the present version waits."""
        self._note(has_urgent_keys=has_urgent_keys)

    def note_left_out(self, keys: Collection[str]) -> None:
        """Say which keys only this host holds."""
        self._note(left_out=tuple(sorted(keys))[:MOST_NAMES])

    def note_dead_parts(self, names: Collection[str]) -> None:
        """Say which stopped parts have a last good target that accepts no connection."""
        self._note(dead_parts=tuple(sorted(names)))

    def note_refused_write(self, revision: int) -> None:
        """Name the write that causes the refusal of the present version."""
        self.status = replace(self.status, refused_write=revision)

    def note_blamed(self, parts: tuple[HeldPart, ...]) -> None:
        """Say for which parts the host refuses the present version."""
        self.status = replace(self.status, blamed=parts)

    def note_repaired(self, names: Collection[str]) -> None:
        """Say what the running attempt has made work, unless newer keys have come since its start."""
        attempt = self.attempt
        if attempt and attempt.kind is ApplyKind.CHANGE and attempt.status.change == self.status.change:
            self.status = replace(self.status, repaired=tuple(sorted(set(map(part_checked_by, names)))))

    def note_restore_error(self, error: str) -> None:
        """Say why the host cannot return to the last good state; "" if nothing keeps it from that."""
        self.status = replace(self.status, restore_error=error)

    def note_stale(self, is_stale: bool) -> None:
        """Say whether a key has changed that no pass has looked at.

        A quiet host would say so all the time. Readers compare its versions with the keys, except in v2.
        """
        is_needed = not self.status.is_quiet or self.status.is_v2
        self.status = replace(self.status, is_stale=is_stale and is_needed)

    def note_quiet(self) -> None:
        """Say that later statuses may come late."""
        self.status = replace(self.status, is_quiet=True)
        self.note_stale(self.status.is_stale)


def _shadowed_roots(present: HostVersion, changed_keys: Sequence[str]) -> tuple[str, ...]:
    """Return the roots with a changed key that a later layer overrides on this host."""
    hidden = [key for key in changed_keys if _is_overridden(key, present)]
    return tuple(root for root in present.resource.ranges if any(in_subtree(key, root) for key in hidden))


def _without_overridden_writes(keys: Sequence[str], baseline: HostVersion, present: HostVersion) -> list[str]:
    """Leave out each write whose keys are all overridden, with the change and without it.

    Such a write is meant for other hosts, so an undo for this one must not take it back.
    """
    visible = {key for key in keys if not (_is_overridden(key, baseline) and _is_overridden(key, present))}
    revisions = revisions_of(present.entries)
    visible_puts = {revisions[key] for key in visible if key in revisions}
    return [key for key in keys if key in visible or revisions.get(key) in visible_puts]


def _is_overridden(key: str, present: HostVersion) -> bool:
    """Whether the key is in a layer, and a later layer has a key of the same relative name."""
    for layer, later_layer in combinations(present.resource.layers, 2):
        if in_subtree(key, layer) and later_layer + key.removeprefix(layer) in present.entries:
            return True
    return False


def _last_effective_write(
    subtree: KeySubtree, previous: HostVersion | None, present: HostVersion, *, known: int
) -> int:
    """Return the revision of the subtree's last write that changed a file, given that the files differ.

    That is still the ``known`` one if the subtree's values are not the cause.
    """
    old = previous.staged_in(subtree) if previous else {}
    new = present.staged_in(subtree)
    if known and values_of(old) == values_of(new) and not present.resource.trigger:
        return known
    has_only_deletions = previous and old.keys() - new.keys() and newest_put(new) <= previous.revision
    # A deleted key leaves no revision; that of the read is the nearest one.
    if has_only_deletions:
        return present.revision
    # A new hold gives keys older values. An earlier deletion is then still the last write.
    return known if known > newest_put({**old, **new}) and new.keys() == old.keys() else newest_put(new)
