"""The keys of a rollout group and their JSON documents. docs/rollouts.md lists the keys. Pure.

Agents of earlier releases read and write these keys too, so a stored field keeps its name and meaning.
"""

from __future__ import annotations

import json
import typing
from collections.abc import Callable, Mapping, Sequence
from dataclasses import Field, dataclass, field, fields, is_dataclass
from enum import StrEnum
from functools import cache, lru_cache
from typing import Any, TypeVar

from etcd_agent.model.keys import key_part
from etcd_agent.model.settings import Rollout

T = TypeVar("T")
PROTOCOL = 3
"""Marks the records of agents that keep the guarantees. Those of 0.2.0 have none."""
MAX_ERROR = 500
MOST_NAMES = 10
"""Of hosts or keys in one list of a document."""
MOST_OPERATIONS = 100
"""In one transaction; etcd allows 128."""
_key_part = lru_cache(maxsize=1 << 14)(key_part)


def batches(operations: Sequence[T]) -> list[Sequence[T]]:
    return [operations[at : at + MOST_OPERATIONS] for at in range(0, len(operations), MOST_OPERATIONS)]


@dataclass(frozen=True, slots=True)
class Paths:
    """The keys of one group."""

    prefix: str
    group: str

    @property
    def top(self) -> str:
        return f"{self.prefix}/{_key_part(self.group)}/"

    @property
    def halt(self) -> str:
        return f"{self.top}halt"

    @property
    def coordinator(self) -> str:
        return f"{self.top}coordinator"

    @property
    def slots(self) -> str:
        return f"{self.top}slot/"

    @property
    def failures(self) -> str:
        return f"{self.top}failed/"

    @property
    def shared(self) -> tuple[str, str]:
        """The range of all keys but the assignments, which sort last."""
        return self.top, f"{self.top}work/"

    def key(self, kind: str, *names: object) -> str:
        return "/".join([f"{self.top}{kind}", *map(_key_part, map(str, names))])

    def slot(self, index: int) -> str:
        return f"{self.slots}{index}"

    def failure(self, resource: str, host: str) -> str:
        return self.key("failed", resource, host)

    def assignment(self, member: str) -> str:
        return self.key("work", member)


def _stored_as(name: str) -> dict[str, str]:
    return {"name": name}


@dataclass(frozen=True, slots=True)
class Version:
    """The keys of a subtree, by the names of its staged and of its urgent keys.

    ``revision``: at which a host read it. ``since``: that of the last write that changed a file.
    ``applied``: in a host's status, the name of the version that it runs. ``subtree`` and ``rollout``: in
    the last good state, what it is a version of, and the rollout that tested it.
    """

    name: str = ""
    revision: int = 0
    since: int = 0
    urgent: str = ""
    applied: str = field(default="", metadata=_stored_as("has"))
    subtree: str = ""
    rollout: int = 0


# --- written by hosts ---------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Member:
    """A living agent. ``zone``: its value of the label ``spread``. ``session`` differs with each start."""

    host: str = "?"
    zone: str = ""
    session: int = 0
    protocol: int = 0


class HostState(StrEnum):
    """How far a host is with the present version of a resource. READY: it waits for a grant."""

    STARTING = "starting"
    PENDING = "pending"
    READY = "ready"
    DONE = "done"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class HostStatus:
    """A resource on a host. ``subtrees``, ``change`` and ``template`` name its present version."""

    state: str = field(default=HostState.STARTING, metadata=_stored_as("step"))
    ticket: int = 0
    """Differs with each request for a grant."""
    request: str = ""
    """The ``ApplyKind`` that it waits to do, or has refused."""
    change: str = ""
    subtrees: Mapping[str, Version] = field(default_factory=dict, metadata=_stored_as("parts"))
    template: str = ""
    applied: Mapping[str, str] = field(default_factory=dict)
    """The names of the versions that it runs, by the tops of the last good state."""
    applied_revision: int = 0
    first_revision: int = 0
    """Of the first keys that the agent has rendered. It cannot tell which earlier writes changed a file."""
    is_change: bool = False
    """The present version is not one that it may run without a stage."""
    is_stale: bool = False
    """A key has changed that it has not looked at yet."""
    is_down: bool = False
    """Its service did not run when it last looked."""
    keys: tuple[str, ...] = ()
    """Some that differ from those that it runs."""
    shadowed: tuple[str, ...] = ()
    """Subtrees with a changed key that a later layer overrides, so that this host cannot test it."""
    error: str = ""
    restore_error: str = field(default="", metadata=_stored_as("stuck"))
    is_v2: bool = False
    policy: Rollout = field(default_factory=Rollout)
    took: int = 0
    """Of 0.2.0: the rollout in which it changed its files."""
    returned: int = 0
    """Of 0.2.0: the rollout for which it has tried to go back."""


