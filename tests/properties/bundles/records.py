"""The records of a rollout in which the coordinator states what hosts run (decision 55). Pure.

The records name values and never contain them. The part of a key is the first level of its name.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol


class Value(NamedTuple):
    """The name of a key's value: the revision of the put that has stored it."""

    revision: int
    is_leased: bool = False


ABSENT = Value(0)
Values = Mapping[str, Value]

TEMPLATES = "templates"
"""The part with a key for the hash of each template. The first host that gets a template puts its key."""


@dataclass(frozen=True)
class Write:
    """One revision of the store, with the values that it has stored and those that it has replaced."""

    revision: int
    values: Values
    before: Values
    """It lacks an urgent key whose earlier value has been stopped."""
    retried: Values = field(default_factory=dict)
    """The stopped values that a marker in this transaction asks to send out again."""
    staged: frozenset[str] = frozenset()
    """The keys of `values` that are not urgent."""
    rollout: int = 0
    """The rollout that has made it stable, or 0 while it is pending."""

    @property
    def keys(self) -> frozenset[str]:
        """The keys that go out together, or not at all."""
        return self.staged.union(self.retried)


class Store(Protocol):
    """The keys of one resource, as an agent can read them."""

    def present(self) -> Values: ...

    def listing_after(self, revision: int) -> Write | None:
        """If later writes are compacted, return all values and retry markers at the oldest revision left."""

    def writes_since(self, revision: int) -> Sequence[Write]: ...

    def text(self, key: str, value: Value) -> str | None:
        """Return a value from the store, its history or a copy. None is for `ABSENT`."""

    def created(self, key: str) -> int:
        """Return the revision at which a present key was created."""

    def is_listed(self, key: str) -> bool:
        """Whether the resource file or a plugin names the key as urgent."""


@dataclass(frozen=True)
class Bundle:
    """The values of all staged keys, and the revisions of the logged writes among them. It never changes."""

    number: int
    values: Values
    writes: frozenset[int] = frozenset()


@dataclass(frozen=True)
class Assignment:
    """The bundle that a host must run, and the keys that it reads and that differ from the stable bundle."""

    bundle: Bundle
    keys: frozenset[str] = frozenset()


@dataclass(frozen=True)
class Failure:
    """A rollback on a host, which numbers its failures. The suspects are the values that were new to it."""

    number: int
    suspects: Values


@dataclass(frozen=True)
class Report:
    """What a host says about itself. The report outlives the host's lease, until the host is forgotten."""

    running: Assignment
    reads: frozenset[str]
    """The keys that reach its files, and the key of its newest template."""
    revision: int
    """It has applied the urgent keys up to this revision, and has left none of them out."""
    is_baked: bool
    failing: frozenset[str]
    """The parts whose health checks fail."""
    outage: frozenset[str]
    """The parts that failed when it last ran the stable bundle."""
    repaired: frozenset[str]
    """The parts of the outage that have worked since then."""
    refused: Values
    """The values that its check or probe refuses. It goes on testing them."""
    failures: tuple[Failure, ...]
    """Its rollbacks, until the coordinator has seen them."""
    on_probation: Values
    """The values that a crash would still make it roll back."""
    is_alive: bool = True

    @property
    def is_healthy(self) -> bool:
        """Whether no part fails, except those that have failed with the stable bundle and ever since."""
        return self.failing <= self.outage - self.repaired


Reports = Mapping[str, Report]


@dataclass(frozen=True)
class Stop:
    """A value that must not be loaded, and the hosts that have rolled it back; none after an undo."""

    value: Value
    hosts: frozenset[str]
    is_certain: bool
    """A person has undone its write, or it has failed with no other write."""


@dataclass(frozen=True)
class Rollout:
    """The state of one resource. Only the coordinator writes it."""

    revision: int
    """It has taken the store's writes up to this revision."""
    base: Values
    """The staged values before the log."""
    stable: Bundle
    log: tuple[Write, ...] = ()
    """The pending writes, and the stable ones that can still be taken back."""
    candidate: Bundle | None = None
    assigned: Mapping[str, Assignment] = field(default_factory=dict)
    """The hosts that run a candidate. All others run the stable bundle."""
    exposed: Mapping[str, frozenset[tuple[str, Value]]] = field(default_factory=dict)
    """The values of candidates that each host may have loaded, until it reports that it runs others."""
    stopped: Mapping[str, Stop] = field(default_factory=dict)
    correctable: frozenset[str] | None = None
    """Set once the candidate has replaced another: the keys whose next write may replace it once more.

    Other writes then wait for the next rollout, so that a busy writer cannot starve the group.
    """
    seen_failures: Mapping[str, int] = field(default_factory=dict)
    is_halted: bool = False

    @property
    def pending(self) -> list[Write]:
        return [write for write in self.log if not write.rollout]

    def assignment_of(self, host: str) -> Assignment:
        return self.assigned.get(host, Assignment(self.stable))


def part_of(key: str) -> str:
    return key.partition("/")[0]


def parts_of(keys: Iterable[str]) -> set[str]:
    return set(map(part_of, keys))


def is_same(store: Store, key: str, one: Value, other: Value) -> bool:
    """Whether two names stand for the same text, as after a put of the same value."""
    return one == other or store.text(key, one) == store.text(key, other)


def is_expired(store: Store, key: str, value: Value) -> bool:
    """Whether a value has a lease, and its key has been deleted since it was stored."""
    return value.is_leased and (key not in store.present() or store.created(key) > value.revision)
