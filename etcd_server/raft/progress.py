"""The leader's view of one member's log, which controls what it sends to the member.

    PROBE      the last common entry is unknown: send one message, then wait for its response or a heartbeat's
    REPLICATE  the logs agree up to match_index: send ahead, with up to max_inflight messages unacknowledged
    SNAPSHOT   the log no longer has the entries: send nothing until the snapshot has arrived or failed

             rejected, unreachable                              below the first entry of the log
    REPLICATE ─────────────────────► PROBE ──────────────────────────────────────────► SNAPSHOT
              ◄───────────────────── accepted       ◄───────────────────────────────── arrived, failed

Invariant: 0 <= match_index < next_index. match_index never decreases within a term.
"""

from collections import deque
from enum import Enum


class ProgressState(Enum):
    """How entries are sent to a member."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    """The leader's view of one member, itself included.

    `inflights` holds the last index of each unacknowledged message in REPLICATE. `sent_commit` is the last
    commit index that was sent. `recheck` requests one message even without new entries, because something may
    have been lost. `read_round` is the latest round of reads that the member has confirmed. `awaited_index`
    is an entry that a client of the member waits for, so its commitment is sent without delay.
    `recently_active` is reset by each check of the quorum. `is_spare`: the latest entry was committed without
    this member. `silent_ticks`: since its last response.
    """

    __slots__ = (
        "_max_inflight",
        "awaited_index",
        "inflights",
        "is_spare",
        "match_index",
        "next_index",
        "pending_snapshot",
        "probe_sent",
        "read_round",
        "recently_active",
        "recheck",
        "sent_commit",
        "silent_ticks",
        "state",
    )

    def __init__(self, next_index: int, max_inflight: int) -> None:
        self._max_inflight = max_inflight
        self.state = ProgressState.PROBE
        self.match_index = 0
        self.next_index = next_index
        self.inflights: deque[int] = deque()
        self.pending_snapshot = 0
        self.probe_sent = False
        self.recheck = False
        self.recently_active = False
        self.silent_ticks = 0
        self.read_round = 0
        self.sent_commit = 0
        self.awaited_index = 0
        self.is_spare = False

    @property
    def paused(self) -> bool:
        """True when nothing may be sent to this member now."""
        match self.state:
            case ProgressState.PROBE:
                return self.probe_sent
            case ProgressState.REPLICATE:
                return len(self.inflights) >= self._max_inflight and not self.recheck
            case ProgressState.SNAPSHOT:
                return True

    @property
    def full(self) -> bool:
        """True when the window of unacknowledged messages is full."""
        return len(self.inflights) >= self._max_inflight

    def sent(self, last_index: int, count: int, commit: int) -> None:
        """Note that an append of `count` entries up to last_index, with commit index `commit`, was sent."""
        self.recheck = False
        self.sent_commit = commit
        if self.state is ProgressState.PROBE:
            self.probe_sent = True
        elif count:
            self.next_index = last_index + 1
            self.inflights.append(last_index)

    def awaits(self, index: int) -> None:
        """Note that a client of the member waits until the entry at `index` is applied there."""
        self.awaited_index = max(self.awaited_index, index)

    def accepted(self, index: int, first_index: int) -> bool:
        """Record that the member has all entries up to `index`.

        Returns whether match_index has increased.

        first_index: of the leader's log.
        """
        news = index > self.match_index
        if news:
            self.match_index = index
            self.next_index = max(self.next_index, index + 1)
        while self.inflights and self.inflights[0] <= index:
            self.inflights.popleft()
        arrived = self.state is ProgressState.SNAPSHOT and self.match_index + 1 >= first_index
        if (self.state is ProgressState.PROBE and index >= self.match_index) or arrived:
            self._enter(ProgressState.REPLICATE, self.match_index + 1)
        return news

    def is_probed_by(self, index: int) -> bool:
        """Whether a rejection for this index responds to the latest probe. Only then its hint is used,
        because evaluating it requires a search in the log."""
        return self.state is ProgressState.PROBE and self.match_index < index == self.next_index - 1

    def rejected(self, index: int, hint: int) -> bool:
        """Record that the member does not have the entry at `index`, and the logs can match up to `hint` at
        most.

        Returns False for an outdated response.
        """
        if self.state is ProgressState.SNAPSHOT or index <= self.match_index:
            return False
        if self.state is ProgressState.REPLICATE:
            self.become_probe()
        elif index != self.next_index - 1:
            return False
        else:
            self._enter(ProgressState.PROBE, max(min(index, hint + 1), self.match_index + 1))
        return True

    def become_probe(self) -> None:
        """Continues after the last entry that is known to match, or after the snapshot that has arrived."""
        self._enter(ProgressState.PROBE, max(self.match_index, self.pending_snapshot) + 1)

    def become_snapshot(self, index: int) -> None:
        """Record that a snapshot up to `index` is being sent."""
        self._enter(ProgressState.SNAPSHOT, self.match_index + 1)
        self.pending_snapshot = index

    def _enter(self, state: ProgressState, next_index: int) -> None:
        self.state = state
        self.next_index = next_index
        self.inflights.clear()
        self.pending_snapshot = 0
        self.probe_sent = False
