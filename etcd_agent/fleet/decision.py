"""What the rules see of one resource, and what they decide. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set
from dataclasses import dataclass, replace
from typing import Any

from etcd_agent.fleet.group import Group
from etcd_agent.fleet.observed import ObservedState
from etcd_agent.fleet.records import MOST_NAMES, Failure, Grant, Phase, Result, dump
from etcd_agent.fleet.stages import AbsentCanary, slots_of

HISTORY = 50
"""So many ended rollouts of a resource are kept."""


@dataclass(frozen=True, slots=True)
class Write:
    """``value`` None: a deletion. ``is_guarded``: others write this key too, so it must be as it was seen."""

    value: str | None
    is_guarded: bool = False


@dataclass(frozen=True, slots=True)
class Context:
    """What the coordinator knows besides the group's keys."""

    now: float
    """Seconds since the epoch, only for people to read."""
    stalled_s: float
    """Since the rollout's last progress."""
    granted: Mapping[str, Grant]
    """The grants with a slot that are out, by member."""
    exposed: Set[str]
    """The members that are exposed or admitted for any resource."""
    absent: Mapping[str, AbsentCanary]
    author: Callable[[str, int], tuple[str, str]]
    """The user and the note of the change of a subtree at a revision."""


class Decision:
    """``state`` stays as it was read; ``progress``, ``failures`` and ``halt`` are as they will be."""

    def __init__(self, group: Group, resource: str, context: Context) -> None:
        self.group, self.resource, self.context = group, resource, context
        self.observed = ObservedState(group, resource)
        self.state, self.policy = self.observed.state, self.observed.policy
        self.progress, self.halt = self.state.progress, group.halt
        self.failures: dict[str, Failure] = {}
        self.writes: dict[str, Write] = {}
        self.admitted: list[str] = []  # may take the change
        self.reason = ""  # why the other hosts wait
        self.sent_back: set[str] = set()
        self.canaries: tuple[str, ...] = ()  # whose reports the next decision needs
        self.slots = slots_of(self.policy, len(self.observed.statuses))
        self.grants: dict[str, Grant] = {}  # those that need a slot have yet to get it, in this order

    def write(self, kind: str, *names: object, document: object = None, is_guarded: bool = False) -> None:
        """Without a document, delete the key."""
        paths = self.group.paths
        key = paths.halt if kind == "halt" else paths.key(kind, self.resource, *names)
        self.writes[key] = Write(None if document is None else dump(document), is_guarded)

    def clear_exposures(self, members: Iterable[str]) -> None:
        for member in members:
            self.write("exposed", member)

    def update(self, **fields: Any) -> None:
        if any(getattr(self.progress, name) != value for name, value in fields.items()):
            self.progress = replace(self.progress, **fields)

    def command(self, verb: str) -> str:
        return f"etcd-py-agent rollout {verb} {self.group.paths.group} --resource {self.resource}"

    def report(self, state: Phase, reason: str, command: str = "", waiting: Iterable[str] = ()) -> None:
        """Set the state of an open rollout."""
        mark = f"{state in (Phase.PAUSED, Phase.HALTED)} {self.progress.stage} {self.progress.done}"
        if mark != self.progress.mark:
            self.update(mark=mark, progressed=self.context.now)
        self.update(state=state, reason=reason, next=command, waiting=tuple(waiting)[:MOST_NAMES])

    def end(self, result: Result, reason: str = "") -> None:
        number, failed = self.progress.number, self.progress.failed if result is Result.COMPLETED else ()
        self.update(state=Phase.DONE, result=result, reason=reason, next="", waiting=(), failed=failed)
        self.update(ended=self.context.now, ended_revision=self.group.revision)
        self.write("history", f"{number:010}", document=replace(self.progress, reason="", targets={}))
        if number > HISTORY:
            self.write("history", f"{number - HISTORY:010}")
