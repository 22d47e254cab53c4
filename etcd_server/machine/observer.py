"""What the machine reports while it works, so that durations can be measured and long requests logged.

The machine has no clock. The runtime passes an observer with one (`runtime/observer.py`). An observer changes
nothing, and the machine does not depend on it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from etcd_server.machine.mvcc import Outcome


class Observer:
    """Ignores all reports."""

    def begin(self) -> None:
        """Called when the machine begins to apply an entry, or a step of a compaction."""

    def applied(self, kind: str, requests: Sequence[Any], outcomes: Sequence[Outcome]) -> None:
        """Called when requests of one kind, a field of etcdpy.Command, were applied since the last report or
        `begin`.
        """

    def compacted(self, revision: int, *, is_finished: bool) -> None:
        """Note that a step of the compaction to `revision` has ended."""

    def hashed(self, took_s: float, *, by_revision: bool) -> None:
        """Called when a hash of the data was computed. by_revision: HashKV; otherwise Hash."""
