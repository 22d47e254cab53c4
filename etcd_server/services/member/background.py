"""Background work, a bounded step in each turn: compaction, returning free space to the file system,
committing the state, truncating the log.

Invariant: the log is never truncated beyond a synced checkpoint of the state, and keeps the entries that a
follower may need.
"""

from __future__ import annotations

from math import inf

from etcd_server.machine.range_stream import Rest
from etcd_server.machine.reading import PastRange
from etcd_server.machine.watch.hub import WatchHub
from etcd_server.services.member.applier import Applier
from etcd_server.services.member.log_size import LogSize
from etcd_server.services.member.snapshots import Snapshots
from etcd_server.services.rpc.kv import KV
from etcd_server.services.turn.state import MemberState
from etcd_server.storage.errors import StateRolledBack

# A request may wait for one step, so a step takes about half a millisecond. That of a compaction grows
# with the changes since the last one, so that it keeps up with any load.
COMPACTION_STEP_ROWS = 100
LARGEST_STEP_ROWS = 2_000
RELEASE_STEP_PAGES = 32
# While clients write, steps begin this far apart. Most writes then meet none, and commits stay short.
PAUSE_S = 0.003
RECENT_WRITE_S = 0.1
# Later writes reuse free pages, so only those beyond this share of the file are returned to the file system,
# unless Defragment was called.
FREE_SHARE = 1 / 8
COMMIT_RETRY_S = 1.0


class BackgroundWork:
    """The background work of one member."""

    def __init__(
        self, state: MemberState, applier: Applier, hub: WatchHub, kv: KV, snapshots: Snapshots
    ) -> None:
        self._state = state
        self._applier = applier
        self._hub = hub
        self._kv = kv
        self._snapshots = snapshots
        self._compacting = state.machine.compaction_pending
        self._releasing = False
        self._stepped_changes = 0
        self._stepped_s = self._written_s = -inf
        self._committed_s = 0.0
        self._cut_to = 0
        self._checkpoint_index = 0
        self._log_size = LogSize(state.settings.catch_up_bytes)

    def restored(self) -> None:
        """Note that the state was replaced, and the log begins after it."""
        machine = self._state.machine
        self._cut_to = self._checkpoint_index = machine.applied_index
        self._releasing = False
        self._compacting = machine.compaction_pending
        if not self._compacting:
            self._kv.compaction_finished()

    def step(self, durable_index: int) -> None:
        """Do one step. `durable_index`: applied_index of a new synced checkpoint, or 0."""
        state, machine, settings = self._state, self._state.machine, self._state.settings
        effects, now = state.turn.effects, state.turn.now
        if machine.compaction_pending and not self._compacting:
            self._compacting = True
            self._hub.compacted(machine.compacted_revision)
        if state.state_full:
            interval_s = COMMIT_RETRY_S
        else:
            interval_s = settings.commit_interval_s
            if not (self._compacting or self._releasing or state.wants_release):
                self._stepped_changes = self._changes
            elif not state.applying_paused:
                self._free_space()
        is_needed = effects.backups or (effects.long_reads and self._reads_need_commit)
        is_due = now - self._committed_s >= interval_s or (is_needed and not state.state_full)
        if (machine.database.in_transaction or state.state_full) and is_due:
            self._committed_s = now
            effects.committed = self._applier.commit()
            if effects.committed:
                self._request_checkpoint()
        if durable_index:
            self._cut_log(durable_index)

    @property
    def _reads_need_commit(self) -> bool:
        """Whether a long read of this turn may depend on changes since the last commit."""
        is_committed = self._state.machine.is_committed
        return not all(
            isinstance(read, PastRange) or (isinstance(read, Rest) and is_committed(read.revision))
            for _, read in self._state.turn.effects.long_reads
        )

    def _cut_log(self, durable_index: int) -> None:
        """Cut the log if it has too many entries or bytes, or if the disk is full."""
        state, applied_index = self._state, self._state.machine.applied_index
        # Entries that go early because of their size or the disk stay while active members need them.
        excess_index = self._log_size.excess_index(applied_index, self._applier.applied_bytes)
        early_index = durable_index if state.disk_full else min(durable_index, excess_index)
        cut_to = self._snapshots.lowest_match_index(early_index)
        counted_index = min(durable_index, applied_index - state.settings.catch_up_entries)
        if counted_index - self._cut_to >= state.settings.snapshot_count and not state.disk_full:
            cut_to = max(cut_to, counted_index)
        if cut_to > self._cut_to:
            cut_to = self._snapshots.limit_truncation(cut_to)
            if cut_to > self._cut_to:
                self._cut_to = state.turn.effects.cut_log_to = cut_to

    def _request_checkpoint(self) -> None:
        """The state was committed. Request a checkpoint, once, if the log can be truncated after it."""
        settings, applied_index = self._state.settings, self._state.machine.applied_index
        kept_from = max(self._cut_to + settings.catch_up_entries, self._checkpoint_index)
        if applied_index - kept_from >= settings.snapshot_count:
            self._checkpoint_index = applied_index
            self._state.turn.effects.checkpoint = True

    @property
    def _changes(self) -> int:
        """The number of keys that were put or deleted since the start."""
        operations = self._state.machine.operations
        return operations.puts + operations.deletes

    def _free_space(self) -> None:
        """Do a step of a compaction, or of the release after it, unless it has to pause for clients."""
        turn, changes = self._state.turn, self._changes - self._stepped_changes
        pause_s = self._stepped_s + PAUSE_S - turn.now
        if pause_s > 0 and turn.now - self._written_s < RECENT_WRITE_S and changes < COMPACTION_STEP_ROWS:
            turn.effects.again_within_s = min(turn.effects.again_within_s, pause_s)
            return
        if changes:
            self._written_s = turn.now
        self._stepped_changes, self._stepped_s = self._changes, turn.now
        if self._compacting:
            self._compact(COMPACTION_STEP_ROWS + min(2 * changes, LARGEST_STEP_ROWS))
        else:
            self._release()

    def _compact(self, rows: int) -> None:
        machine = self._state.machine
        applied_index = machine.applied_index
        try:
            self._compacting = machine.compact_step(rows)
        except StateRolledBack:
            self._applier.replay(applied_index)
            return
        if self._compacting:
            self._state.turn.effects.more_work = True
        else:
            self._kv.compaction_finished()
            self._releasing = True

    def _release(self) -> None:
        """Return pages that compaction has freed to the file system."""
        machine = self._state.machine
        database, applied_index = machine.database, machine.applied_index
        size_bytes = database.size_bytes
        kept_share = 0.0 if self._state.wants_release else FREE_SHARE
        self._releasing = size_bytes - database.size_in_use_bytes > size_bytes * kept_share
        try:
            self._releasing = self._releasing and database.release_space(RELEASE_STEP_PAGES) > 0
        except StateRolledBack:
            self._releasing = False
            machine.reload()
            self._applier.replay(applied_index)
        self._state.wants_release &= self._releasing
        self._state.turn.effects.more_work |= self._releasing
