"""Decides whether a host takes newer staged keys now, or leaves them for the next rollout. Pure.

The coordinator pins a rollout that newer writes keep replacing (``rules/guidance.py``). A person's correction
must still stop a wrong value, so the host tells corrections from the writes of a steady writer.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import NamedTuple

from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.codes import RolloutPhase
from etcd_fleet.protocol.entries import Entries, differing_keys, revisions_of
from etcd_fleet.protocol.parts import keys_by_part
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import Guidance, PartPattern

_STEADY_WRITES = 3
"""A key is *steady* after so many writes, each before the former value has reached all hosts."""
_FORGOTTEN_S = 60.0
"""It is so until a pass finds it unwritten for this time. A host that bakes makes no pass."""
_REST_S = 30.0
"""A stopped rollout defers writes only while they keep coming, in case a person has made them after all."""


class _Writes(NamedTuple):
    """How often a key was written in a row, and when last."""

    times: int
    last_at: float


class Intake:
    """What a host has seen of the writes to one resource."""

    def __init__(self) -> None:
        self.guidance = Guidance()
        self.looks_again_at = math.inf
        """When deferred writes are to be taken, unless further writes follow."""
        self.last_deletion = 0
        """No key was deleted after this revision, except by a steady writer."""
        self._writes: dict[str, _Writes] = {}
        self._deferred: Collection[str] = ()
        self._last: Entries | None = None
        self._has_taken_correction = False

    def guide(self, guidance: Guidance) -> None:
        """Take the coordinator's latest guidance."""
        self.guidance = guidance
        if not guidance.up_to:
            self._has_taken_correction = False

    def count_writes(self, newest: HostVersion, on_their_way: Collection[str], now: float) -> None:
        """Count the writes since the pass before. ``on_their_way``: the keys of an unfinished rollout."""
        last, staged = self._last, newest.staged
        self._last = staged
        written = (
            set(differing_keys(revisions_of(last), revisions_of(staged)))
            if last is not None and last != staged
            else set()
        )
        self._writes = {
            key: each
            for key, each in self._writes.items()
            if key in written or now - each.last_at < _FORGOTTEN_S
        }
        unfinished = {*on_their_way, *self._deferred}
        for key in written:
            times = self._writes[key].times if key in self._writes else 0
            self._writes[key] = _Writes(times + 1 if key in unfinished or times >= _STEADY_WRITES else 1, now)
        if last is None or self._without_steady([key for key in written if key not in staged]):
            self.last_deletion = newest.revision

    def resume(self, rollout: Progress, pinned: HostVersion, steady: Collection[str], now: float) -> None:
        """Take up a stopped rollout that was pinned before the agent's start."""
        phase = RolloutPhase.HALTED if rollout.is_undone else rollout.state
        self.guide(Guidance(up_to=pinned.revision, phase=phase))
        self._writes = dict.fromkeys(steady, _Writes(_STEADY_WRITES, now))

    def defers(self, named: HostVersion, newest: HostVersion, carried: Collection[str], now: float) -> bool:
        """Whether the writes between two versions wait. ``carried``: the keys that the rollout changes.

        A running rollout gives way to one correction only, so that no writer can keep it from ending.
        """
        self.looks_again_at, self._deferred = math.inf, ()
        up_to, phase = self.guidance.up_to, self.guidance.phase
        if not up_to or newest.revision <= max(up_to, named.revision) or newest.template != named.template:
            return False
        written = self._deferred = differing_keys(named.staged, newest.staged)
        if phase != RolloutPhase.IN_PROGRESS:
            # What a lagging host has missed of the rollout is no correction.
            staged = newest.staged
            missed = {key for key in written if key in staged and staged[key].mod_revision <= up_to}
            written, carried = [key for key in written if key not in missed], missed.union(carried)
        if not written:
            return False
        occasional = self._without_steady(written)
        if phase == RolloutPhase.IN_PROGRESS:
            if self._has_taken_correction or occasional.isdisjoint(carried):
                return True
            self._has_taken_correction = True
            return False
        if self.guidance.blamed:  # Those parts stay back, so the other parts need not.
            return False
        # A steady writer may correct its own failure, but must not send out another writer's again.
        if occasional or (phase != RolloutPhase.PAUSED and set(carried) <= set(written)):
            return False
        rests_at = min(self._writes[key].last_at for key in written) + _REST_S
        self.looks_again_at = rests_at if now < rests_at else math.inf
        return now < rests_at

    def follow_steady_keys(self, keys: Collection[str], now: float) -> list[str]:
        """Return those of the keys that a steady writer still writes, and look again when the first rests."""
        rests_at = {key: self._writes[key].last_at + _REST_S for key in keys if self._is_steady(key)}
        written = {key: at for key, at in rests_at.items() if now < at}
        self.looks_again_at = min((self.looks_again_at, *written.values()))
        return sorted(written)

    def busy_parts(self, keys: Collection[str], patterns: tuple[PartPattern, ...]) -> tuple[str, ...]:
        """Return the parts with both steady and other keys among these. No hold of them would last."""
        by_part = keys_by_part(keys, patterns) if patterns else {}
        return tuple(name for name, own in by_part.items() if 0 < len(self._without_steady(own)) < len(own))

    def _without_steady(self, keys: Collection[str]) -> set[str]:
        return {key for key in keys if not self._is_steady(key)}

    def _is_steady(self, key: str) -> bool:
        writes = self._writes.get(key)
        return writes is not None and (writes.times >= _STEADY_WRITES or key in self.guidance.steady)
