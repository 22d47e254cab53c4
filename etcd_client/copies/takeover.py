"""Replaces a running cluster by another one, etcd or etcd-py: `Takeover(source, copy).run()`.

The copy must have been restored from a snapshot of the source, and have no other client yet. Each later
change becomes one transaction there, so that revisions, versions and leases of both stay equal. When the copy
has nearly caught up, the source is made to refuse changes, the last ones are copied, and clients can continue
at the copy. So no acknowledged write is missing there.

The source refuses changes by the alarm CORRUPT. It is the only one that stops puts, deletions and leases;
watches continue. If the rest cannot be copied, the alarm is disarmed and the source continues.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial
from math import inf
from typing import TypeVar

from etcd_client import ops
from etcd_client.client import Client
from etcd_client.compare import mod_revision
from etcd_client.copies.mirror import by_revision, until_answered
from etcd_client.errors import Closed, Compacted, EtcdError, InputError, NotFound
from etcd_client.lease import Lease
from etcd_client.types import Event, EventKind, KeyValue

T = TypeVar("T")

REST_S = 1.0
"""The source refuses changes as soon as copying the rest takes less than this."""
LONGEST_REST_S = 3.0
"""The same, if the rest does not become shorter, because clients write as fast as changes are copied."""
COMPARED_REVISIONS = 100
"""Of source and copy, at the beginning."""
MOST_ROUNDS = 10
"""After so many attempts to make a longer rest shorter, the takeover ends."""
_LOOK_S = 0.5
_TTL_OF_EXPIRED_S = 60


class Takeover:
    """One takeover. revision: of the last copied change. pause_s: how long neither cluster took changes."""

    def __init__(
        self, source: Client, copy: Client, *, on_trouble: Callable[[EtcdError], object] = lambda error: None
    ) -> None:
        """on_trouble: is called for each error that is waited for."""
        self.revision = 0
        self.copied = 0
        self.pause_s = 0.0
        self._source = source
        self._copy = copy
        self._on_trouble = on_trouble
        self._leases = _Leases(copy, on_trouble)

    def run(self) -> None:
        """Copies all changes since the snapshot, and ends the source's service for changes.

        Raises InputError if the copy does not have the state of a snapshot of the source, or the source no
        longer has the changes since then; Compacted if it loses them meanwhile.
        """
        copied, present = (_position(client) for client in (self._copy, self._source))
        if copied[1] == present[1]:
            raise InputError("source and destination are the same cluster: expected another one")
        self.revision = copied[0]
        if self.revision < present[0]:
            self._check_history()
        if self.revision > present[0] or self._has_other_changes():
            raise InputError(
                f"the destination has changes of its own up to revision {self.revision}: expected one that "
                "was just restored from a snapshot of the source, without other clients and expired leases"
            )
        with self._leases:
            self._copy_leases()
            self._catch_up()
            self._end()

    def _check_history(self) -> None:
        """Raises InputError if the source has compacted a revision that is not copied yet.

        A watch would not always tell: it can begin at the revision of a compaction, whose deletions are gone.
        """
        try:
            self._tried(lambda: self._source.range(b"\0", revision=self.revision, count_only=True))
        except Compacted:
            raise InputError(
                f"the source has compacted its changes after revision {self.revision}: expected all of them; "
                "restore the destination from a new snapshot"
            ) from None

    def _has_other_changes(self) -> bool:
        """Whether the latest changes of the copy are not those of the source with the same revisions."""
        first = max(self.revision - COMPARED_REVISIONS, 1)
        try:
            return self._changes(self._source, first) != self._changes(self._copy, first)
        except Compacted:
            # A deletion may be gone even if it was the last change, so a watch could wait for it without end.
            return self._changed_keys(self._source, first) != self._changed_keys(self._copy, first)

    def _changed_keys(self, client: Client, first: int) -> tuple[KeyValue, ...]:
        """The keys at the revision of the copy that were changed since another one, without values."""
        everything = client.range(
            b"\0", b"\0", revision=self.revision, min_mod_revision=first, keys_only=True
        )
        return everything.kvs

    def _changes(self, client: Client, first: int) -> list[Event]:
        """The changes from a revision to that of the copy."""
        found: list[Event] = []
        if self.revision > 1:
            with client.watch(prefix=b"", start_revision=first) as watch:
                for batch in watch:
                    found += [event for event in batch.events if event.kv.mod_revision <= self.revision]
                    if batch.events and batch.events[-1].kv.mod_revision >= self.revision:
                        break
        return found

    def _catch_up(self) -> None:
        """Copies changes until the rest is short, or no longer becomes shorter. Raises InputError if it stays
        long."""
        former_s, begun_s, begun_at = inf, time.monotonic(), self.revision
        rounds_left = MOST_ROUNDS
        while True:
            left = self._tried(lambda: _position(self._source))[0] - self.revision
            if left == 0:
                return
            if self.revision > begun_at:
                now_s = time.monotonic()
                rest_s = left * (now_s - begun_s) / (self.revision - begun_at)
                if rest_s < REST_S or former_s <= rest_s < LONGEST_REST_S:
                    return
                rounds_left = rounds_left - 1 if rest_s >= former_s else MOST_ROUNDS
                if not rounds_left:
                    raise InputError(
                        f"the source changes faster than it can be copied; the last {left} changes would "
                        f"take {rest_s:.0f} s: expected clients that write less"
                    )
                former_s, begun_s, begun_at = rest_s, now_s, self.revision
            self._follow(self.revision + left)

    def _end(self) -> None:
        begun_s = time.monotonic()
        try:
            self._follow(self._tried(self._source.refuse_changes))
            self._copy_leases()
        except BaseException:
            # The source may refuse changes although the answer was an error.
            self._tried(self._source.accept_changes)
            raise
        self.pause_s = time.monotonic() - begun_s

    def _follow(self, last: int) -> None:
        """Copies the changes up to a revision, which exists. Changes after it may be copied, too."""
        if self.revision >= last:
            return
        self._check_history()
        with self._source.watch(prefix=b"", start_revision=self.revision + 1) as watch:
            for batch in watch:
                for events in by_revision(batch.events):
                    self._write(events)
                if self.revision >= last:
                    return

    def _write(self, events: list[Event]) -> None:
        """One revision. If it is repeated because the outcome was unknown, the comparison fails."""
        revision, key = events[0].kv.mod_revision, events[0].kv.key
        operations = []
        for event in events:
            kv = event.kv
            if event.kind is EventKind.DELETE:
                operations.append(ops.delete(kv.key))
                continue
            key = kv.key
            if kv.lease:
                self._add_lease(kv.lease)
            operations.append(ops.put(kv.key, kv.value, lease=kv.lease))
        is_new = mod_revision(key) < revision
        result = self._tried(lambda: self._copy.txn([is_new], success=operations))
        if result.revision != revision:
            raise InputError(
                f"revision {revision} of the source became {result.revision} at the destination: "
                "expected no other changes there; restore it from a new snapshot"
            )
        self.revision = revision
        self.copied += len(events)

    def _copy_leases(self) -> None:
        """Keep the leases of the snapshot alive, and grant those that are new."""
        for lease_id in self._tried(self._copy.leases):
            self._leases.add(lease_id, partial(self._copy.existing_lease, lease_id))
        for lease_id in self._tried(self._source.leases):
            self._add_lease(lease_id)

    def _add_lease(self, lease_id: int) -> None:
        def grant() -> Lease:
            try:
                ttl_s = self._source.existing_lease(lease_id).ttl_s
            except NotFound:
                ttl_s = _TTL_OF_EXPIRED_S  # The deletion of its keys follows.
            return self._copy.lease(ttl_s, lease_id=lease_id)

        self._leases.add(lease_id, lambda: self._tried(grant))

    def _tried(self, call: Callable[[], T]) -> T:
        return until_answered(call, self._source.random, self._on_trouble)


class _Leases:
    """The leases of the copy. A thread renews them, because their owners still renew those of the source."""

    def __init__(self, copy: Client, on_trouble: Callable[[EtcdError], object]) -> None:
        self._copy = copy
        self._on_trouble = on_trouble
        self._known: dict[int, tuple[Lease, float]] = {}
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._renew, name="leases", daemon=True)

    def __enter__(self) -> _Leases:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._ended.set()
        self._thread.join()

    def add(self, lease_id: int, find: Callable[[], Lease]) -> None:
        """find: returns the lease, if it is not known yet. One that has expired is left out."""
        if lease_id not in self._known:
            try:
                self._known[lease_id] = (find(), time.monotonic())
            except NotFound as error:
                self._on_trouble(error)

    def _renew(self) -> None:
        while not self._ended.wait(_LOOK_S):
            for lease_id, (lease, renewed_s) in list(self._known.items()):
                if time.monotonic() - renewed_s < lease.ttl_s / 4:
                    continue
                try:
                    lease.keep_alive_once()
                except Closed:
                    return
                except EtcdError as error:
                    self._on_trouble(error)
                else:
                    self._known[lease_id] = (lease, time.monotonic())


def _position(client: Client) -> tuple[int, int]:
    """The present revision of a cluster, and its ID."""
    answer = client.range(b"\0", count_only=True)
    return answer.revision, answer.cluster_id