@dataclass(frozen=True, slots=True)
class Exposure:
    """A host has run a version other than the last good one. It has no lease, so it outlasts the host.

    ``is_baking``: its latest attempt has no result yet. ``has_baked``: its files stayed healthy to the end.
    """

    host: str = "?"
    ticket: int = 0
    rollout: int = 0
    change: str = ""
    template: str = ""
    is_baking: bool = False
    has_baked: bool = False


@dataclass(frozen=True, slots=True)
class Slot:
    """The host that holds a slot, its resource, and since when (seconds since the epoch)."""

    host: str = "?"
    resource: str = ""
    revision: int = 0
    since: float = 0.0
    session: int = 0


@dataclass(frozen=True, slots=True)
class Failure:
    """A host that restored its old files. ``retries``: it does not hold the change, and may yet apply it."""

    host: str = "?"
    resource: str = ""
    revision: int = 0
    change: str = ""
    error: str = ""
    at: float = 0.0
    retries: bool = False
    rollout: int = 0
    template: str = ""


# --- written by the coordinator, or by people ---------------------------------------------------------------


class By(StrEnum):
    """What halted a group: an agent, until a key changes, or an operator, until the operator resumes it."""

    AGENT = "agent"
    OPERATOR = "operator"


@dataclass(frozen=True, slots=True)
class Halt:
    """No host of the group may start a change. ``ranges``: the subtrees of ``resource``."""

    by: str = By.OPERATOR
    host: str = ""
    resource: str = ""
    revision: int = 0
    change: str = ""
    ranges: tuple[str, ...] = ()
    error: str = ""
    at: float = 0.0

    @property
    def reason(self) -> str:
        if self.by == By.AGENT:
            return rolled_back(self)
        return f"halted by {self.host or 'an operator'}" + (f": {self.error}" if self.error else "")


def rolled_back(one: Halt | Failure) -> str:
    return f"halted: {one.resource} of revision {one.revision} was rolled back on {one.host}"


@dataclass(frozen=True, slots=True)
class Request:
    """To promote a rollout beyond ``stage`` or to all hosts; or to undo it, and all others after ``to``."""

    rollout: int = 0
    stage: int = 0
    by: str = ""
    to_all: bool = False
    to: int | None = None
    keys: tuple[str, ...] = ()
    """All that these rollouts have changed, if that is known."""


class Verdict(StrEnum):
    WAIT = "wait"
    GO = "go"
    BACK = "back"


@dataclass(frozen=True, slots=True)
class Grant:
    """The answer to a host's ticket. ``halt``: the revision of the halt that it may ignore.

    ``last_good``: the host does not run the last good state of this revision, and must look at it again.
    ``is_undo``: also if it is exposed.
    """

    verdict: str = Verdict.WAIT
    ticket: int = 0
    reason: str = ""
    rollout: int = 0
    bake_s: float = 0.0
    halt: int = 0
    last_good: int = 0
    is_undo: bool = False


@dataclass(frozen=True, slots=True)
class Assignment:
    """A host's grants by resource, and the slot for them. The group has under 2 ** ``size`` hosts."""

    slot: int = 0
    size: int = 0
    grants: Mapping[str, Grant] = field(default_factory=dict, metadata=_stored_as("turns"))
    protocol: int = 0


@dataclass(frozen=True, slots=True)
class LastGood:
    """The last good version of a subtree or of a host's templates, and those before it."""

    version: Version = Version()
    rollout: int = 0
    before: Version = Version()
    older: tuple[Version, ...] = ()


class Phase(StrEnum):
    DONE = "done"
    IN_PROGRESS = "in progress"
    PAUSED = "paused"
    BLOCKED = "blocked"
    HALTED = "halted"


class Result(StrEnum):
    """How a rollout ended. REPLACED: by a newer change; WITHDRAWN: the files are the last good ones again;
    ABANDONED: no living host follows it."""

    COMPLETED = "completed"
    UNDONE = "undone"
    REPLACED = "replaced"
    WITHDRAWN = "withdrawn"
    ABANDONED = "abandoned"


