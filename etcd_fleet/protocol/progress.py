"""The record of a rollout, and its transitions. Only the coordinator writes it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace

from etcd_fleet.protocol.changes import MOST_NAMES, Change, HeldPart
from etcd_fleet.protocol.codes import Reason, RolloutPhase, RolloutResult
from etcd_fleet.protocol.records import MOST_CHANGES
from etcd_fleet.protocol.subtrees import overlap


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
    bundle: int = field(default=0, kw_only=True)
    """The number of the candidate that began it. Later candidates have changed no further file."""
    keys: tuple[str, ...] = ()
    """The keys that it changes."""
    has_all_keys: bool = False
    """``keys`` is known to be complete."""
    author: str = ""
    """The user who wrote ``revision``, if the store records that."""
    note: str = ""
    """The note of that write."""
    changes: tuple[Change, ...] = field(default=(), kw_only=True)
    """All writes that it carries, oldest first, with those of the rollouts that it has replaced."""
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
    testers: tuple[str, ...] = field(default=(), kw_only=True)
    """The hosts that have gone back from its newest writes. They are the first to try those again."""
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
    roots: tuple[str, ...] = field(default=(), kw_only=True)
    """The first roots of the subtrees that it changes."""
    ended_revision: int = 0
    """The revision of the group's keys when it last ended."""
    undo_revision: int = 0
    """The revision of the latest request for an undo that was carried out."""
    may_be_cancelled: bool = field(default=False, kw_only=True)
    """A person has undone keys that all hosts ran, and no host has shown yet that the old keys work."""

    # --- what has stopped it ---

    cause: str = field(default="", kw_only=True)
    """The first error, or else the undo."""
    blamed: tuple[HeldPart, ...] = field(default=(), kw_only=True)
    """The holds of its writes, while it is open. Readers fill this in from the ``GroupLog``."""
    overtaken: tuple[str, ...] = field(default=(), kw_only=True)
    """Those of its keys that were held when it ended."""
    suspects: tuple[int, ...] = field(default=(), kw_only=True)
    """The revisions of the changes at fault, if an undo would take back other changes too."""
    old_value_fails: bool = field(default=False, kw_only=True)
    """What it changes fails in the last good state too."""

    # --- earlier sizes of the group, so that hosts that come or go cannot release a change ---

    followers: int = 0
    """The most living hosts that it has concerned at once. It is blocked with fewer than half of them."""
    stage_hosts: int = 0
    """How many hosts lived when the stage began. Those that join later do not widen it."""
    readers: tuple[str, ...] = ()
    """Some hosts that had the resource when it began. One that lives without it shows its removal."""
    known_hosts: int = 0
    """The most hosts that have had the resource since the rollout before. While some miss, pauses hold."""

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

    def is_touched_by(self, keys: Iterable[str]) -> bool:
        """Whether any of these keys or prefixes is in a subtree that it changes."""
        return any(overlap(key.rstrip("/"), root) for key in keys for root in self.roots)

    # --- transitions ---

    def successor(self, resource: str, *, bundle: int, known_hosts: int, copies: str, now: float) -> Progress:
        """Begin the next rollout, at its first stage.

        If this one is still open, its exposed hosts stay exposed, so the next one keeps its bound for them.
        """
        return Progress(
            resource=resource,
            number=self.number + 1,
            bundle=bundle,
            started=now,
            stage_hosts=self.stage_hosts if self.is_open else 0,
            known_hosts=known_hosts,
            copies=copies,
        )

    def with_changes(self, changes: Iterable[Change]) -> Progress:
        """Add changes to those that it lists, and take author and note from the one that began it."""
        merged = merge_changes((*changes, *self.changes))
        own = next((change for change in merged if change.revision == self.revision), Change())
        return replace(self, changes=merged, author=own.author, note=own.note)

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
            may_be_cancelled=False,
            ended=now,
            ended_revision=revision,
        )

    def reopened_for_undo(self, request_revision: int) -> Progress:
        """Put an undo in force. An ended rollout is open again."""
        return replace(self, result="", ended=0.0, stage=0, is_undone=True, undo_revision=request_revision)

    def resumed(self) -> Progress:
        """Begin again at the first stage, because a person has retried the change."""
        return replace(
            self, is_undone=False, stage=0, extra_canary="", may_be_cancelled=False, cause="", rushed_by=""
        )

    def for_history(self) -> Progress:
        """Drop what matters only while it is the latest rollout."""
        return replace(self, reason="", reason_code=Reason.NONE)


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
