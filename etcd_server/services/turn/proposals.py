"""Proposals: requests that change the store, from their check until their entry is applied.

All requests of a turn share one raft entry, so that they also share one row and one sync of the log. They are
split only at `MAX_ENTRY_BYTES`. The entry is a serialised `etcdpy.Batch`, made by joining the serialised
requests. Each member parses and applies it in the same way, also after a restart.

A proposal has an ID that is unique in the cluster: a counter that starts at a random number at each start of
a member. If raft does not accept an entry because there is no leader, the entry is kept and proposed again,
so that an election delays changes but does not fail them. If another member has refused it, it is proposed
again with a new ID, so that a repeated refusal has no effect. An entry that was sent to a leader which then
lost its leadership is never proposed again, because it may still be applied.

A leader's own proposals (`add_own`) have a separate entry that is not proposed again, because they depend on
what only the leader of this term knows.

Every command passes the gate when its entry is sealed (`gate.py`), whichever service has proposed it.

Invariant: each waiter is answered once: with the outcome when its entry is applied, or with an error when the
entry is dropped or its outcome is not known in time.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from etcd_server.api import errors
from etcd_server.api.encoding import SHORT_VARINTS, integer_field, read_varint, varint
from etcd_server.machine.mvcc import Outcome
from etcd_server.services.turn.caller import BY_MEMBER
from etcd_server.services.turn.entries import Entries, needed_level
from etcd_server.services.turn.gate import WAIT_S, Gate

MAX_ENTRY_BYTES = 1024 * 1024
"""An entry ends with the command that reaches this. Copies of larger ones miss the processor's cache."""
MAX_KEPT_BYTES = 64 * 1024 * 1024
"""Of entries that wait for a leader; further ones are refused."""
_PARTS = 5
"""The number of byte strings that `add` collects for a command."""

# Field tags of etcdpy.Command (command.proto): field number << 3 | 2.
PUT = b"\x0a"
DELETE_RANGE = b"\x12"
TXN = b"\x1a"
COMPACTION = b"\x22"
LEASE_GRANT = b"\x2a"
LEASE_REVOKE = b"\x32"
ALARM = b"\x3a"
MEMBER_ATTRIBUTES = b"\x42"
CLUSTER_VERSION = b"\x4a"
AUTH = b"\x52"
V2 = b"\x5a"

Waiter = int | Callable[[Outcome], None] | None
"""What receives the outcome: a call by its id, or a function; None if the outcome is not needed."""
Refused = list[tuple[Waiter, errors.EtcdError]]


@dataclass(slots=True)
class Pending:
    """An entry whose outcome is not known yet. `term`: the raft term in which it was proposed; 0: not yet.
    `data`: empty if the entry must not be proposed again."""

    waiters: Sequence[Waiter]
    deadline_s: float
    data: bytes = b""
    term: int = 0


class Gathered(NamedTuple):
    """The commands for one entry: `_PARTS` parts and a waiter for each. `since_s`: when they were added."""

    parts: list[bytes]
    waiters: list[Waiter]
    since_s: float
    is_own: bool = False


class Sealed(NamedTuple):
    """An entry that is ready to be proposed. `is_own`: only the leader of this term may propose it."""

    proposal_id: int
    data: bytes
    is_own: bool


