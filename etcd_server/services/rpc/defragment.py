"""etcdserverpb.Maintenance/Defragment: answers when `member/background.py` has returned the free pages.

Invariant: after the answer, no write is refused because of space that an earlier compaction has freed, unless
this member cannot reach a leader or its disk is full.
"""

from __future__ import annotations

from etcd_server.api import errors
from etcd_server.services.service import Calls, Handler, Parts, Service

PATIENCE_S = 2.0
"""How long a call waits for the leader, or for a release that the quota does not depend on. The release then
goes on after the answer, because etcdctl gives up after 5 s."""


class Defragment(Service):
    """The calls of Defragment that wait; each table has their deadlines by call ID."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._catching_up: dict[int, float] = {}
        self._releasing: dict[int, float] = {}

    def defragment(self, calls: Calls) -> None:
        """Return all free pages to the file system, in steps between the requests."""
        state = self._state
        for call_id, _, _ in calls:
            deadline_s = state.turn.now + PATIENCE_S
            if state.leader_id and not state.is_leader:
                # Another member may have confirmed a compaction that this member has not applied yet.
                self._catching_up[call_id] = deadline_s
                self._reads.gathered.append((self._release, call_id, deadline_s))
            else:
                self._release(call_id, deadline_s)

    def _release(self, call_id: int, deadline_s: float) -> None:
        self._catching_up.pop(call_id, None)
        self._releasing[call_id] = deadline_s
        self._state.wants_release = self._state.turn.effects.more_work = True

    def tick(self) -> None:
        state, now = self._state, self._state.turn.now
        for call_id, deadline_s in list(self._catching_up.items()):
            if deadline_s <= now:
                del self._catching_up[call_id]
                if self._reads.withdraw(call_id):
                    self._release(call_id, deadline_s)
        # The engine has just compared the size with the quota. A full disk pauses the release.
        may_answer_early = not state.quota_exceeded or state.state_full
        for call_id, deadline_s in list(self._releasing.items()):
            if not state.wants_release or (may_answer_early and deadline_s <= now):
                del self._releasing[call_id]
                state.respond(call_id, b"")  # etcd sends no header here

    def stop(self) -> None:
        for call_id in self._releasing:
            self._state.answer(call_id, errors.Stopped())
        self._releasing.clear()

    rpcs = {"/etcdserverpb.Maintenance/Defragment": Handler(defragment)}