@dataclass(frozen=True, slots=True)
class Progress:
    """The latest rollout of a resource; it is open while ``result`` is empty.

    Of ``hosts``, which the change affects, ``done`` have it. The lists of hosts and keys name some of them.
    """

    resource: str = ""
    number: int = 0
    state: str = Phase.IN_PROGRESS
    reason: str = ""
    next: str = ""
    """A command for a person."""
    result: str = ""
    revision: int = 0
    keys: tuple[str, ...] = ()
    has_all_keys: bool = False
    author: str = ""
    note: str = ""
    started: float = 0.0
    ended: float = 0.0
    progressed: float = 0.0
    stage: int = 0
    stages: int = 1
    hosts: int = 0
    done: int = 0
    waiting: tuple[str, ...] = ()
    failed: tuple[str, ...] = ()
    exposed: tuple[str, ...] = ()
    dead: tuple[str, ...] = ()
    """Exposed hosts that are not alive."""
    is_undone: bool = False
    templates: tuple[str, ...] = ()
    """The names of the templates' texts, if these or the resource files have changed."""
    targets: Mapping[str, Version] = field(default_factory=dict)
    """The subtrees that differ from the last good state."""
    revisions: tuple[int, ...] = ()
    """Of its changes, with those of the rollouts that it has replaced."""
    ended_revision: int = 0
    undo_revision: int = 0
    """Of the request for the undo that is in force."""
    followers: int = 0
    """The most living hosts that it has had."""
    stage_hosts: int = 0
    """The hosts that lived when the stage began. Those that join later do not widen it."""
    known_hosts: int = 0
    """The most that have had the resource since the rollout before. While some are missing, pauses hold."""
    inherited: int | None = None
    """So many hosts had the change when a coordinator of 0.2.0 left it, which recorded no names."""
    mark: str = ""
    """Changes with each progress."""
    copies: str = ""

    @property
    def is_open(self) -> bool:
        return bool(self.number) and not self.result


# --- JSON ---------------------------------------------------------------------------------------------------


def dump(value: Any) -> str:
    """A document. What agents alone read is written without the fields that have their defaults."""
    is_short = isinstance(value, HostStatus | Assignment)
    return _ENCODER.encode(_fields_of(value, is_short))


def _fields_of(value: Any, is_short: bool = True) -> dict[str, Any]:
    return {
        stored: item
        for stored, each in _stored_fields(value.__class__).items()
        if (item := getattr(value, each.name)) != each.default or not is_short
    }


_ENCODER = json.JSONEncoder(separators=(",", ":"), default=_fields_of, check_circular=False)


@cache
def _stored_fields(kind: type) -> dict[str, Field[Any]]:
    return {each.metadata.get("name", each.name): each for each in fields(kind)}


def load(kind: type[T], value: bytes) -> T:
    """Any value can be read: a field that is missing or of another type has its default."""
    try:
        document = json.loads(value)
    except (ValueError, RecursionError):
        document = None
    loaded: T = _reader(kind)(document if isinstance(document, dict) else {})  # type: ignore[arg-type]
    return loaded


def load_halt(value: bytes) -> Halt:
    """An invalid document counts as an operator's halt, the safe assumption."""
    halt = load(Halt, value)
    if halt.by == By.AGENT:
        return halt
    is_empty = halt == Halt() and b"operator" not in value
    return Halt(
        host=halt.host, error="the halt key holds no document" if is_empty else halt.error, at=halt.at
    )


@cache
def _reader(kind: Any) -> Callable[[Any], Any]:
    """Converts a JSON value to this type; to None if it is of another one."""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if is_dataclass(kind) and isinstance(kind, type):
        hints = typing.get_type_hints(kind)
        names = {stored: each.name for stored, each in _stored_fields(kind).items()}
        readers = {stored: _reader(hints[name]) for stored, name in names.items()}

        def read(value: Any) -> Any:
            if not isinstance(value, dict):
                return None
            items = {
                names[name]: item
                for name, raw in value.items()
                if name in readers and (item := readers[name](raw)) is not None
            }
            return kind(**items)

        return read
    if origin is tuple:
        each = _reader(arguments[0])
        return lambda value: (
            tuple(item for item in map(each, value) if item is not None) if isinstance(value, list) else None
        )
    if origin is Mapping:
        each = _reader(arguments[1])
        return lambda value: (
            {key: item for key, raw in value.items() if (item := each(raw)) is not None}
            if isinstance(value, dict)
            else None
        )
    if arguments:  # X | None
        return _reader(arguments[0])
    if kind in (int, float):
        # Not the Infinity and NaN that Python's JSON knows.
        return lambda value: kind(value) if type(value) in (int, float) and 0 <= value < 2**63 else None
    return lambda value: value if type(value) is kind else None
