"""The stages of a rollout, and where its hosts stand. Pure."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from etcd_agent.fleet.group import Book
from etcd_agent.fleet.records import Failure, Member, Progress, Step, Version
from etcd_agent.fleet.subjects import Subject
from etcd_agent.model.results import State
from etcd_agent.model.settings import Rollout, Wave
from etcd_agent.store.keyspace import in_subtree

EVERY_HOST = Wave(100, is_percent=True)
NAMED = Wave(0)
"""The stage of ``canary = [...]``."""


def stages_of(policy: Rollout) -> tuple[Wave, ...]:
    """The canaries, the waves, and all hosts if the last wave is not that."""
    canaries = (NAMED,) if policy.canary else (Wave(policy.canaries),) if policy.canaries else ()
    ends = any((wave.hosts, wave.is_percent) == (100, True) for wave in policy.waves[-1:])
    return (*canaries, *policy.waves, *(() if ends else (EVERY_HOST,)))


def quota(stage: Wave, hosts: int) -> int:
    """How many hosts may have the change by the end of the stage."""
    return max(1, math.ceil(stage.hosts * hosts / 100) if stage.is_percent else stage.hosts)


def slots_of(policy: Rollout, hosts: int) -> int:
    """How many hosts may change at once."""
    return max(
        1, policy.concurrent_percent * hosts // 100 if policy.concurrent_percent else policy.max_concurrent
    )


@dataclass(slots=True)
class Tally:
    """The members that follow a changed subject, each in one list.

    ``tested`` have changed their files in this rollout; those of ``untouched`` needed no change. ``refusing``
    got no verdict on the change: a check failed, or the service is down. ``pending`` have not asked for a
    slot yet. ``failed`` are hosts, living or not. ``lost`` died while they changed.
    """

    tested: list[str] = field(default_factory=list)
    untouched: list[str] = field(default_factory=list)
    changing: list[str] = field(default_factory=list)
    ready: list[str] = field(default_factory=list)
    pending: list[str] = field(default_factory=list)
    refusing: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    lost: list[str] = field(default_factory=list)
    followers: int = 0

    @property
    def left(self) -> list[str]:
        return [*self.changing, *self.ready, *self.pending]

    @property
    def reached(self) -> int:
        """The hosts whose service has had the change."""
        return len(self.tested) + len(self.changing) + len(self.failed) + len(self.lost)

    @property
    def hosts(self) -> int:
        return self.reached + len(self.ready) + len(self.pending) + len(self.refusing)


def tally(
    book: Book,
    members: Mapping[str, Member],
    progress: Progress,
    current: Collection[str],
    failures: Mapping[str, Failure],
) -> Tally:
    """``current``: the members that have read the latest keys."""
    found = Tally(failed=sorted(failures))
    for member, position in book.positions.items():
        if member not in members or progress.targets.keys().isdisjoint(position.parts):
            continue
        found.followers += 1
        attempt = book.attempts.get(member)
        if members[member].host in failures:
            continue
        if attempt is not None and attempt.rollout == progress.number:
            found.changing.append(member)
        elif member not in current or (attempt is not None and attempt.ticket == position.ticket):
            found.pending.append(member)
        elif position.step == Step.DONE:
            (found.tested if position.took == progress.number else found.untouched).append(member)
        elif position.step == Step.REFUSED:
            found.refusing.append(member)
        else:
            (found.ready if position.step == Step.READY else found.pending).append(member)
    found.lost = [
        member
        for member, attempt in book.attempts.items()
        if attempt.rollout == progress.number
        and member not in book.positions
        and attempt.host not in failures
    ]
    return found


@dataclass(frozen=True, slots=True)
class Outsider:
    """A named canary that is no member: dead, not started yet, or of version 0.1.0.

    ``is_alive`` None: the coordinator may not read that. ``reports``: by the key part of their resources.
    """

    is_alive: bool | None = None
    reports: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)

    def state(self, resource: str, targets: Mapping[str, Version]) -> str:
        """APPLIED if it has the change, "" if it does not follow it, otherwise what keeps it from that."""
        report = next((each for name, each in self.reports.items() if unquote(name) == resource), None)
        if report is None:
            return "" if self.reports else UNKNOWN
        keys, revision = report.get("keys"), report.get("revision")
        followed = [
            version.since
            for subject, version in targets.items()
            if not isinstance(keys, list) or any(_meet(Subject.of_id(subject).top, str(top)) for top in keys)
        ]
        if not followed:
            return ""
        is_applied = report.get("state") == State.APPLIED and not report.get("reload_pending")
        if is_applied and isinstance(revision, int) and revision >= max(followed):
            return State.APPLIED
        if self.is_alive is False:
            return DEAD
        return REFUSES if report.get("state") == State.FAILED else "has not applied it yet"


UNKNOWN, DEAD, REFUSES = "has not reported", "is not alive", "refuses it"


def _meet(one: str, other: str) -> bool:
    return in_subtree(one, other) or in_subtree(other, one)
