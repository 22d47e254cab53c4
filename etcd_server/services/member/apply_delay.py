"""When a follower may apply committed entries a little later.

An append carries the commit index of the entries before it. A follower that applies those first confirms the
new ones later, and each write of the cluster waits for that. If no client can observe the follower's state,
it confirms first and applies the entries of a few milliseconds together, which also takes less processor
time, because the code is then in the processor's caches (docs/adr/0004-one-client-at-a-time.md).

Invariant: everything that is committed is applied before any event other than an append is handled. So
reads, elections and snapshots see the same state as without the delay.
"""

from __future__ import annotations

from math import inf

from etcd_server.raft.messages import AppendRequest
from etcd_server.services.turn.events import Batch

DELAY_S = 0.005
"""The longest time for which entries are not applied, and background work waits."""
RECENT_CALL_S = 0.1
"""For this time after a call, entries are applied at once, because the call may wait for one. To a call that
has waited longer, the delay adds at most a twentieth."""


class ApplyDelay:
    """Decides for each turn of one member. until_s: when the running delay ends; inf: there is none."""

    __slots__ = ("_called_s", "until_s")

    def __init__(self) -> None:
        self.until_s = inf
        self._called_s = -inf

    def allows(self, batch: Batch, now: float) -> bool:
        """Whether the turn of this batch may be limited to appending and confirming entries."""
        if batch.calls or batch.streams or batch.forwarded:
            self._called_s = now
        if now >= self.until_s or now - self._called_s < RECENT_CALL_S or not batch.is_only_for_raft:
            return False
        for message in batch.messages:
            if type(message) is not AppendRequest:
                return False
        return bool(batch.messages or batch.persisted)

    def extend(self, now: float, *, is_writing: bool) -> float:
        """Begin or continue the delay. Returns the seconds after which the next turn should end it.

        is_writing: this turn appends entries. If not, it confirms them, and the next ones of a single client
        are a round trip away. That is the best time to apply, so half of the delay is then enough.
        """
        if self.until_s == inf:
            self.until_s = now + DELAY_S
        left_s = self.until_s - now
        return left_s if left_s > (0.0 if is_writing else DELAY_S / 2) else 0.0

    def end(self) -> bool:
        """End the delay; returns whether there was one."""
        was_running, self.until_s = self.until_s < inf, inf
        return was_running
