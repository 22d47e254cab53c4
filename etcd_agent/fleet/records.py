"""The keys of a rollout group and their JSON documents. docs/fleet.md lists the keys. Pure.

``slot/``, ``failed/`` and ``halt`` are also read and written by agents of 0.1.0, so their fields stay.
"""

from __future__ import annotations

import json
import typing
from collections.abc import Callable, Mapping
from dataclasses import MISSING, asdict, dataclass, field, fields, is_dataclass
from enum import StrEnum
from functools import cache
from typing import Any, TypeVar

from etcd_agent.model.keys import key_part
from etcd_agent.model.settings import Rollout

T = TypeVar("T")
MAX_ERROR = 500
MOST_NAMES = 10
"""Of hosts or keys in one list of a document."""


@dataclass(frozen=True, slots=True)
class Paths:
    """The keys of one group."""

    prefix: str
    group: str

    @property
    def top(self) -> str:
        return f"{self.prefix}/{key_part(self.group)}/"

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
        """The range of all keys but the orders, which sort last."""
        return self.top, f"{self.top}work/"

    def key(self, kind: str, *names: object) -> str:
        return "/".join([f"{self.top}{kind}", *(key_part(str(name)) for name in names)])

    def slot(self, index: int) -> str:
        return f"{self.slots}{index}"

    def failure(self, resource: str, host: str) -> str:
        return self.key("failed", resource, host)

    def order(self, member: str) -> str:
        return self.key("work", member)

    def history(self, resource: str, number: int) -> str:
        return self.key("history", resource, f"{number:010}")


# --- written by hosts ---------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Member:
    """A living agent. ``zone``: its value of the label ``spread``. ``session`` differs with each start."""

    host: str = "?"
    zone: str = ""
    session: int = 0


class Step(StrEnum):
    """How far a host is with the present keys of a resource."""

    STARTING = "starting"
    PENDING = "pending"
    READY = "ready"
    DONE = "done"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class Part:
    """A subject on a host: the version in the store and the one in force (``has``), by their names.

    ``revision``: at which the host first read that version. ``since``: that of its change, if it is known.
    """

    name: str = ""
    revision: int = 0
    since: int = 0
    has: str = ""


@dataclass(frozen=True, slots=True)
class Position:
    """A resource on a host.

    ``ticket`` differs with each request for a slot. ``change`` names the present keys, ``keys`` are some that
    differ from those in force. ``took``: the rollout in which the host changed its files for them.
    ``returned``: the rollout for which it has tried to go back; ``stuck``: why that failed.
    """

    step: str = Step.STARTING
    ticket: int = 0
    change: str = ""
    parts: Mapping[str, Part] = field(default_factory=dict)
    keys: tuple[str, ...] = ()
    error: str = ""
    took: int = 0
    returned: int = 0
    stuck: str = ""
    is_v2: bool = False
    policy: Rollout = field(default_factory=Rollout)

    @property
    def lacks_keys(self) -> bool:
        return any(part.name != part.has for part in self.parts.values())


@dataclass(frozen=True, slots=True)
class Attempt:
    """A host is changing its files. It has no lease, so it tells of a host that died meanwhile."""

    host: str = "?"
    ticket: int = 0
    rollout: int = 0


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
    """To undo a rollout, or to promote it beyond ``stage``."""

    rollout: int = 0
    stage: int = 0
    by: str = ""


class Verdict(StrEnum):
    WAIT = "wait"
    GO = "go"
    BACK = "back"


@dataclass(frozen=True, slots=True)
class Turn:
    """The answer to a position's ticket. ``halt``: the revision of the halt that it may ignore."""

    verdict: str = Verdict.WAIT
    ticket: int = 0
    reason: str = ""
    rollout: int = 0
    bake_s: float = 0.0
    halt: int = 0


@dataclass(frozen=True, slots=True)
class Order:
    """What a host may do, by resource, and with which slot. The group has under 2 ** ``size`` hosts."""

    slot: int = 0
    size: int = 0
    turns: Mapping[str, Turn] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Version:
    """The keys of a subject, as in ``Part``."""

    name: str = ""
    revision: int = 0
    since: int = 0


@dataclass(frozen=True, slots=True)
class Good:
    """The last good version of a subject, the rollout that made it so, and the version before it."""

    version: Version = Version()
    rollout: int = 0
    before: Version = Version()


class Phase(StrEnum):
    DONE = "done"
    IN_PROGRESS = "in progress"
    PAUSED = "paused"
    BLOCKED = "blocked"
    HALTED = "halted"


class Result(StrEnum):
    """How a rollout ended. REPLACED: by newer keys; WITHDRAWN: the keys are the last good ones again;
    ABANDONED: no living host follows them."""

    COMPLETED = "completed"
    UNDONE = "undone"
    REPLACED = "replaced"
    WITHDRAWN = "withdrawn"
    ABANDONED = "abandoned"


@dataclass(frozen=True, slots=True)
class Progress:
    """The latest rollout of a resource; it is open while ``result`` is empty.

    ``targets`` are the subjects that differ from the last good state. Of ``hosts``, which the change affects,
    ``done`` have it. ``waiting`` and ``failed`` name some hosts; ``next`` is a command for a person.
    ``followers``: the most living hosts that it has had. ``progressed``: when ``mark`` last changed.
    """

    resource: str = ""
    number: int = 0
    state: str = Phase.IN_PROGRESS
    reason: str = ""
    next: str = ""
    result: str = ""
    revision: int = 0
    keys: tuple[str, ...] = ()
    started: float = 0.0
    ended: float = 0.0
    stage: int = 0
    stages: int = 1
    hosts: int = 0
    done: int = 0
    waiting: tuple[str, ...] = ()
    failed: tuple[str, ...] = ()
    is_undone: bool = False
    followers: int = 0
    mark: str = ""
    progressed: float = 0.0
    copies: str = ""
    targets: Mapping[str, Version] = field(default_factory=dict)

    @property
    def is_open(self) -> bool:
        return bool(self.number) and not self.result


# --- JSON ---------------------------------------------------------------------------------------------------


def dump(value: Any) -> str:
    """A document. What agents alone read is written without the fields that have their defaults."""
    is_short = isinstance(value, Position | Order)
    document = value if is_short else asdict(value)
    return json.dumps(document, separators=(",", ":"), default=_without_defaults)


def _without_defaults(value: Any) -> dict[str, Any]:
    found = ((each, getattr(value, each.name)) for each in fields(value))
    return {each.name: item for each, item in found if each.default is MISSING or item != each.default}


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
        readers = {name: _reader(hint) for name, hint in typing.get_type_hints(kind).items()}

        def read(value: Any) -> Any:
            if not isinstance(value, dict):
                return None
            found = ((name, readers[name](item)) for name, item in value.items() if name in readers)
            return kind(**{name: item for name, item in found if item is not None})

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
