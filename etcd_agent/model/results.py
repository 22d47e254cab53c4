"""What the agent reads, plans, does and reports: frozen, comparable, free of I/O.

Keys become a ``Snapshot`` (one revision, never a mixture). Rendering makes ``RenderedFile``s, planning makes
``Action``s, a pass ends in a ``PassOutcome``, and hooks receive an ``Event`` for it. ``gate.py`` is
the interface of the fleet. Times are seconds in fields that end in ``_s``.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import Any

from etcd_agent.errors import SEE_THE_LOG, Message, public_part
from etcd_agent.model.blame import Verdict
from etcd_agent.model.protection import Protection
from etcd_fleet.protocol.changes import HeldPart
from etcd_fleet.protocol.codes import State as State
from etcd_fleet.protocol.codes import WaitReason
from etcd_fleet.protocol.entries import Entry as Entry
from etcd_fleet.protocol.entries import in_subtree
from etcd_fleet.protocol.reports import HeldReport


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Keys (absolute) of some ranges, all at ``revision`` of the cluster ``cluster_id``.

    ``schemas`` are the JSON Schemas in force, by the prefix whose values they describe; their revision
    may be different. ``opened``: the keys whose values are the secrets of sealed values.
    """

    cluster_id: int
    revision: int
    entries: Mapping[str, Entry]
    schemas: Mapping[str, Entry] = field(default_factory=dict)
    opened: frozenset[str] = frozenset()

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickles columns instead of one object for each key, which takes a twentieth of the time."""
        keys = (*_columns(self.entries), *_columns(self.schemas))
        return _snapshot_of, (self.cluster_id, self.revision, self.opened, *keys)

    @property
    def data_revision(self) -> int:
        """The newest change among these keys. Unlike ``revision``, it increases only with one of them."""
        return max(map(attrgetter("mod_revision"), self.entries.values()), default=0)

    def with_entries(self, entries: Mapping[str, Entry], *, checked: Collection[str]) -> Snapshot:
        """Return the snapshot with other entries, and only with the schemas of the ``checked`` keys."""
        schemas = {
            root: each for root, each in self.schemas.items() if any(in_subtree(key, root) for key in checked)
        }
        return replace(self, entries=entries, schemas=schemas)

    def revisions(self) -> dict[str, int]:
        """The revision of each key's last change."""
        return {key: entry.mod_revision for key, entry in self.entries.items()}


NO_KEYS = Snapshot(0, 1, {})
"""For a resource without keys, which needs no store. Revision 0 would mean that nothing was applied."""


def _columns(entries: Mapping[str, Entry]) -> tuple[list[Any], ...]:
    values = entries.values()
    return (
        list(entries),
        [entry.value for entry in values],
        [entry.mod_revision for entry in values],
        [entry.leased for entry in values],
    )


def _snapshot_of(cluster_id: int, revision: int, opened: frozenset[str], *columns: Iterable[Any]) -> Snapshot:
    entries, schemas = (
        dict(zip(keys, map(Entry, *fields), strict=True)) for keys, *fields in (columns[:4], columns[4:])
    )
    return Snapshot(cluster_id, revision, entries, schemas, opened)


@dataclass(frozen=True, slots=True)
class RenderedFile:
    """A file as it should be.

    None for mode, uid or gid: keep the file's value (0644 and the agent's user for a new file).
    ``own_part``: if others write the file too, the part of its content that comes from the keys.
    ``needs_keys`` is false if its template has listed no keys, and had a default for each value that it read.
    ``has_secret``: it has an opened value, or is the copy of a private key. It is then ``sensitive`` too.
    """

    dest: str
    content: bytes
    mode: int | None = None
    uid: int | None = None
    gid: int | None = None
    sensitive: bool = False
    template: int = 0
    warnings: tuple[str, ...] = ()
    own_part: bytes | None = None
    needs_keys: bool = field(default=True, compare=False)
    has_secret: bool = False


@dataclass(frozen=True, slots=True)
class FileState:
    """A file as it is on disk.

    ``attributes`` are extended attributes to set with it (none: keep those of the replaced file). They are
    ignored when two states are compared.
    """

    content: bytes
    mode: int
    uid: int
    gid: int
    attributes: tuple[tuple[str, bytes], ...] = field(default=(), compare=False)


