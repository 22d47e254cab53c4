"""`--compact-near-quota`: the leader gives up the oldest history before the quota stops all writes.

Revisions differ greatly in size, so the leader adds up what a compaction would free, from the oldest revision
on and a limited number of rows in each turn. It proposes an ordinary compaction when that is enough.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from math import inf

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.mvcc import Outcome
from etcd_server.services.service import Parts, Service
from etcd_server.services.turn.proposals import COMPACTION
from etcd_server.storage.schema import last_of, main_revision

# Shares of the quota. `doctor` and the alert warn from 80 % on, which is before any history is lost.
NEAR_SHARE = 0.90
TARGET_SHARE = 0.85
LEAST_GAIN_SHARE = 0.01
"""A smaller history stays: the current keys fill the store, and a compaction would not help."""
STEP_ROWS = 2_000
CHECK_INTERVAL_S = 0.005
"""While entries are applied. Ticks alone are too rare for a burst of writes and a small quota."""


@dataclass(slots=True)
class _Search:
    """A compaction up to the packed revision `position` would free about `freed_bytes`."""

    compacted_revision: int
    position: int
    freed_bytes: int = 0


class EarlyCompaction(Service):
    """The service that compacts near the quota. It has no RPC."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        settings = parts.state.settings
        self._is_enabled = settings.compact_near_quota and settings.quota_bytes > 0
        self._search: _Search | None = None
        self._is_proposed = False
        self._checked_s = -inf
        self.revision = 0
        """Of this member's latest early compaction; 0: none since its start."""
        self.unix_time_s = 0.0
        """The time of that compaction."""

    def applied(self) -> None:
        if self._is_enabled and self._state.turn.now - self._checked_s >= CHECK_INTERVAL_S:
            self.tick()

    def tick(self) -> None:
        state, machine = self._state, self._state.machine
        self._checked_s = state.turn.now
        if not (self._is_enabled and state.is_leader) or self._is_proposed or machine.compaction_pending:
            return
        used_bytes, quota_bytes = machine.database.size_in_use_bytes, state.settings.quota_bytes
        if used_bytes < NEAR_SHARE * quota_bytes or machine.alarms.corrupt:
            self._search = None
        elif revision := self._find_revision(used_bytes - TARGET_SHARE * quota_bytes):
            self._is_proposed, self._search = True, None
            request = rpc_pb2.CompactionRequest(revision=revision)
            state.propose_as_leader(COMPACTION, request, partial(self._compacted, revision))
            state.turn.effects.more_work = True

    def _find_revision(self, wanted_bytes: float) -> int:
        """Continue the search for the oldest revision that frees so much; 0: there is none yet."""
        machine, search = self._state.machine, self._search
        compacted = max(0, machine.compacted_revision)
        if search is None or search.compacted_revision != compacted:
            search = self._search = _Search(compacted, last_of(compacted))
        rows = machine.superseded_sizes(search.position, STEP_ROWS)
        for position, size_bytes in rows:
            search.position = position
            search.freed_bytes += size_bytes
            if search.freed_bytes >= wanted_bytes:
                return main_revision(position)
        is_worthwhile = search.freed_bytes >= LEAST_GAIN_SHARE * self._state.settings.quota_bytes
        return main_revision(search.position) if len(rows) < STEP_ROWS and is_worthwhile else 0

    def _compacted(self, revision: int, outcome: Outcome) -> None:
        self._is_proposed = False
        if not isinstance(outcome, EtcdError):
            self.revision, self.unix_time_s = revision, self._state.turn.unix_time_s
