"""One resource on this host, as its group sees it: which keys it wants, which it has, and its turn. Pure."""

from __future__ import annotations

from dataclasses import dataclass, replace

from etcd_agent.fleet.last_good import Entries, revisions_of
from etcd_agent.fleet.records import MOST_NAMES, Failure, Part, Position, Step, Turn
from etcd_agent.fleet.subjects import Revisions, name_of, subjects_of, urgent_of
from etcd_agent.model.results import Snapshot, Standing
from etcd_agent.model.settings import Resource
from etcd_agent.store.apis import is_of_v2


@dataclass(slots=True)
class Use:
    """A turn that is being used, for the keys ``entries`` of ``change``. ``rest_s``: of its bake time."""

    turn: Turn
    change: str
    revision: int
    entries: Entries
    rest_s: float


class Track:
    """``position`` is what the store should have, ``written`` what it has. ``in_force``: the keys of the
    files, if this process has seen them."""

    def __init__(self, resource: Resource, ticket: int) -> None:
        self.resource = resource
        self.subjects = subjects_of(resource)
        parts = dict.fromkeys(self.subjects, Part())
        self.position = Position(ticket=ticket, parts=parts, policy=resource.rollout)
        self.written: Position | None = None
        self.present = Snapshot(0, 0, {})
        self.standing = Standing()
        self.in_force: Entries = {}
        self.use: Use | None = None
        self.failure: Failure | None = None  # to be recorded
        self.has_failed = True  # the store may have a failure of this host
        self.has_attempt = True  # likewise
        self.is_asking = False
        self.is_interrupted = False
        self.unsaved = False
        self.claim_by = self.repeat_at = self.return_again_at = float("inf")

    def observe(self, resource: Resource, snapshot: Snapshot | None, standing: Standing) -> None:
        before = self.position
        seen_at = self.present.revision or standing.revision
        self.resource, self.standing = resource, standing
        if snapshot is None and not self.present.revision:
            return
        self.present = snapshot = snapshot or self.present
        revisions = revisions_of(snapshot.entries)
        if (
            resource.trigger
            and standing.keys is not None
            and resource.prefix + resource.trigger not in revisions
        ):
            revisions = dict(standing.keys)  # without its trigger the resource stays as it is
        has = self.names(standing.keys)
        parts = {}
        for subject, name in self.names(revisions).items():
            part = before.parts[subject]
            if part.name != name or part.revision > snapshot.revision:  # the latter after a restore
                changed = max(self.subjects[subject].select(revisions).values(), default=0)
                part = Part(name, snapshot.revision, changed if changed > seen_at else snapshot.revision)
            parts[subject] = replace(part, has=has.get(subject, ""))
        gated = self._gated(revisions)
        change, applied = name_of(gated), self._gated(standing.keys or {})
        self.position = replace(
            before, change=change, parts=parts, is_v2=is_of_v2(snapshot), policy=resource.rollout
        )
        if change != before.change:
            keys = sorted(key for key in gated.keys() | applied.keys() if gated.get(key) != applied.get(key))
            self.position = replace(self.position, keys=tuple(keys[:MOST_NAMES]), error="")
            if not self.is_applied:
                self.position = replace(self.position, took=0)
            self.move(Step.PENDING, anew=self.use is None)
        for entries in (snapshot.entries, *([self.use.entries] if self.use else ())):
            if standing.keys is not None and self._gated(revisions_of(entries)) == applied:
                self.unsaved = self.unsaved or any(has[each] != before.parts[each].has for each in has)
                self.in_force = entries

    def names(self, revisions: Revisions | None) -> dict[str, str]:
        """Of the versions among these keys, by subject."""
        return {} if revisions is None else {key: each.name(revisions) for key, each in self.subjects.items()}

    def _gated(self, revisions: Revisions) -> Revisions:
        urgent = urgent_of(self.resource, revisions)
        return {key: at for key, at in revisions.items() if key not in urgent} if urgent else revisions

    @property
    def wanted(self) -> dict[str, str]:
        return {subject: part.name for subject, part in self.position.parts.items()}

    @property
    def is_applied(self) -> bool:
        """Whether the present keys are in force, apart from urgent ones."""
        return self.standing.keys is not None and not self.position.lacks_keys

    @property
    def has_urgent_work(self) -> bool:
        """Whether urgent keys have changed, or a pass for them is unfinished."""
        standing, resource = self.standing, self.resource
        if not resource.rollout.urgent or standing.keys is None or standing.is_held_by_hand:
            return False
        if standing.target is not None and self.names(standing.target) == self.names(standing.keys):
            return True
        on_disk = standing.keys if standing.target is None else standing.target
        return urgent_of(resource, on_disk) != urgent_of(resource, revisions_of(self.present.entries))

    def move(self, step: Step, *, anew: bool = False) -> None:
        """``anew``: no turn that was given so far is valid any longer."""
        position = self.position
        is_new = anew or (self.use is None and step != position.step and Step.READY in (step, position.step))
        self.position = replace(position, step=step, ticket=position.ticket + is_new)

    def bake(self, baked_s: float) -> float | None:
        """See ``Gate.bake``."""
        use = self.use
        if use is None:
            return 0.0
        use.rest_s -= baked_s
        if use.rest_s <= 0:
            use.rest_s = use.turn.bake_s  # for newer files of the same pass
            return 0.0
        return None if self.is_interrupted else use.rest_s

    def with_urgent(self, entries: Entries) -> Snapshot:
        """Earlier keys with the present urgent ones. Schemas may have changed since, so only those of the
        urgent keys apply."""
        present = self.present
        urgent = urgent_of(self.resource, present.entries)
        old = {key: entry for each in self.subjects.values() for key, entry in each.select(entries).items()}
        schemas = {
            prefix: schema
            for prefix, schema in present.schemas.items()
            if any(key == prefix or key.startswith(f"{prefix}/") for key in urgent)
        }
        return Snapshot(present.cluster_id, present.revision, {**old, **urgent}, schemas)