class ActionKind(enum.StrEnum):
    CREATE = "create"
    REPLACE = "replace"
    ATTRIBUTES = "attributes"
    REMOVE = "remove"


@dataclass(frozen=True, slots=True)
class Action:
    """One change of one file.

    ``content``, ``mode``, ``uid``, ``gid`` are the file afterwards (None: removed).
    """

    kind: ActionKind
    dest: str
    before: FileState | None
    after: FileState | None
    sensitive: bool = False


@dataclass(frozen=True, slots=True)
class StagedFile:
    """A file that is being checked: ``path`` holds the future content of ``dest``."""

    dest: str
    path: str
    changed: bool


@dataclass(frozen=True, slots=True)
class Staged:
    """The staged files of a resource, and the destinations that would be removed."""

    directory: str
    files: tuple[StagedFile, ...]
    removed: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Applied:
    """The files on disk of a resource when it is reloaded and its health is checked.

    ``action`` is what the changed templates require, None if they leave it to ``[reload]``. ``keys`` are the
    (absolute) keys that differ from the previous apply. ``resources`` names the resources that a reload
    covers: one command or unit may be reloaded once for several. ``was_running`` and ``was_stopped`` name
    the observed services by their state before the change.

    ``files`` are all destinations of the resource, and ``changed`` the new, changed and deleted ones.
    ``rollback``: these are the old files again, and ``keys`` is empty. ``overrides``: the keys that have a
    lease now and had a value without one. They are settings, not registrations.

    ``planned``: for a health check before a change, the files that are about to change. The checks of other
    files may then be left out. If it is empty, all checks are wanted.
    """

    revision: int
    files: tuple[str, ...]
    changed: tuple[str, ...]
    rollback: bool = False
    action: str | None = None
    keys: tuple[str, ...] = ()
    resources: tuple[str, ...] = ()
    was_running: tuple[str, ...] = ()
    was_stopped: tuple[str, ...] = ()
    overrides: tuple[str, ...] = ()
    planned: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Problem:
    """A plugin's refusal: one line for a person, and the key or file at fault.

    ``check`` names one of a plugin's several health checks, so that its failure does not hide another's.
    ``is_starting``: whether the answer to a health check is that of a service that is still starting; None
    if it does not tell. A service that has started does not get the rest of its time to start.
    ``public`` is what reports say of a failing health check if the resource is sensitive. It must have no
    part of a value. By default, they name the check.
    """

    message: str
    where: str = ""
    check: str = ""
    is_starting: bool | None = None
    public: str = field(default="", compare=False, repr=False, kw_only=True)

    def __str__(self) -> str:
        text = f"{self.where}: {self.message}" if self.where else self.message
        return Message(text, self.public or (self.check and f"the check of {self.check} fails"))


@dataclass(frozen=True, slots=True)
class Event:
    """An event of a resource.

    ``kind`` is planned, written (the reload is yet to come), applied, unchanged, waiting, drifted, failed,
    rolled_back or resumed. ``repeated`` counts consecutive repeats of the same event.
    """

    kind: str
    resource: str
    revision: int
    changed: tuple[str, ...] = ()
    detail: str = ""
    duration_s: float = 0.0
    repeated: int = 0


class OutcomeKind(enum.StrEnum):
    """How a pass has ended. The values are those of events, metrics and the audit log."""

    APPLIED = "applied"
    """New files are in force."""
    UNCHANGED = "unchanged"
    RESUMED = "resumed"
    """Work that an earlier pass had left is done."""
    WRITTEN = "written"
    """The files are replaced, and a later pass reloads."""
    WAITING = "waiting"
    """The rollout group does not permit the change yet."""
    DRIFTED = "drifted"
    """Files were changed outside the agent, and stay so."""
    ROLLED_BACK = "rolled_back"
    HELD = "held"
    """The same content was rolled back before, and is not tried again now."""
    PLANNED = "planned"
    """With ``noop``: nothing was done."""


APPLIED = OutcomeKind.APPLIED
UNCHANGED = OutcomeKind.UNCHANGED
RESUMED = OutcomeKind.RESUMED
WRITTEN = OutcomeKind.WRITTEN
WAITING = OutcomeKind.WAITING
DRIFTED = OutcomeKind.DRIFTED
ROLLED_BACK = OutcomeKind.ROLLED_BACK
HELD = OutcomeKind.HELD
PLANNED = OutcomeKind.PLANNED


