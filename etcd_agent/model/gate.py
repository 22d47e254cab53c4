"""The interface between the passes of an agent and its rollout group."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from etcd_agent.errors import AgentError
from etcd_agent.model.results import PassOutcome, Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.changes import HeldPart
from etcd_fleet.protocol.codes import ApplyKind as ApplyKind
from etcd_fleet.protocol.codes import WaitNotice

PassResult = PassOutcome | AgentError


@dataclass(frozen=True, slots=True)
class ApplyStep:
    """One apply. ``is_present``: of the host's newest bundle, not of an earlier version.

    ``skips_guards``: the guards about content do not apply. ``force``: as in ``apply --force``.
    """

    resource: Resource
    snapshot: Snapshot | None
    kind: ApplyKind
    is_present: bool = False
    skips_guards: bool = False
    skips_trigger: bool = False
    """The bundle has other values than the files, although the trigger may not have been put again."""
    force: bool = False
    only_bakes: bool = False
    """The service runs the files already, so the forced step does not reload it."""
    version: HostVersion | None = None
    """The version that ``resource`` and ``snapshot`` come from."""
    is_dry_run: bool = False
    """Only render, check and probe. The result is PLANNED, or the error that an apply would have."""
    only_renders: bool = False
    """Only render. The result is PLANNED with the hash of the files, or the error."""
    is_catching_up: bool = False
    """The last good state is newer than the host's files, so those were not undone, and are a way back."""
    is_undo: bool = False
    """A person's undo leads to this version, which is probed like a change."""
    is_retry: bool = False
    """An operator wants another try of what was rolled back."""
    only_checks_health: bool = False
    """Only run the health checks of the files on disk. The result is PLANNED, or their error."""
    surveyed: tuple[str, ...] = ()
    """Only connect to these targets of the files on disk. Dead targets are the result's failing checks."""


@dataclass(frozen=True, slots=True)
class HostFiles:
    """What is on the disk: the hash of the applied files ("": there are none), their keys and revision.

    ``is_unfinished``: an apply has replaced them, and has no result yet. ``is_held_by_hand``: an operator has
    rolled the present keys back.
    """

    hash: str = ""
    keys: Mapping[str, int] = field(default_factory=dict)
    revision: int = 0
    is_unfinished: bool = False
    is_missing: bool = False
    is_held_by_hand: bool = False
    is_service_stopped: bool = False
    """The agent is starting, and the service has not started yet."""
    hold_error: str = ""
    """Why the present keys were rolled back, if they are held."""
    version: HostVersion | None = None
    """The version of the applied files, if the resource has urgent keys and the apply knows the version."""
    old_files_fail: bool = False
    """At the latest failure, the service has failed with the old value too."""
    held: tuple[HeldPart, ...] = ()
    """The writes that only this host holds. The files lack them, whatever version a step has applied."""


class Gate(Protocol):
    """Chooses the version that a host applies, and gives it the group's permission for that.

    The methods are called from the thread of the resource's pass and must not wait for other hosts to change.
    A pass without permission ends as WAITING_SLOT. It starts again, with the newest keys, when the gate calls
    the ``wake(name)`` that it was made with (from any thread).
    """

    def reconcile(
        self,
        resource: Resource,
        snapshot: Snapshot | None,
        observe: Callable[[], HostFiles],
        apply: Callable[[ApplyStep], PassResult],
        *,
        force: bool = False,
    ) -> PassResult:
        """Run a pass: call ``apply`` for each of its steps. The other methods are called from within that."""

    def rendered(self, resource: Resource, files_hash: str) -> None:
        """Note that the step would lead to these files."""

    def is_exposed(self, resource: Resource) -> bool:
        """Whether the host has run a change of the resource that is not in the last good state yet."""

    def note_failing(self, resource: Resource, names: Collection[str]) -> None:
        """Note which health checks and targets fail with the files that the step would replace."""

    def note_repaired(self, resource: Resource, names: Collection[str]) -> None:
        """Note that these checks and targets have failed before the step, and work with its files."""

    def await_turn(self, resource: Resource) -> WaitNotice | None:
        """As ``acquire``, but without taking the slot: the host may now probe, and is not exposed yet."""

    def is_forced(self, resource: Resource, targets: Sequence[str]) -> bool:
        """Whether an operator has forced the step on the group although these targets fail."""

    def acquire(self, resource: Resource, revision: int) -> WaitNotice | None:
        """Ask for a slot, between check and swap.

        Returns None if this host holds a slot until the step ends, and otherwise why it must wait.

        Raises StoreError if the store cannot be reached; the pass is then repeated with backoff.
        """

    def bake(self, resource: Resource, baked_s: float) -> float | None:
        """The bake time that is left after another ``baked_s``. None: an undo interrupts it."""

    def close(self) -> None:
        """Leave the group, because the agent stops. The slots of running passes expire with their lease."""
