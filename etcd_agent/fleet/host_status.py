"""What a host tells its group about one resource: its status, its exposure and its failure. Pure."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from etcd_agent.errors import AgentError, HealthError, ReloadError, StoreError
from etcd_agent.fleet.records import (
    MOST_NAMES,
    Exposure,
    Failure,
    Grant,
    HostState,
    HostStatus,
    Verdict,
    Version,
)
from etcd_agent.fleet.report import public_error
from etcd_agent.fleet.subtrees import differing, name_of, subtree_of, subtrees_of
from etcd_agent.fleet.versions import HostVersion, revisions_of, values_of
from etcd_agent.model.gate import ApplyKind, PassResult
from etcd_agent.model.results import HELD, ROLLED_BACK, WAITING, PassOutcome
from etcd_agent.model.settings import Resource
from etcd_agent.store.keyspace import in_subtree


@dataclass(slots=True)
class ActiveGrant:
    """A grant that is being used, for the version that ``status`` names. ``rest_s``: of its bake time."""

    grant: Grant
    kind: ApplyKind
    status: HostStatus
    revision: int
    rest_s: float


class HostRecords:
    """The attributes are what the store should have; ``Membership`` writes them."""

    def __init__(self, resource: Resource, host: str, ticket: int, wall: Callable[[], float]) -> None:
        subtrees = {each.id: Version() for each in subtrees_of(resource)}
        self.status = HostStatus(ticket=ticket, subtrees=subtrees, policy=resource.rollout)
        self.exposure: Exposure | None = None
        self.failure: Failure | None = None
        self.active: ActiveGrant | None = None
        self.inherited: Exposure | None = None  # from 0.2.0, until it is written
        self.host, self._wall = host, wall
        self._rendered: tuple[HostVersion, str] | None = None

    def update(self, **fields: Any) -> None:
        if any(getattr(self.status, name) != value for name, value in fields.items()):
            self.status = replace(self.status, **fields)

    def move(self, state: HostState, request: str = "", *, anew: bool = False) -> None:
        """A new request, its end, and ``anew`` make all earlier grants invalid."""
        status = self.status
        is_other = (state, request) != (status.state, status.request)
        is_new = anew or (is_other and HostState.READY in (state, status.state) and self.active is None)
        self.update(state=state, request=request, ticket=status.ticket + is_new)

    def want(self, present: HostVersion, *, is_v2: bool) -> None:
        """A pass begins. Urgent keys alone are named only when it ends, so the host keeps its state."""
        change = name_of(revisions_of(present.staged))
        is_restored = any(each.revision > present.revision for each in self.status.subtrees.values())
        before = (self.status.change, self.status.template, self.status.subtrees.keys())
        self.update(is_v2=is_v2, policy=present.resource.rollout)
        if is_restored or before != (change, present.template, present.subtrees.keys()):
            self.name(present)
            self.update(change=change, template=present.template, error="", is_change=True)
            self.move(HostState.PENDING, anew=self.active is None)

    def name(self, present: HostVersion) -> None:
        subtrees = {}
        for key, new in present.subtrees.items():
            old = self.status.subtrees.get(key, Version())
            is_same = (old.name, old.urgent) == (new.name, new.urgent) and old.revision <= new.revision
            since = min(old.since, new.revision)
            subtrees[key] = old if is_same else replace(new, since=since, applied=old.applied)
        self.update(subtrees=subtrees)

    def compare(self, present: HostVersion, good: HostVersion | None) -> None:
        """Name the keys that differ from the last good state, and those that this host cannot test."""
        keys = differing(values_of(good.entries) if good else {}, values_of(present.entries))
        layers = present.resource.layers
        hidden = [
            key
            for index, layer in enumerate(layers)
            for key in keys
            if in_subtree(key, layer)
            and any(later + key.removeprefix(layer) in present.entries for later in layers[index + 1 :])
        ]
        shadowed = (top for top in present.resource.ranges if any(in_subtree(key, top) for key in hidden))
        self.update(keys=tuple(keys[:MOST_NAMES]), shadowed=tuple(shadowed) if good else ())

    def rendered(self, present: HostVersion, files_hash: str) -> None:
        """Note for each subtree the last write that changed a file. "": it cannot be rendered."""
        before, before_hash = self._rendered or (None, "")
        self._rendered = present, files_hash
        if before is None:
            self.update(first_revision=present.revision)
        if files_hash and files_hash == before_hash:
            return
        subtrees = dict(self.status.subtrees)
        for key, version in subtrees.items():
            select = subtree_of(key).select
            old, new = select(before.staged if before else {}), select(present.staged)
            if values_of(old) != values_of(new) or not version.since or present.resource.trigger:
                put = max(revisions_of(new).values(), default=0)
                is_deletion = before and old.keys() - new.keys() and put <= before.revision
                subtrees[key] = replace(version, since=present.revision if is_deletion else put)
        self.update(subtrees=subtrees)

    def end_attempt(self, result: PassResult | None, resource: Resource) -> None:
        """The step that has used the grant is over. None: it was given up."""
        active, self.active = self.active, None
        if active is None:
            return
        self.move(HostState.PENDING, anew=True)
        if result is None or active.grant.verdict != Verdict.GO:
            return
        if _is_blamed(result):
            retries, tried = not isinstance(result, PassOutcome) or result.retry, active.status
            self.failure = Failure(
                self.host, resource.name, active.revision, tried.change, error_of(result, resource),
                round(self._wall(), 3), retries, active.grant.rollout, tried.template,
            )  # fmt: skip
        if self.exposure is not None and active.kind is ApplyKind.CHANGE and isinstance(result, PassOutcome):
            has_baked = is_running(result)
            is_baking = not has_baked and result.kind != ROLLED_BACK
            self.exposure = replace(
                self.exposure, is_baking=is_baking, has_baked=has_baked or self.exposure.has_baked
            )

    def conclude(self, present: HostVersion, kind: ApplyKind, result: PassResult) -> None:
        """A pass ends with this result for the present version."""
        self.name(present)
        error = error_of(result, present.resource)
        if isinstance(result, StoreError):
            self.move(HostState.PENDING)
        elif error:
            self.move(HostState.REFUSED, kind)
        elif isinstance(result, PassOutcome) and result.kind != WAITING:
            self.move(HostState.DONE)
            self.update(is_down=bool(error := result.findings.service))
        applied, is_done = self.status.applied, self.status.state == HostState.DONE
        subtrees = {
            key: replace(each, applied=each.name if is_done else applied.get(subtree_of(key).top, ""))
            for key, each in self.status.subtrees.items()
        }
        self.update(error=error, subtrees=subtrees)


def is_running(result: PassResult) -> bool:
    """Whether the service has loaded the files of the step, and is healthy."""
    return (
        isinstance(result, PassOutcome)
        and result.kind not in (ROLLED_BACK, HELD)
        and not (result.findings.service or result.findings.held)
    )


def error_of(result: PassResult, resource: Resource) -> str:
    if isinstance(result, AgentError):
        error = str(result) or "failed"
    else:
        error = result.error or "rolled back" if result.kind in (ROLLED_BACK, HELD) else result.findings.held
    return public_error(error, sensitive=resource.sensitive)


def _is_blamed(result: PassResult) -> bool:
    """After any other error, a busy service included, the old files are still in force."""
    if isinstance(result, PassOutcome):
        return result.kind == ROLLED_BACK and not result.blameless
    return type(result) in (ReloadError, HealthError)