@dataclass(frozen=True, slots=True)
class Findings:
    """Where keys, files and service still disagree after a pass."""

    held: str = ""
    """Why the present keys are held, although the pass has succeeded with other files."""
    awaits: str = ""
    """What the present keys wait for."""
    warnings: tuple[str, ...] = ()
    """What plugins had to leave out of the files."""
    drift: tuple[str, ...] = ()
    """What was changed outside the agent."""
    service: str = ""
    """Why the service is no test of the files: it is not running, or was unhealthy before them."""
    unhealthy: str = ""
    """The message of a health check that failed before the change and still fails."""
    has_service_ended: bool = False
    """A service that ran before the last change has no process now."""
    failing_checks: tuple[str, ...] = ()
    """The health checks behind a rollback or ``unhealthy``. The check of a part has the part's name."""
    held_parts: tuple[HeldPart, ...] = ()
    """The parts that keep their last good keys. The rest of the outcome is about the other parts."""
    is_crashing: bool = False
    """A service has failed, or is in a loop of restarts."""

    @property
    def service_problem(self) -> str:
        """One line about ``service`` for a person; "" if there is no problem."""
        if not self.service:
            return ""
        cause = f": {self.unhealthy}" if self.unhealthy else ""
        public = public_part(self.unhealthy) or f"a service is stopped or has failed; {SEE_THE_LOG}"
        return Message(*(f"the files are written, but {each}" for each in (self.service + cause, public)))


@dataclass(frozen=True, slots=True)
class PassOutcome:
    """The result of a pass without an exception.

    ``error`` is why it was rolled back or is held, ``verdict`` what is to blame for a rollback. ``hash``
    identifies the files now on disk.
    """

    kind: OutcomeKind
    revision: int
    changed: tuple[str, ...] = ()
    detail: str = ""
    error: str = ""
    reloaded: bool = False
    hash: str = ""
    verdict: Verdict | None = None
    findings: Findings = Findings()
    is_late: bool = field(default=False, kw_only=True)
    """The rollback is of files that an earlier pass has applied."""
    is_urgent: bool = field(default=False, kw_only=True)
    """Since the pass before, only keys that programs keep up to date have changed."""
    wait_reason: WaitReason | None = None
    """Why the rollout group has not permitted the change; ``detail`` has it in words.

    With another kind than WAITING, the host has applied the keys up to ``revision``, and newer ones wait.
    """

    @property
    def retry(self) -> bool:
        """Whether content that was rolled back may get another attempt."""
        return self.verdict in (Verdict.SERVICE, Verdict.SUSPECT)

    @property
    def blameless(self) -> bool:
        """Whether a rollback does not count for the rollout group."""
        return self.verdict is Verdict.SERVICE

    def with_findings(self, **found: Any) -> PassOutcome:
        if all(getattr(self.findings, name) is value for name, value in found.items()):
            return self
        return replace(self, findings=replace(self.findings, **found))


@dataclass(frozen=True, slots=True)
class ResourceStatus:
    """The status of a resource: ``revision`` is the last one applied, ``hash`` that of its files.

    ``since`` is the time of the last change of ``state``, in seconds since the epoch. ``waiting`` says
    briefly what the next pass waits for ("settling", "slot: 2 of 2 taken"; "" for nothing), and
    ``due_at`` until when (seconds since the epoch, 0 if unknown). ``drift`` names files that were changed
    outside the agent. ``warnings`` are what plugins had to leave out of the files.
    """

    name: str
    state: State = State.UNKNOWN
    revision: int = 0
    since: float = 0.0
    error: str = ""
    reload_pending: bool = False
    passes: int = 0
    changes: int = 0
    hash: str = ""
    waiting: str = ""
    due_at: float = 0.0
    drift: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    is_store_replaced: bool = False
    """``error`` is the refusal of another cluster, or of an older copy of the store."""
    held: tuple[HeldReport, ...] = ()
    """The parts that keep their last good keys. ``revision`` is then that of the other parts."""
    other_parts: State | None = None
    """With ``held``: the state that the resource would have without those parts."""
    failing_checks: tuple[str, ...] = ()
    is_crashing: bool = False
    protection: Protection | None = None
    """None before the first pass."""

    @property
    def held_text(self) -> str:
        """Names each held part, in words that are fit for reports."""
        return "; ".join(map(str, self.held))
