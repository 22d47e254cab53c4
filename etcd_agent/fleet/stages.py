"""The stages of a rollout: how many hosts each allows, which ones, and what keeps it from ending. Pure."""

from __future__ import annotations

import math
import zlib
from collections import Counter
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from etcd_agent.fleet.observed import ObservedState, Tally
from etcd_agent.fleet.records import Grant, Progress, Verdict, Version
from etcd_agent.fleet.subtrees import overlap, subtree_of
from etcd_agent.model.results import State
from etcd_agent.model.settings import Rollout, Wave

EVERY_HOST = Wave(100, is_percent=True)
NAMED = Wave(0)
"""The stage of ``canary = [...]``."""
UNKNOWN, DEAD, REFUSES = "has not reported", "is not alive", "refuses it"


def stages_of(policy: Rollout) -> tuple[Wave, ...]:
    """The canaries, the waves, and all hosts if the last wave is not that."""
    canaries = (NAMED,) if policy.canary else (Wave(policy.canaries),) if policy.canaries else ()
    ends = any((wave.hosts, wave.is_percent) == (100, True) for wave in policy.waves[-1:])
    return (*canaries, *policy.waves, *(() if ends else (EVERY_HOST,)))


def size_of(wave: Wave, hosts: int) -> int:
    return max(1, math.ceil(wave.hosts * hosts / 100) if wave.is_percent else wave.hosts)


def slots_of(policy: Rollout, hosts: int) -> int:
    """How many hosts may change at once."""
    return max(
        1, policy.concurrent_percent * hosts // 100 if policy.concurrent_percent else policy.max_concurrent
    )


def has_applied(report: Mapping[str, Any], revision: int) -> bool:
    """Judges a host that is no member of the group by its report."""
    is_applied = report.get("state") == State.APPLIED and not report.get("reload_pending")
    return is_applied and isinstance(report.get("revision"), int) and report["revision"] >= revision


@dataclass(frozen=True, slots=True)
class AbsentCanary:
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
        keys = report.get("keys")
        followed = [
            version.since
            for subtree, version in targets.items()
            if not isinstance(keys, list) or any(overlap(subtree_of(subtree).top, str(top)) for top in keys)
        ]
        if not followed:
            return ""
        if has_applied(report, max(followed)):
            return State.APPLIED
        if self.is_alive is False:
            return DEAD
        return REFUSES if report.get("state") == State.FAILED else "has not applied it yet"


