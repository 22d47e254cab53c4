"""The record of a rollout, and its transitions. Only the coordinator writes it. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from etcd_fleet.protocol.codes import Reason, RolloutPhase, RolloutResult
from etcd_fleet.protocol.records import MOST_CHANGES, MOST_NAMES, Change, HeldPart, PartPattern, Version
from etcd_fleet.protocol.subtrees import overlap, root_of
from etcd_fleet.protocol.template_names import text_hash


@dataclass(frozen=True, slots=True)
class Progress:
    """One rollout of one resource. The fields are flat, as they are stored.

    Lists of hosts are cut at ``MOST_NAMES``. Each transition returns a new record.
    """

    # --- which rollout it is ---

    resource: str = ""
    number: int = 0
    """Counts the resource's rollouts from 1. 0: there has been none."""

    # --- its state ---

    state: str = RolloutPhase.IN_PROGRESS
    """Its ``RolloutPhase``; DONE exactly if it has a result."""
    reason: str = ""
    """Why it is in that phase, for people."""
    reason_code: str = field(default=Reason.NONE, kw_only=True)
    """The same as a ``Reason``."""
    next: str = ""
    """The command that an operator is advised to run."""
    result: str = ""
    """Its ``RolloutResult``; "" while it is open."""

    # --- the change that it carries ---

    revision: int = 0
    """The revision of the write that began it; for templates, that of the group's keys at that time."""
    keys: tuple[str, ...] = ()
    """The keys whose values differ from the last good state."""
    has_all_keys: bool = False
    """``keys`` is known to be complete."""
    author: str = ""
    """The user who wrote ``revision``, if the store records that."""
    note: str = ""
    """The note of that write."""
    changes: tuple[Change, ...] = field(default=(), kw_only=True)
    """All writes that it carries, oldest first, with those of the rollouts that it has replaced."""
    deleted: tuple[str, ...] | None = field(default=None, kw_only=True)
    """The keys whose last write in ``changes`` is a deletion. None if too many, or from before 0.7.0."""
    key_list: str = field(default="", kw_only=True)
    """The name of the ``KeyList`` that completes ``keys`` and ``changes`` in the store."""

    # --- times, in seconds since the epoch; no time limit depends on them ---

    started: float = 0.0
    ended: float = 0.0
    """When it ended; 0 while it is open."""
    progressed: float = 0.0
    """When ``mark`` last changed."""

    # --- how far it is ---

    stage: int = 0
    """The index of the present stage; less than ``stages``."""
    stages: int = 1
    """The number of stages, with those of the canaries and of all hosts."""
    hosts: int = 0
    """How many hosts the change affects."""
    done: int = 0
    """How many of them have baked it. During an undo: how many still have it."""
    waiting: tuple[str, ...] = ()
    """The hosts that it waits for. After its end: those that wait to catch up."""
    failed: tuple[str, ...] = ()
    """The hosts that have rolled the change back or refuse it."""
    exposed: tuple[str, ...] = ()
    """The hosts that have run something other than the last good state."""
    dead: tuple[str, ...] = ()
    """The exposed hosts that are not alive."""
    extra_canary: str = field(default="", kw_only=True)
    """The member that was last given a place beyond the stage's size, for a change that no host had run."""
    rushed_by: str = field(default="", kw_only=True)
    """Who has sent it to all hosts at once, by ``promote --now``."""

    # --- what an undo takes back, and what tells a newer change from this one ---

    is_undone: bool = False
    """An undo is in force, or has ended the rollout."""
    has_failed: bool = field(default=False, kw_only=True)
    """A host has rolled it back. Unlike ``failed``, this outlasts a correction of the keys."""
    templates: tuple[str, ...] = ()
    """The text hashes of the templates, if these or the resource files have changed."""
    targets: Mapping[str, Version] = field(default_factory=dict)
    """The versions that differ from the last good state, by subtree id."""
    writes: Mapping[str, int] | None = field(default=None, kw_only=True)
    """For each root, the last write that changes a file. None if an earlier release wrote the record."""
    revisions: tuple[int, ...] = ()
    """The ``revision`` of the rollouts that it has replaced, and its own."""
    ended_revision: int = 0
    """The revision of the group's keys when it last ended."""
    undo_revision: int = 0
    """The revision of the latest request for an undo that was carried out."""
    dropped: tuple[Version, ...] = field(default=(), kw_only=True)
    """The last good versions that a person's undo has dropped, newest first, until a host has gone back."""

    # --- what has stopped it ---

    cause: str = field(default="", kw_only=True)
    """The first error, or else the undo."""
    blamed: tuple[HeldPart, ...] = field(default=(), kw_only=True)
    """The writes at fault. They are held as soon as another write would have to wait for them."""
    patterns: tuple[PartPattern, ...] = field(default=(), kw_only=True)
    """With ``blamed``: the patterns of the resource's parts."""
    overtaken: tuple[str, ...] = field(default=(), kw_only=True)
    """Those of its keys that are held now. The next rollout carries the other keys."""
    suspects: tuple[int, ...] = field(default=(), kw_only=True)
    """The revisions of the changes at fault, if an undo would take back other changes too."""
    stopped_changes: tuple[int, ...] = field(default=(), kw_only=True)
    """The revisions of the changes that have stopped an earlier rollout already."""
    corrections: tuple[int, ...] = field(default=(), kw_only=True)
    """The revisions of the latest writes that have replaced a held value. Their revert would restore it."""
    old_value_fails: bool = field(default=False, kw_only=True)
    """What it changes fails in the last good state too."""

    # --- what keeps a steady writer from starving the hosts ---

    replacements: int = field(default=0, kw_only=True)
    """How many running rollouts in a row were replaced on the way to this rollout."""
    is_repeated: bool = field(default=False, kw_only=True)
    """A host had taken one of those rollouts already."""
    is_pinned: bool = field(default=False, kw_only=True)
    """Newer writes wait for its end, instead of replacing it."""

    # --- earlier sizes of the group, so that hosts that come or go cannot release a change ---

    followers: int = 0
    """The most living hosts that it has concerned at once. It is blocked with fewer than half of them."""
    stage_hosts: int = 0
    """How many hosts lived when the stage began. Those that join later do not widen it."""
    known_hosts: int = 0
    """The most hosts that have had the resource since the rollout before. While some miss, pauses hold."""
    inherited: int | None = None
    """At least so many hosts count as exposed, with or without a record; see ``take_over``."""

    # --- bookkeeping ---

    mark: str = ""
    """An opaque text that changes with each progress. The deadline runs from its last change."""
    copies: str = ""
    """The hosts' ``last_good_prefix``, where an operator finds the values for an undo."""

    @property
    def is_open(self) -> bool:
        """Whether the rollout has begun and not ended."""
        return bool(self.number) and not self.result

    @property
    def is_running(self) -> bool:
        """Whether it is open and goes on by itself."""
        return self.is_open and self.state == RolloutPhase.IN_PROGRESS

    @property
    def defers_writes(self) -> bool:
        """Whether hosts may leave newer writes for the next rollout."""
        return self.is_open and self.is_pinned

    @property
    def read_revision(self) -> int:
        """The latest revision at which hosts have read the versions that it carries."""
        return max((target.revision for target in self.targets.values()), default=0)

    @property
    def rewritten_keys(self) -> set[str]:
        """The keys of which it carries three writes or more, as from a steady writer."""
        writes = Counter(key for change in self.changes for key in change.keys)
        return {key for key, count in writes.items() if count >= 3}

    @property
    def is_undo_in_force(self) -> bool:
        """Whether hosts are being sent back to the last good state, or are kept there."""
        return self.is_open and self.is_undone

    @property
    def is_undo_refused(self) -> bool:
        """Whether hosts could not go back, so that they all keep the rollout's change."""
        return self.reason_code == Reason.CANNOT_GO_BACK and not self.is_undone

    @property
    def is_open_or_completed(self) -> bool:
        """Whether the rollout has begun, and has not ended in a way that dropped its change."""
        return self.is_open or self.result == RolloutResult.COMPLETED

    @property
    def is_cut(self) -> bool:
        """Whether keys may be missing because their list was too long for the record's writer."""
        return len(self.keys) >= MOST_NAMES and not self.has_all_keys

    @property
    def last_stage(self) -> int:
        """The index of the stage of all hosts."""
        return self.stages - 1

    def may_delete(self, key: str) -> bool:
        """Whether its last write to the key is a deletion, as far as the record tells."""
        return self.deleted is None or key in self.deleted

    def is_touched_by(self, keys: Iterable[str]) -> bool:
        """Whether any of these keys or prefixes is in a subtree that it changes."""
        return any(
            overlap(key.rstrip("/"), root_of(subtree_id)) for key in keys for subtree_id in self.targets
        )

    def carries_template(self, name: str) -> bool:
        """Whether it is open, and rolls out templates with the same text as those of this name."""
        return self.is_open and text_hash(name) in self.templates

    # --- transitions ---

    def successor(
        self,
        resource: str,
        *,
        revision: int,
        known_hosts: int,
        copies: str,
        now: float,
    ) -> Progress:
        """Begin the next rollout, at its first stage.

        If this one is still open, its exposed hosts stay exposed, so the next one keeps its bounds for them.
        """
        replaced = self if self.is_open else Progress(inherited=0, deleted=())
        held = {each.revision for each in self.changes if set(each.keys) <= set(self.overtaken)}
        carried = tuple(each.revision for each in self.changes[-MOST_CHANGES:] if each.revision not in held)
        # A held change returns with a later write to its part, perhaps after many other rollouts.
        stopped = self.suspects or (sorted(held) if self.overtaken else carried if self.cause else ())
        return Progress(
            resource=resource,
            number=self.number + 1,
            revision=revision,
            has_all_keys=True,
            changes=tuple(change for change in replaced.changes if change.revision not in held),
            deleted=replaced.deleted,
            stopped_changes=tuple(sorted({*self.stopped_changes, *stopped})[-MOST_CHANGES:]),
            corrections=self.corrections,
            writes=replaced.writes,
            started=now,
            revisions=(*(each for each in replaced.revisions if each not in held), revision)[-MOST_NAMES:],
            stage_hosts=replaced.stage_hosts,
            known_hosts=known_hosts,
            inherited=replaced.inherited,
            copies=copies,
        )

    def carrying(
        self,
        keys: Iterable[str],
        targets: Mapping[str, Version],
        templates: tuple[str, ...],
        *,
        are_all_keys: bool,
    ) -> Progress:
        """Add changed keys to those that it lists, and take the newest versions as its change."""
        return replace(
            self,
            keys=tuple(sorted({*self.keys, *keys})),
            has_all_keys=self.has_all_keys and are_all_keys,
            targets=targets,
            templates=templates or self.templates,
        )

    def with_changes(self, changes: Iterable[Change]) -> Progress:
        """Add changes to those that it lists, and take author and note from the one that began it."""
        parts = (*changes, *self.changes)
        first = [part for part in parts if part.revision == self.revision]
        own = _merged([*first, Change(author=self.author, note=self.note)])
        return replace(self, changes=merge_changes(parts), author=own.author, note=own.note)

    def with_corrections(self, revisions: Iterable[int]) -> Progress:
        """Add to the writes that have replaced a held value."""
        return replace(self, corrections=tuple(sorted({*self.corrections, *revisions})[-MOST_NAMES:]))

    def with_deletions(self, keys: Collection[str] | None, *, put: Iterable[str] = ()) -> Progress:
        """Add to the deleted keys, None if unknown, and take out those that were put again."""
        deleted = None if keys is None or self.deleted is None else {*self.deleted, *keys}.difference(put)
        is_known = deleted is not None and len(deleted) <= MOST_NAMES
        return replace(self, deleted=tuple(sorted(deleted or ())) if is_known else None)

    def at_next_stage(self, *, living_hosts: int) -> Progress:
        """Begin the next stage, because the present one is over."""
        return replace(self, stage=self.stage + 1, stage_hosts=living_hosts)

    def promoted(self, *, to_all: bool, living_hosts: int, followers: int) -> Progress:
        """Begin the next stage or the last one at an operator's request, and stop missing absent hosts."""
        stage = self.last_stage if to_all else min(self.stage + 1, self.last_stage)
        return replace(
            self, stage=stage, stage_hosts=living_hosts, followers=followers, known_hosts=0, extra_canary=""
        )

    def in_phase(
        self,
        phase: RolloutPhase,
        reason: Reason,
        text: str,
        *,
        advice: str,
        waiting: Iterable[str],
        now: float,
    ) -> Progress:
        """Set the phase of an open rollout, and note whether it has made progress.

        Progress is another stage, another number of finished hosts, or the start or end of a pause or halt.
        """
        is_suspended = phase in (RolloutPhase.PAUSED, RolloutPhase.HALTED)
        mark = f"{is_suspended} {self.stage} {self.done}"
        return replace(
            self,
            state=phase,
            reason=text,
            reason_code=reason,
            next=advice,
            waiting=tuple(waiting)[:MOST_NAMES],
            mark=mark,
            progressed=self.progressed if mark == self.mark else now,
        )

    def ended_with(
        self, result: RolloutResult, reason: Reason, text: str, *, revision: int, now: float
    ) -> Progress:
        """End the rollout. Only a completed one goes on naming its failed hosts."""
        return replace(
            self,
            state=RolloutPhase.DONE,
            result=result,
            reason=text,
            reason_code=reason,
            next="",
            waiting=(),
            failed=self.failed if result is RolloutResult.COMPLETED else (),
            cause="" if result is RolloutResult.COMPLETED else self.cause,
            blamed=(),
            patterns=(),
            dropped=(),
            ended=now,
            ended_revision=revision,
        )

    def reopened_for_undo(
        self, request_revision: int, targets: Mapping[str, Version], templates: Iterable[str]
    ) -> Progress:
        """Put an undo of these versions and templates in force. An ended rollout is open again."""
        return replace(
            self,
            result="",
            ended=0.0,
            stage=0,
            is_undone=True,
            undo_revision=request_revision,
            inherited=0,
            overtaken=(),
            targets=targets,
            templates=tuple(sorted(templates)),
        )

    def resumed(self) -> Progress:
        """Lift the undo, so that the change begins again at the first stage."""
        return replace(
            self, is_undone=False, stage=0, extra_canary="", blamed=(), dropped=(), cause="", rushed_by=""
        )

    def for_history(self) -> Progress:
        """Drop what matters only while it is the latest rollout."""
        return replace(self, reason="", reason_code=Reason.NONE, targets={}, writes=None, corrections=())


def merge_changes(changes: Iterable[Change]) -> tuple[Change, ...]:
    """Return one write for each revision, oldest first, without the oldest of those that were overwritten."""
    parts: dict[int, list[Change]] = {}
    for change in changes:
        parts.setdefault(change.revision, []).append(change)
    return _without_overwritten([_merged(parts[revision]) for revision in sorted(parts)])


def _merged(parts: Sequence[Change]) -> Change:
    """Return one write with the keys of all its parts, and the first author and note that are known."""
    return Change(
        parts[0].revision,
        keys=tuple(sorted({key for part in parts for key in part.keys})),
        author=next((part.author for part in parts if part.author), ""),
        note=next((part.note for part in parts if part.note), ""),
    )


def _without_overwritten(changes: Sequence[Change]) -> tuple[Change, ...]:
    """Keep the newest ``MOST_CHANGES``, and each older write that is still the last one of a key."""
    last_writes = {key: change.revision for change in changes for key in change.keys}
    kept = {*last_writes.values(), *(change.revision for change in changes[-MOST_CHANGES:])}
    return tuple(change for change in changes if change.revision in kept)
