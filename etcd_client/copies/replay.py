"""Repeats the revisions of one cluster in another one, each as one request, so that their numbers stay equal.

Many are sent without waiting for the answers, and a server may take them in any order. So each transaction
has comparisons that hold only if the one before it has been applied. One that arrives too early changes
nothing, and is sent again.

Invariant: the destination has the source's history up to some revision, whatever fails or is interrupted.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import TypeVar

from etcd_client import ops
from etcd_client.client import Client
from etcd_client.compare import Compare, mod_revision
from etcd_client.connection.session import Backoff
from etcd_client.copies.calls import Trouble, until_answered
from etcd_client.copies.changes import Changes, Revision, number_of, size_of
from etcd_client.copies.leases import Leases
from etcd_client.errors import EtcdError, InputError, NotFound, NotNow, OutcomeUnknown
from etcd_client.ops import Operation
from etcd_client.types import Event, EventKind, Header, Json

T = TypeVar("T")

NEW_SNAPSHOT = "restore the destination from a new snapshot"
_TXN = "/v3/kv/txn"
_FIRST_COUNT, _MOST_COUNT = 16, 1024
_MOST_BYTES = 4 * 1024 * 1024
"""Of the revisions that are sent at once."""
_ROUND_S = 1.0
_SHORTEST_GAP_S, _LONGEST_GAP_S = 0.0001, 0.005
_TOO_MANY = ("too many operations", "request body: more than")
_TOO_LARGE = ("request is too large", "larger than", "HTTP status 413")


class Replay:
    """Writes the source's revisions to the destination.

    revision: of the destination. copied: events. count: how many revisions `write` would like to get.
    """

    def __init__(
        self, copy: Client, revision: int, leases: Leases, most_operations: int, on_trouble: Trouble
    ) -> None:
        """most_operations: of a transaction at the destination."""
        self.revision = revision
        self.copied = 0
        self.count = _FIRST_COUNT
        self._copy = copy
        self._leases = leases
        self._most_operations = most_operations
        self._on_trouble = on_trouble
        self._backoff = Backoff(copy.random)
        self._gap_s = 0.0

    def write(self, revisions: Sequence[Revision]) -> None:
        """Copies some of the next revisions; none if the destination does not respond.

        Raises InputError if the destination has other changes, or one of its limits is too low.
        """
        bodies = list(transactions(revisions, self._most_operations))
        sent = revisions[: max(len(bodies), 1)]
        self._leases.grant({event.kv.lease for revision in sent for event in revision if event.kv.lease})
        before, began_s = self.revision, time.monotonic()
        answers = self._copy._session.try_all(_TXN, bodies, self._gap_s)
        for revision, answer in zip(sent, answers, strict=False):
            if answer is not None and answer.get("succeeded"):
                self._confirm(revisions, number_of(revision), Header.from_json(answer).revision)
        if None in answers:
            self._find_position(revisions)
        if self.revision == before:
            # A single call renews the token, finds another endpoint, or raises the error.
            self._write_one(revisions, bodies[0] if bodies else None)
        done = self.revision - before
        if done < len(answers) and None not in answers:
            # etcd runs each request in a goroutine of its own, so they keep their order only with a distance.
            self._gap_s = min(max(2 * self._gap_s, _SHORTEST_GAP_S), _LONGEST_GAP_S)
        elif answers:
            self._gap_s = 0.8 * self._gap_s if self._gap_s >= _SHORTEST_GAP_S else 0.0
        if done < len(sent) or time.monotonic() - began_s > _ROUND_S:
            self.count = max(self.count // 2, _FIRST_COUNT)
        elif done == self.count:
            self.count = min(2 * self.count, _MOST_COUNT)

    def _confirm(self, revisions: Sequence[Revision], wanted: int, found: int) -> None:
        """Note that the revision `wanted` of the source was applied as `found`, after all before it."""
        if found != wanted:
            raise _other_changes(wanted)
        self._backoff.reset()
        first = number_of(revisions[0])
        self.copied += sum(map(len, revisions[self.revision + 1 - first : wanted + 1 - first]))
        self.revision = wanted

    def _find_position(self, revisions: Sequence[Revision]) -> None:
        """Find out what has been applied, after requests whose outcome is unknown."""
        found = self._tried(lambda: position(self._copy))
        start = self.revision + 1 - number_of(revisions[0])
        expected = list(revisions[start : start + found - self.revision])
        if found < self.revision or len(expected) < found - self.revision:
            raise _other_changes(self.revision + 1)
        if expected:
            if changes_between(self._copy, self.revision, found, self._on_trouble) != expected:
                raise _other_changes(self.revision + 1)
            self._confirm(revisions, found, found)

    def _write_one(self, revisions: Sequence[Revision], body: Json | None) -> None:
        """Write only the first revision. body: its transaction, if it is an ordinary one."""
        number = number_of(revisions[0])
        try:
            found = self._send(revisions[0], body)
        except (NotNow, OutcomeUnknown) as error:
            self._on_trouble(error)
            threading.Event().wait(self._backoff.next_s())
            self._find_position(revisions)
            return
        except NotFound:
            raise InputError(
                f"a lease of revision {number} has expired at the destination: {NEW_SNAPSHOT}"
            ) from None
        if found:
            self._confirm(revisions, number, found)
            return
        self._find_position(revisions)  # An earlier attempt has arrived late.
        if self.revision < number:
            raise _other_changes(number)

    def _send(self, revision: Revision, body: Json | None) -> int:
        """The revision that it gets; 0 if a comparison has failed."""
        try:
            if body is not None:
                answer = self._copy._call(_TXN, body, dict)
                return Header.from_json(answer).revision if answer.get("succeeded") else 0
        except EtcdError as error:
            if not _limit_of(error):
                raise
        try:
            return self._send_large(revision)
        except EtcdError as error:
            if not (flag := _limit_of(error)):
                raise
            size_bytes = sum(len(event.kv.key) + len(event.kv.value) for event in revision)
            raise InputError(
                f"the destination refuses revision {number_of(revision)}, which changes {len(revision)} keys "
                f"with {size_bytes} bytes ({error.text}): restart its members with a larger {flag}, and run "
                "this command again"
            ) from None

    def _send_large(self, revision: Revision) -> int:
        """Write a large revision in a request as small as the one that the source has got, so without
        comparisons.
        """
        first = revision[0].kv
        if len(revision) == 1 and revision[0].kind is EventKind.PUT:
            return self._copy.put(first.key, first.value, lease=first.lease).revision
        if all(event.kind is EventKind.DELETE for event in revision):
            stored = self._copy.get(first.key)
            if stored is not None and stored.lease:
                lease = self._copy.existing_lease(stored.lease)
                if sorted(lease.time_to_live(keys=True).keys) == [event.kv.key for event in revision]:
                    self._leases.forget([stored.lease])
                    return self._copy._call(
                        "/v3/lease/revoke", {"ID": str(stored.lease)}, Header.from_json
                    ).revision
        operations: list[Operation] = []
        for kind, events in groupby(revision, lambda event: event.kind):
            if kind is EventKind.PUT:
                operations += map(_operation, events)
            else:
                operations += self._deletions([event.kv.key for event in events], revision)
        return self._copy.txn(success=_nested(operations, self._most_operations)).revision

    def _deletions(self, keys: list[bytes], revision: Revision) -> Iterator[Operation]:
        """Deletes these keys in this order, by ranges that contain no other key."""
        written = [event.kv.key for event in revision if event.kind is EventKind.PUT]

        def is_range(start: int, end: int) -> bool:
            low, high = keys[start], keys[end - 1]
            if any(keys[at] >= keys[at + 1] for at in range(start, end - 1)):
                return False
            if any(low <= key <= high for key in written):
                return False
            return self._copy.range(low, high + b"\0", count_only=True).count == end - start

        start = 0
        while start < len(keys):
            # Usually the rest is one range. Otherwise its end is found by doubling, then by bisection.
            good, bad, step = start + 1, len(keys), 1
            if good < bad and is_range(start, bad):
                good = bad
            while good + 1 < bad:
                middle = min(good + step, (good + bad) // 2)
                good, bad = (middle, bad) if is_range(start, middle) else (good, middle)
                step *= 2
            yield ops.delete(keys[start], keys[good - 1] + b"\0" if good > start + 1 else None)
            start = good

    def _tried(self, call: Callable[[], T]) -> T:
        return until_answered(call, self._copy.random, self._on_trouble)


def transactions(revisions: Sequence[Revision], most_operations: int) -> Iterator[Json]:
    """The requests for the first of these revisions, as many as can be sent at once.

    The destination must have the revision before the first one.
    """
    written: dict[bytes, int] = {}  # keys that these revisions have put and not deleted, the newest last
    after: list[Compare] | None = []
    size_bytes = 0
    for revision in revisions:
        if after is None or len(revision) > most_operations or size_bytes > _MOST_BYTES:
            return
        size_bytes += size_of(revision)
        number, key = number_of(revision), revision[0].kv.key
        is_new = [mod_revision(key) < number]
        if revision[0].kind is EventKind.DELETE:
            is_new.append(mod_revision(key) > 0)
        yield ops.txn([*after, *is_new], map(_operation, revision)).body["request_txn"]
        after = _proof(revision, written)


def _proof(revision: Revision, written: dict[bytes, int]) -> list[Compare] | None:
    """Comparisons that hold after this revision, and in none of the states since the first of the batch.

    None if there are none: after the put and the deletion of one key, the state is the same as before.
    Updates `written`.
    """
    number = number_of(revision)
    deleted: list[tuple[int, bytes]] = []
    for event in revision:
        since = written.pop(event.kv.key, 0)
        if event.kind is EventKind.PUT:
            written[event.kv.key] = number
        else:
            deleted.append((since, event.kv.key))
    newest, newest_at = next(reversed(written.items()), (b"", 0))
    if newest_at == number:
        return [mod_revision(newest) == number]
    since, key = min(deleted)
    if not since:
        return [mod_revision(key) == 0]
    # The key may also have been absent before its put; a later put excludes that time.
    return [mod_revision(key) == 0, mod_revision(newest) == newest_at] if newest_at >= since else None


def _operation(event: Event) -> Operation:
    kv = event.kv
    return ops.delete(kv.key) if event.kind is EventKind.DELETE else ops.put(kv.key, kv.value, lease=kv.lease)


def _nested(operations: list[Operation], most: int) -> list[Operation]:
    """Group the operations in transactions within the transaction, if that helps: the limit is for the sum of
    both lengths.
    """
    size = most // 2
    if not most < len(operations) <= size * size:
        return operations
    return [ops.txn(success=operations[start : start + size]) for start in range(0, len(operations), size)]


def _limit_of(error: EtcdError) -> str:
    """The server's flag whose limit has caused the error, if any."""
    if any(text in error.text for text in _TOO_MANY):
        return "--max-txn-ops"
    return "--max-request-bytes" if any(text in error.text for text in _TOO_LARGE) else ""


def _other_changes(revision: int) -> InputError:
    return InputError(
        f"revision {revision} of the source is taken by another change at the destination: expected no other "
        f"clients there, and no lease that ends; {NEW_SNAPSHOT}"
    )


def position(client: Client) -> int:
    """The present revision of a cluster."""
    return client.range(b"\0", count_only=True).revision


def changes_between(client: Client, after: int, last: int, on_trouble: Trouble) -> list[Revision]:
    """The revisions after one, up to another one that exists. Raises Compacted."""
    found: list[Revision] = []
    with Changes(client, after) as changes:
        while len(found) < last - after:
            more = changes.first(last - after - len(found), last, _ROUND_S)
            if not more:
                check_history(client, after + len(found), on_trouble)
            found += more
            changes.drop(after + len(found))
    return found


def check_history(client: Client, after: int, on_trouble: Trouble) -> None:
    """Raises Compacted unless the cluster has all changes after this revision."""
    until_answered(lambda: client.range(b"\0", revision=after, count_only=True), client.random, on_trouble)