class Proposals:
    """Collects the commands of a turn into entries, and keeps the waiters of each entry."""

    def __init__(self, first_id: int, timeout_s: float) -> None:
        self._next_id = first_id
        self.timeout_s = timeout_s
        self._parts: list[bytes] = []
        self._waiters: list[Waiter] = []
        self._gathered_bytes = 0
        self._full: list[tuple[list[bytes], list[Waiter]]] = []
        self._own_parts: list[bytes] = []
        self._own_waiters: list[Waiter] = []
        self._sealed: deque[Sealed] = deque()
        self._sealed_bytes = 0
        self._rejected: list[int] = []
        self._refused: Refused = []
        self._at_gate: list[Gathered] = []
        self._gate_is_due = False
        self._unix_time_s = 0.0
        self._pending: OrderedDict[int, Pending] = OrderedDict()
        self.entries = Entries()

    def add(self, tag: bytes, request: bytes, waiter: Waiter, signature: bytes = b"") -> None:
        """Put one command, the serialised request behind its field tag, into the entry of this turn.

        signature: of the caller (`caller.py`).
        """
        size = len(request)
        start = tag + (SHORT_VARINTS[size] if size < 16384 else varint(size))
        size += len(start) + len(signature)
        # The request is copied only once, when the entry is joined.
        self._parts += (
            b"\x12",
            SHORT_VARINTS[size] if size < 16384 else varint(size),
            start,
            request,
            signature,
        )
        self._waiters.append(waiter)
        self._gathered_bytes += size
        if self._gathered_bytes >= MAX_ENTRY_BYTES:
            self._full.append((self._parts, self._waiters))
            self._parts, self._waiters, self._gathered_bytes = [], [], 0

    def add_own(self, tag: bytes, request: bytes, waiter: Waiter) -> None:
        """As `add`, for what the leader proposes because it leads."""
        start = tag + varint(len(request))
        size = len(start) + len(request) + len(BY_MEMBER)
        self._own_parts += b"\x12", varint(size), start, request, BY_MEMBER
        self._own_waiters.append(waiter)

    def add_change(self, change: bytes, waiter: Waiter, term: int, now: float) -> tuple[int, bytes]:
        """Add a membership change, which has an entry of its own. Returns the proposal ID and the data, which
        must be proposed at once, in this term. change: a serialised ConfChange without its proposal_id."""
        proposal_id = self._next_id
        self._next_id += 1
        self._pending[proposal_id] = Pending((waiter,), now + self.timeout_s, term=term)
        return proposal_id, b"\x08" + varint(proposal_id) + change

    def seal(self, now: float, gate: Gate, unix_time_s: float = 0.0) -> Refused:
        """Make entries of the turn's commands. Returns those that were left out, because they cannot be
        parsed as part of an entry, or because the gate refuses them."""
        self._refused, self._unix_time_s = [], unix_time_s
        if self._gate_is_due:
            at_gate, self._at_gate, self._gate_is_due = self._at_gate, [], False
            for gathered in at_gate:
                self._seal(gathered, now, gate)
        for parts, waiters in self._full:
            self._seal(Gathered(parts, waiters, now), now, gate)
        self._full.clear()
        if self._waiters:
            self._seal(Gathered(self._parts, self._waiters, now), now, gate)
            self._parts, self._waiters, self._gathered_bytes = [], [], 0
        if self._own_waiters:
            self._seal(Gathered(self._own_parts, self._own_waiters, now, is_own=True), now, gate)
            self._own_parts, self._own_waiters = [], []
        return self._refused

    def _seal(self, gathered: Gathered, now: float, gate: Gate) -> None:
        proposal_id = self._next_id
        start = b"\x08" + varint(proposal_id) + integer_field(3, int(self._unix_time_s))
        data = b"".join((start, *gathered.parts))
        is_readable = self.entries.is_readable(data)
        if not is_readable or gate.stops(data):
            gathered = self._sift(gathered, now, gate)
            if not gathered.waiters:
                return
            data = b"".join((start, *gathered.parts))
        self._next_id += 1
        _, waiters, since_s, is_own = gathered
        self._pending[proposal_id] = Pending(waiters, since_s + self.timeout_s, b"" if is_own else data)
        self._sealed.append(Sealed(proposal_id, data, is_own))
        self._sealed_bytes += len(data)

    def _sift(self, gathered: Gathered, now: float, gate: Gate) -> Gathered:
        """The commands that may enter the log now. The others are refused, or wait at the gate."""
        passed, waiting = (gathered._replace(parts=[], waiters=[]) for _ in range(2))
        may_wait = not gathered.is_own and now - gathered.since_s < WAIT_S
        for number, waiter in enumerate(gathered.waiters):
            parts = gathered.parts[number * _PARTS : (number + 1) * _PARTS]
            level = needed_level(b"".join(parts))
            if level is None:
                self._refused.append((waiter, errors.MalformedMessage()))
            elif (is_permitted := gate.permits(level)) or (may_wait and gate.may_open(level)):
                kept = passed if is_permitted else waiting
                kept.parts.extend(parts)
                kept.waiters.append(waiter)
            else:
                self._refused.append((waiter, gate.refusal(level)))
        if waiting.waiters:
            self._at_gate.append(waiting)
        return passed

    def next_sealed(self) -> Sealed | None:
        """The oldest entry that is to be proposed and has not timed out. Call `mark_proposed` or `drop_next`
        for it before the next call."""
        while self._sealed:
            if self._sealed[0].proposal_id in self._pending:
                return self._sealed[0]
            self._drop_first()
        return None

    def _drop_first(self) -> Sealed:
        first = self._sealed.popleft()
        self._sealed_bytes -= len(first.data)
        return first

    def mark_proposed(self, term: int) -> None:
        """Note that raft has accepted the entry that `next_sealed` returned, in this term."""
        self._pending[self._drop_first().proposal_id].term = term

    def rejected(self, proposal_id: int) -> None:
        """The member to which raft forwarded an entry has refused it: `retry` will queue it again."""
        pending = self._pending.get(proposal_id)
        if pending is not None and pending.term and pending.data:
            pending.term = 0
            self._rejected.append(proposal_id)

    def retry(self) -> None:
        """Queue the refused entries again, and the commands that wait at the gate; called at each tick and
        when the leader changes."""
        self._gate_is_due = True
        rejected, self._rejected = self._rejected, []
        for proposal_id in rejected:
            pending = self._pending.pop(proposal_id, None)
            if pending is None:
                continue
            _, start = read_varint(pending.data, 1)
            pending.data = b"\x08" + varint(self._next_id) + pending.data[start:]
            self._pending[self._next_id] = pending
            self._sealed.append(Sealed(self._next_id, pending.data, is_own=False))
            self._sealed_bytes += len(pending.data)
            self._next_id += 1

    def drop_next(self) -> Sequence[Waiter]:
        """Drop the entry that `next_sealed` returned. Returns its waiters."""
        return self.pop(self._drop_first().proposal_id)

    def overflow(self) -> Iterator[Waiter]:
        """Drop the latest entries while those that wait for a leader exceed MAX_KEPT_BYTES. Returns their
        waiters."""
        while self._sealed_bytes > MAX_KEPT_BYTES:
            last = self._sealed.pop()
            self._sealed_bytes -= len(last.data)
            yield from self.pop(last.proposal_id)

    def pop(self, proposal_id: int) -> Sequence[Waiter]:
        """Remove and return the waiters of an entry; empty if another member proposed it or it has timed
        out."""
        pending = self._pending.pop(proposal_id, None)
        return pending.waiters if pending is not None else ()

    def lost(self, term: int) -> Iterator[Waiter]:
        """An entry of `term` has been applied: remove and return the waiters of entries proposed in earlier
        terms. Those entries are lost, unless a delayed message still delivers them."""
        lost = [number for number, pending in self._pending.items() if 0 < pending.term < term]
        for proposal_id in lost:
            yield from self._pending.pop(proposal_id).waiters

    def expired(self, now: float) -> Iterator[tuple[float, Waiter]]:
        """Remove and return what has timed out: (when it was added, waiter). The entry may still be applied
        later."""
        late = [number for number, pending in self._pending.items() if pending.deadline_s <= now]
        for proposal_id in late:
            pending = self._pending.pop(proposal_id)
            for waiter in pending.waiters:
                yield pending.deadline_s - self.timeout_s, waiter

    def drop_all(self) -> Iterator[Waiter]:
        """Remove and return all waiters, because the member stops."""
        yield from self._unsealed()
        self._parts, self._waiters, self._own_parts, self._own_waiters = [], [], [], []
        self._full, self._at_gate, self._gathered_bytes = [], [], 0
        self._sealed.clear()
        while self._pending:
            yield from self._pending.popitem(last=False)[1].waiters

    def _unsealed(self) -> list[Waiter]:
        """The waiters of the commands that are in no entry yet."""
        groups = [waiters for _, waiters in self._full] + [each.waiters for each in self._at_gate]
        return [*self._waiters, *self._own_waiters, *(waiter for group in groups for waiter in group)]

    def __len__(self) -> int:
        """The number of commands whose outcome is not known, including those that the next turn proposes."""
        return len(self._unsealed()) + sum(len(pending.waiters) for pending in self._pending.values())
