"""Whether a history of concurrent calls is linearizable.

The algorithm is that of Wing and Gong (1993): choose an operation that no other must precede, apply it to the
state, continue with the rest, and backtrack if nothing fits. Lowe (2017) adds a cache, so that no pair of
completed operations and state is tried twice. The state includes the revision, which responses contain, so
only the operations of this revision and the next are tried, and the search rarely backtracks.

The plain model of tests/properties/store_model.py defines the effect of an operation. An operation with an
unknown result may take effect at any time between its start and its known end, or never.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto import rpc_pb2
from tests.properties.store_model import Changing, KeyValue, Model, matching, select
from tests.sim.history import ranges_of

Keys = Mapping[bytes, KeyValue]


@dataclass(frozen=True, slots=True)
class State:
    """The content of the store at one moment."""

    revision: int
    keys: Keys

    def identity(self) -> object:
        return self.revision, frozenset(
            (key, kv.create_revision, kv.mod_revision, kv.version, kv.lease, kv.value)
            for key, kv in self.keys.items()
        )


EMPTY = State(1, {})


@dataclass(frozen=True, slots=True)
class Call:
    """One operation. response: None if unknown. revoked: a lease that this operation ended."""

    request: Any
    invoked_s: float
    completed_s: float
    response: Any = None
    revoked: int = 0
    label: str = ""


class _AnyLease(dict[int, int]):
    """Contains every lease: a put with an unknown lease was refused, so it is not in the history."""

    def __contains__(self, lease_id: object) -> bool:
        return True


def perform(state: State, call: Call) -> tuple[State, Any]:
    """The state after `call`, and its response. Raises EtcdError if the store refuses the call."""
    request = call.request
    if isinstance(request, rpc_pb2.RangeRequest):
        response = select(matching(dict(state.keys), request.key, request.range_end), request)
        response.header.revision = state.revision
        return state, response
    model = Model(state.revision, -1, {state.revision: dict(state.keys)}, [], _AnyLease())
    answer: Any
    if call.revoked:
        change = Changing(model)
        for key in model.keys_of(call.revoked):
            change.delete(rpc_pb2.DeleteRangeRequest(key=key))
        change.finish()
        answer = rpc_pb2.LeaseRevokeResponse()
        answer.header.revision = model.revision
    elif isinstance(request, rpc_pb2.PutRequest):
        answer = model.put(request)
    elif isinstance(request, rpc_pb2.DeleteRangeRequest):
        answer = model.delete(request)
    else:
        # Reads of old revisions are checked against the log; here only the current one matters.
        model.states = _Past(model.states)
        answer = model.txn(request)
    return State(model.revision, model.now), answer


class _Past(dict[int, Any]):
    """The states at old revisions, which the search does not keep."""

    def __missing__(self, revision: int) -> dict[bytes, KeyValue]:
        return {}


def _reads_the_past(request: Any) -> bool:
    return isinstance(request, rpc_pb2.TxnRequest) and any(
        part is not None and part.revision for part in ranges_of(request)
    )


def agrees(call: Call, expected: Any) -> bool:
    """Whether a response equals that of the model."""
    found = call.response
    if found.header.revision != expected.header.revision:
        return False
    if isinstance(found, rpc_pb2.LeaseRevokeResponse):
        return True
    if _reads_the_past(call.request):
        return bool(found.succeeded == expected.succeeded)
    expected.header.CopyFrom(found.header)
    return bool(found == expected)


class TooHard(Exception):
    """The search exceeded its limit."""


def check(calls: Sequence[Call], start: State = EMPTY, most_steps: int = 400_000) -> list[Call] | None:
    """None if the history is linearizable; otherwise the calls that contain the contradiction.

    Raises TooHard after `most_steps` attempts.
    """
    return _Search(calls, start, most_steps).run()


class _Search:
    """The depth-first search, with an explicit stack."""

    def __init__(self, calls: Sequence[Call], start: State, most_steps: int) -> None:
        self._calls = sorted(calls, key=lambda call: (call.invoked_s, call.completed_s))
        self._start = start
        self._steps_left = most_steps
        self._unknown = [number for number, call in enumerate(self._calls) if call.response is None]
        self._by_revision: dict[int, list[int]] = defaultdict(list)
        for number, call in enumerate(self._calls):
            if call.response is not None:
                self._by_revision[call.response.header.revision].append(number)
        # For each revision that the calls can reach: the first end of a call that has seen a later one.
        self._first_end_after: dict[int, float] = {}
        first_end = inf
        for revision in reversed(range(start.revision, start.revision + len(calls) + 1)):
            self._first_end_after[revision] = first_end
            first_end = min([first_end, *(self._calls[n].completed_s for n in self._by_revision[revision])])

    def run(self) -> list[Call] | None:
        calls = self._calls
        must = sum(1 << n for n, call in enumerate(calls) if call.response is not None)
        done, state = 0, self._start
        seen: set[tuple[int, object]] = set()
        stack: list[tuple[int, State, list[int]]] = []
        candidates = self._candidates(done, state)
        furthest = 0
        while True:
            if done & must == must:
                return None
            moved = False
            while candidates:
                number = candidates.pop()
                self._steps_left -= 1
                if self._steps_left < 0:
                    raise TooHard
                after = self._attempt(state, calls[number])
                if after is None:
                    continue
                then = done | 1 << number
                name = (then, after.identity())
                if name in seen:
                    continue
                seen.add(name)
                stack.append((done, state, candidates))
                done, state = then, after
                candidates = self._candidates(done, state)
                moved = True
                break
            if moved:
                furthest = max(furthest, done & must, key=int.bit_count)
                continue
            if not stack:
                return self._explain(furthest)
            done, state, candidates = stack.pop()

    def _attempt(self, state: State, call: Call) -> State | None:
        try:
            after, expected = perform(state, call)
        except EtcdError:
            return None
        if call.response is None:
            # A call of unknown result that changed nothing can be left out of the order.
            return after if after.revision != state.revision else None
        return after if agrees(call, expected) else None

    def _candidates(self, done: int, state: State) -> list[int]:
        """The operations that may come next: not done, and started before any other remaining one ended.

        The best candidate is the last one: operations with a known result are tried before uncertain ones.
        """
        calls = self._calls
        if current := [n for n in self._by_revision[state.revision] if not done >> n & 1]:
            # They change nothing and fit at no later revision, so they come now, the earliest first.
            possible = current[:1]
        else:
            latest_begin = calls[done.bit_length() - 1].invoked_s if done else -inf
            possible = [
                n for n in self._unknown if calls[n].completed_s >= latest_begin and not done >> n & 1
            ]
            possible += reversed(self._by_revision[state.revision + 1])
        return [n for n in possible if calls[n].invoked_s <= self._first_end_after[state.revision]]

    def _explain(self, done: int) -> list[Call]:
        """The first operations, by revision, for which the longest order has no place."""
        left = [call for n, call in enumerate(self._calls) if call.response is not None and not done >> n & 1]
        return sorted(left, key=lambda call: call.response.header.revision)[:8]
