"""Automatic compaction: every member learns how old the revisions are, and the leader compacts."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_server.api.proto import rpc_pb2
from etcd_server.services.member.compactor import Age, Compactor
from etcd_server.services.service import Parts, Service
from etcd_server.services.turn.proposals import COMPACTION

_ESTIMATES = 256


class AutoCompaction(Service):
    """The service that compacts the history according to the retention.

    It has no RPC. The runtime stores the ages of its `compactor`, and restores them at a start.
    """

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        settings = parts.state.settings
        self.compactor = Compactor(settings.auto_compaction_mode, settings.auto_compaction_retention)

    def tick(self) -> None:
        state, machine, compactor = self._state, self._state.machine, self.compactor
        if compactor.lacks_ages and state.leader_id and machine.applied_term == state.header.term:
            compactor.restore(self._estimated_ages())
        if not state.is_leader:
            compactor.observe(machine.revision, state.turn.now)
        elif (revision := compactor.due(machine.revision, state.turn.now)) > max(
            0, machine.compacted_revision
        ):
            state.propose_as_leader(COMPACTION, rpc_pb2.CompactionRequest(revision=revision), None)

    def _estimated_ages(self) -> Iterator[Age]:
        """Estimate the ages of revisions for a new member, from the times of changes.

        Otherwise a cluster whose members are replaced more often than the retention would never be compacted.

        The present is the earlier of this clock and the last change, so one wrong clock makes nothing older.
        """
        machine = self._state.machine
        first, last = max(1, machine.compacted_revision), machine.revision
        now_s = min(self._state.turn.unix_time_s, machine.time_of(last))
        made_s = 0
        for revision in range(first, last, 1 + (last - first) // _ESTIMATES):
            # No revision is older than the one before it.
            made_s = max(made_s, machine.time_of(revision))
            if 0 < made_s < now_s:
                yield Age(revision, now_s - made_s - 1)
