"""The codes in the fleet's records. Programs decide by these; the texts beside them are only for people.

The values are stored, so they never change. Records hold them as plain strings, because a later release may
write one that is unknown here: compare a record's field with ``==``, not with ``is``.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple


class State(StrEnum):
    """The state of a resource on a host, named as in OpAMP's remote configuration status."""

    UNKNOWN = "UNKNOWN"
    PENDING = "PENDING"
    WAITING_SLOT = "WAITING_SLOT"
    WAITING_PROBE = "WAITING_PROBE"
    APPLYING = "APPLYING"
    APPLIED = "APPLIED"
    FAILED = "FAILED"
    ROLLED_BACK = "ROLLED_BACK"
    DRIFTED = "DRIFTED"
    NOT_RUNNING = "NOT_RUNNING"


class ApplyKind(StrEnum):
    """Why a host of a group applies a version. That decides what it has to wait for."""

    FIRST_FILES = "first files"
    """It has no files, or has lost one. It waits for nothing."""
    URGENT = "urgent"
    """Only urgent keys differ. It waits for nothing, unless it restarts a service that still works."""
    RESTORE = "restore"
    """It returns to the last good state, or catches up with it. It needs a slot."""
    REPAIR = "repair"
    """The version is the one that it runs, but a file may differ. It needs a slot."""
    CHANGE = "change"
    """The version is untested. It needs a slot, and a place in the present stage."""


class HostState(StrEnum):
    """How far a member of a group is with the present version of a resource."""

    STARTING = "starting"
    """It has not read its keys yet."""
    PENDING = "pending"
    """It has the keys, and has neither a result nor a request for them."""
    READY = "ready"
    """Its new files have passed their checks. It waits for a grant, or is using one."""
    DONE = "done"
    """Its files are those of the present version."""
    REFUSED = "refused"
    """It cannot render the version, a check has failed, or it has rolled the version back."""


class GrantVerdict(StrEnum):
    """The coordinator's answer to a host that has asked to change its files."""

    WAIT = "wait"
    GO = "go"
    """Take the slot, apply and bake, unless the group has been halted meanwhile."""
    BACK = "back"
    """Take the slot and return to the last good state, without bake time and in spite of a halt."""


class WaitReason(StrEnum):
    """Why a host may not change its files yet."""

    NO_ANSWER = "no answer"
    KEYS = "keys"
    """It has not read the newest keys."""
    STAGE = "stage"
    """Its stage has not begun."""
    SLOT = "slot"
    PAUSED = "paused"
    BLOCKED = "blocked"
    HALTED = "halted"
    OTHER = "other"
    """A coordinator of another release has given a reason that is unknown here."""

    @property
    def is_rollout_stopped(self) -> bool:
        """Whether the rollout stands still. It goes on when a person acts, or when the cause ends."""
        return self in (WaitReason.PAUSED, WaitReason.BLOCKED, WaitReason.HALTED)


class WaitNotice(NamedTuple):
    """Why a host waits: a code for programs, and a line for people."""

    reason: WaitReason
    text: str


class HaltedBy(StrEnum):
    """Who has halted a group."""

    AGENT = "agent"
    """The coordinator, after too many failures. The halt ends when they no longer count."""
    OPERATOR = "operator"
    """A person. The halt ends only with ``rollout resume``."""


class RolloutPhase(StrEnum):
    """The state of a rollout, as docs/how-to/rollouts.md describes it."""

    DONE = "done"
    IN_PROGRESS = "in progress"
    PAUSED = "paused"
    BLOCKED = "blocked"
    HALTED = "halted"


class Reason(StrEnum):
    """Why a rollout is in its phase."""

    NONE = ""
    """There is nothing to say, or the coordinator is of a release without these codes."""

    # In progress
    STAGE_RUNNING = "stage running"
    UNDOING = "undoing"
    """Hosts are on their way back. After the deadline the rollout is blocked for the same reason."""
    UNREPORTED = "unreported"
    """The keys are newer than any host has reported. Only readers find this; it is never stored."""

    # Paused
    STAGE_DONE = "stage done"

    # Blocked
    HOST_DIED = "host died"
    HOST_REFUSES = "host refuses"
    HOST_UNHEALTHY = "host unhealthy"
    """After its bake time."""
    PROBE_FAILS = "probe fails"
    SERVICE_FAILS = "service fails"
    """With the old value too."""
    CANARY_DEAD = "canary dead"
    TOO_FEW_HOSTS = "too few hosts"
    STAGE_FULL = "stage full"
    UNTESTED = "untested"
    DEADLINE = "deadline"
    NO_COORDINATOR = "no coordinator"
    """Only readers find this; it is never stored."""

    # Halted
    ROLLED_BACK = "rolled back"
    GROUP_HALTED = "group halted"
    """By an operator, or by the failures of another resource."""
    CANNOT_GO_BACK = "cannot go back"
    UNDONE = "undone"
    """It remains the reason when the undone rollout has ended."""

    # Done
    HOSTS_LEFT_OUT = "hosts left out"
    WITHDRAWN = "withdrawn"
    ABANDONED = "abandoned"


class RolloutResult(StrEnum):
    """How a rollout has ended."""

    COMPLETED = "completed"
    """Its version has become the last good one."""
    UNDONE = "undone"
    REPLACED = "replaced"
    """The rollout of a newer change has taken its place."""
    WITHDRAWN = "withdrawn"
    """The keys and templates give the last good files again."""
    ABANDONED = "abandoned"
    """No living host has the resource."""
