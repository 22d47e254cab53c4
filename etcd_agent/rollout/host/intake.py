"""Decides whether a host takes newer staged keys now, or leaves them for the next rollout. Pure.

The coordinator pins a rollout that newer writes keep replacing (``rules/guidance.py``). A person's correction
must still stop a wrong value, so only the writes to *steady* keys always wait.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import NamedTuple

from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.codes import RolloutPhase
from etcd_fleet.protocol.entries import Entries, differing_keys
from etcd_fleet.protocol.records import Guidance

_STEADY_WRITES = 3
"""A key is steady after so many writes, each before the former value has reached all hosts."""
_REST_S = 30.0
"""The key is steady until it has not been written for this time. After twice the time, its count ends."""


class _Writes(NamedTuple):
    """How often a key was written in a row, and when last."""

    times: int
    last_at: float


class Intake:
    """What a host has seen of the writes to one resource."""

    def __init__(self) -> None:
        self.guidance = Guidance()
        self.steady: set[str] = set()
        self.looks_again_at = math.inf
        """When the first steady key comes to rest."""
        self._writes: dict[str, _Writes] = {}
        self._deferred: Collection[str] = ()
        self._last: Entries | None = None
        self._has_taken_correction = False

    def guide(self, guidance: Guidance) -> None:
        """Take the coordinator's latest guidance."""
        self.guidance = guidance
        self._has_taken_correction &= bool(guidance.up_to)

    def resume(self, guidance: Guidance, steady: Collection[str], now: float) -> None:
        """Take up a pin from before the agent's start."""
        self.guidance, self.steady, self.looks_again_at = guidance, set(steady), now + _REST_S
        self._writes = dict.fromkeys(steady, _Writes(_STEADY_WRITES, now))

    def count_writes(self, newest: HostVersion, on_their_way: Collection[str], now: float) -> None:
        """Count the writes since the pass before. ``on_their_way``: the keys of an unfinished rollout."""
        last, self._last = self._last, newest.staged
        unfinished = {*on_their_way, *self._deferred, *self.steady}
        writes = {key: each for key, each in self._writes.items() if key in unfinished}
        for key in differing_keys(last, newest.staged) if last not in (None, newest.staged) else ():
            writes[key] = _Writes(writes.get(key, _Writes(0, now)).times + 1, now)
        rests_at = {
            key: each.last_at + _REST_S
            for key, each in writes.items()
            if (each.times >= _STEADY_WRITES or key in self.guidance.steady) and now < each.last_at + _REST_S
        }
        self._writes = {key: each for key, each in writes.items() if now < each.last_at + 2 * _REST_S}
        self.steady = set(rests_at)
        self.looks_again_at = min(rests_at.values(), default=math.inf)

    def defers(
        self,
        named: HostVersion,
        newest: HostVersion,
        carried: Collection[str],
    ) -> bool:
        """Whether the writes between two versions wait. ``carried``: the keys that the rollout changes.

        A running rollout gives way to one correction only, so that no writer can keep it from ending.
        """
        self._deferred, up_to = (), self.guidance.up_to
        if not up_to or newest.revision <= max(up_to, named.revision) or newest.template != named.template:
            return False
        self._deferred = differing_keys(named.staged, newest.staged)
        occasional = set(self._deferred) - self.steady
        if self.guidance.phase != RolloutPhase.IN_PROGRESS:
            # Writes that replace all keys of a stopped rollout send none of its values out again.
            replaces_all = self.guidance.phase != RolloutPhase.PAUSED and set(carried) <= set(self._deferred)
            return not (occasional or replaces_all or self.guidance.blamed)
        is_correction = not self._has_taken_correction and not occasional.isdisjoint(carried)
        self._has_taken_correction |= is_correction
        return bool(self._deferred) and not is_correction