class Stage:
    """The present stage of a rollout. ``granted``: the grants with a slot that are out, by member.
    ``absent``: the states of the named canaries that follow the change, but are no members.
    ``preferred``: hosts that other resources have chosen, so that one change exposes the same ones in each.
    """

    def __init__(
        self,
        observed: ObservedState,
        tally: Tally,
        progress: Progress,
        granted: Mapping[str, Grant],
        absent: Mapping[str, str],
        preferred: Set[str],
    ) -> None:
        self._observed, self._tally, self._progress, self._absent = observed, tally, progress, absent
        self._preferred = preferred
        policy, stages = observed.policy, stages_of(observed.policy)
        self.wave, self.is_last = stages[progress.stage], progress.stage == len(stages) - 1
        self.is_canary = progress.stage == 0 and bool(policy.canary or policy.canaries)
        hosts = tally.hosts if self.is_last else min(tally.hosts, progress.stage_hosts)
        self.quota = size_of(self.wave, hosts)
        # A host may use its grant until the withdrawal is in the store.
        self._granted = {
            name: each for name, each in granted.items() if each.verdict == Verdict.GO and each.rollout
        }
        # One other host stands in if the change does not concern the canaries, or has others exposed already.
        has_canaries = absent or self._named([*tally.tested, *tally.left, *tally.refusing])
        others = {*observed.exposures, *self._granted} - {*self._named({*observed.exposures, *self._granted})}
        self._is_named = self.wave is NAMED and bool(has_canaries) and not others
        self.admitted = self._named(tally.ready) if self._is_named else self._admit()

    @property
    def title(self) -> str:
        if self.is_canary:
            return "the stage of the canaries"
        has_canaries = bool(self._observed.policy.canary or self._observed.policy.canaries)
        waves = self._progress.stages - has_canaries
        return (
            f"wave {self._progress.stage + 1 - has_canaries} of {waves}"
            if waves > 1
            else "the stage of all hosts"
        )

    def _named(self, members: Iterable[str]) -> list[str]:
        observed = self._observed
        about = ((each, observed.members.get(each) or observed.exposures.get(each)) for each in members)
        return [each for each, one in about if one and one.host in observed.policy.canary]

    @property
    def _vacancies(self) -> int:
        """How many further hosts may be exposed."""
        exposed = self._observed.exposures
        taken = max(len(exposed), self._progress.inherited or 0) + len(self._granted.keys() - exposed.keys())
        return self.quota if self.is_last else max(0, self.quota - taken)

    def _admit(self) -> list[str]:
        """The ready members that fit into the quota: first those that are exposed already."""
        observed, tally, exposed = self._observed, self._tally, self._observed.exposures
        valid = {
            (name, each.ticket)
            for name, each in self._granted.items()
            if each.rollout == self._progress.number
        }
        kept = [each for each in tally.ready if (each, observed.statuses[each].ticket) in valid]
        # One that has had this rollout keeps its place while it is down, or has yet to look at a write.
        placed = {
            each for each in (*self._busy, *tally.dead) if exposed[each].rollout == self._progress.number
        }
        room = self.quota - tally.reached - len({*self._granted, *placed} - {*tally.tested, *tally.changing})
        if room <= 0:
            return kept
        others = self._in_order(each for each in tally.ready if each not in self._granted)
        is_on_it = (observed.is_changing(each) and observed.has_tried(each) for each in self._busy)
        is_tested = any(map(observed.has_tried, tally.tested))
        new = [each for each in others if each not in exposed] if is_tested or all(is_on_it) else []
        expected = set() if self.is_last else self._preferred & {*tally.pending} - exposed.keys()
        chosen = [each for each in new if each in self._preferred]
        rest = [each for each in new if each not in self._preferred]
        new = [*chosen, *rest[: max(0, self._vacancies - len(chosen) - len(expected))]][: self._vacancies]
        return [*kept, *[*(each for each in others if each in exposed), *new][:room]]

    @property
    def _busy(self) -> list[str]:
        """The exposed members that have yet to finish with the present version."""
        return [
            each for each in (*self._tally.changing, *self._tally.pending) if each in self._observed.exposures
        ]

    def _in_order(self, members: Iterable[str]) -> list[str]:
        """The same order in each rollout, with the zones in turn. A host whose service is down comes last."""
        observed, seen, ranks = self._observed, Counter[str](), {}
        for member in sorted(members, key=lambda each: zlib.crc32(each.encode())):
            about, is_down = observed.members[member], observed.statuses[member].is_down
            ranks[member] = is_down, about.host not in observed.policy.canary, seen[about.zone], about.zone
            seen[about.zone] += 1
        return sorted(ranks, key=ranks.__getitem__)

    @property
    def waiting(self) -> tuple[str, ...]:
        """The hosts that it waits for."""
        tally = self._tally
        if self._is_named:
            absent = (host for host, state in self._absent.items() if state not in (State.APPLIED, DEAD))
            return tuple(sorted([*self._observed.hosts(self._named(tally.left)), *absent]))
        active = [*tally.changing, *(each for each in self.admitted if each in self._granted)]
        return self._observed.hosts(active or self.admitted or self._busy or tally.pending)

    @property
    def _is_full(self) -> bool:
        """Whether no further host can take the present version in this stage."""
        tally = self._tally
        is_busy = self.admitted or tally.changing or not self._granted.keys().isdisjoint(tally.left)
        return not is_busy and (tally.reached >= self.quota or not (self._vacancies or self._busy))

    @property
    def is_over(self) -> bool:
        if self.is_last or self.obstacle()[0]:
            return False
        if self._is_named:
            return not self.waiting and bool(
                self._named(self._tally.tested) or State.APPLIED in self._absent.values()
            )
        return self._tally.has_passed and (self._is_full or not self._tally.left)

    def obstacle(self) -> tuple[str, tuple[str, ...]]:
        """What keeps the stage from ending until a person acts, and the hosts at fault."""
        observed, tally, progress, policy = self._observed, self._tally, self._progress, self._observed.policy

        def refusal(members: list[str], role: str = "") -> tuple[str, tuple[str, ...]]:
            error = observed.statuses[min(members)].error
            return f"{role}{observed.members[min(members)].host} refuses it: {error}", observed.hosts(members)

        tolerated = policy.max_failures if progress.stage and tally.tested else 0
        if (not self.is_last or not (tally.tested or tally.left)) and len(tally.lost) > tolerated:
            hosts = observed.hosts(tally.lost)
            return f"{hosts[0]} died while it took the change", hosts
        if self.wave is NAMED and (refusing := self._named(tally.refusing)):
            return refusal(refusing, "canary ")
        is_tried = State.APPLIED in self._absent.values() or self._named([*tally.tested, *tally.left])
        for host, state in self._absent.items():
            if state == REFUSES or (state == DEAD and not is_tried):
                return f"canary {host} {state}", (host,)
        if progress.stages > 1 and 2 * tally.followers < progress.followers:
            return f"only {tally.followers} of {progress.followers} hosts are alive", ()
        is_stuck = bool(tally.ready) and not tally.has_passed and not self._is_named and self._is_full
        if (is_stuck or not tally.left) and len(tally.refusing) > (
            policy.max_failures if tally.tested else 0
        ):
            return refusal(tally.refusing)
        if is_stuck:
            hosts = observed.hosts(observed.exposures)
            names = ", ".join(hosts) or "none is alive"
            return f"the stage is full, and no exposed host can test the change: {names}", hosts
        return ("", ()) if observed.statuses else ("no living host follows these keys", ())
