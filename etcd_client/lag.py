"""Notices a watch that lags behind the store, whatever the cause: a proxy that buffers, a stuck member.

A silent watch looks like keys that do not change, so only a read can tell them apart. The rule: read the
store's revision, and give the watch `GRACE_S`. If the keys at that revision then still differ from those at
the revision that the watch has reached, it lags. Its caller gets `Lagging`, and catches up by listing.

A check of a watch that keeps up is one read, because a large fleet has thousands of watches. While
nothing is written, that read has no keys. Otherwise the store also counts the watched ones.
No check runs while the caller is busy with a batch: a slow caller is not a lagging watch.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Any

from etcd_client._fork import ForkAware, ProcessLock
from etcd_client.calls import DEFAULT_IDLE_TIMEOUT_S, BaseClient
from etcd_client.connection.runtime import finish
from etcd_client.errors import Closed, Compacted, EtcdError, StoreReplaced
from etcd_client.types import BytesLike, EventKind, RangeResult, WatchBatch, to_bytes
from etcd_client.watch import BaseWatch

logger = logging.getLogger(__name__)

GRACE_S = 5.0
"""How long a change may take from the store to the watch."""
LAGGING_GRACE_S = 1.0
"""The same after a lag, and the time between two checks then: the reads do the work of the watch."""
_CHECKS_PER_IDLE_TIMEOUT = 3


class Lagging(EtcdError):
    """The watch has not delivered a change in time. List again, and watch from the listing's revision."""


class LagCheck:
    """Makes the watches of one range, one after the other, and warns once for a lag that outlasts them.

    `is_lagging`: a watch has lagged, and none has delivered a change in time since.
    """

    def __init__(
        self,
        client: BaseClient[Any],
        key: BytesLike,
        range_end: BytesLike,
        *,
        idle_timeout_s: float = DEFAULT_IDLE_TIMEOUT_S,
    ) -> None:
        self.client = client
        self.keys = (key, range_end)
        self.is_lagging = False
        self._idle_timeout_s = idle_timeout_s
        self._name = to_bytes(key).decode(errors="backslashreplace")

    def watch(self, start_revision: int) -> CheckedWatch:
        """The changes from `start_revision` on, which is the revision of a listing + 1."""
        watch = self.client.watch(
            *self.keys, start_revision=start_revision, idle_timeout_s=self._idle_timeout_s
        )
        return CheckedWatch(self, watch)

    @property
    def grace_s(self) -> float:
        return LAGGING_GRACE_S if self.is_lagging else GRACE_S

    @property
    def pause_s(self) -> float:
        """The time from the end of one check to the start of the next."""
        if self.is_lagging:
            return LAGGING_GRACE_S
        return max(GRACE_S, self._idle_timeout_s / _CHECKS_PER_IDLE_TIMEOUT - GRACE_S)

    def note_lag(self, error: Lagging) -> None:
        if not self.is_lagging:
            logger.warning(
                "watch of %s: %s; reading the keys instead until it recovers. "
                "If there is a proxy in front of the store, switch its response buffering off",
                self._name,
                error,
            )
        self.is_lagging = True

    def note_delivery_in_time(self) -> None:
        if self.is_lagging:
            logger.info("watch of %s: it delivers changes in time again", self._name)
        self.is_lagging = False


class CheckedWatch(ForkAware):
    """A watch that also raises Lagging. `_next` is for both runtimes, iteration for a blocking client."""

    def __init__(self, check: LagCheck, watch: BaseWatch) -> None:
        super().__init__()
        self._check = check
        self._client = check.client
        self._watch = watch
        self._replacements = check.client.replacements
        self._ended = check.client._runtime.flag()
        self._lock = ProcessLock()
        self._is_waiting = self._is_checking = self._has_delivered = False
        self._verdict: EtcdError | None = None
        # The last revision that was checked, and the number of keys there, which a compaction may delete.
        self._checked = (0, 0)
        self._counted_revision = 0  # of the last batch
        self._is_store_written = False  # between the last two checks

    @property
    def last_error(self) -> EtcdError | None:
        return self._watch.last_error

    def cancel(self) -> None:
        """As `Watch.cancel`."""
        self._ended.set()
        self._watch.cancel()

    def __iter__(self) -> Iterator[WatchBatch]:
        while (batch := finish(self._next())) is not None:
            yield batch

    def _reset_in_child(self) -> None:
        self._is_checking = False

    async def _next(self) -> WatchBatch | None:
        self._notice_fork()
        with self._lock:
            self._is_waiting = True
            was_checking, self._is_checking = self._is_checking, True
        if not was_checking and not self._watch.cancelled:
            self._client._runtime.start(self._run_checks(), "etcd-lag-check")
        try:
            batch = await self._watch._next()
        except EtcdError:
            self._ended.set()
            raise
        finally:
            self._is_waiting = False
        if batch is not None:
            self._has_delivered = self._has_delivered or bool(batch.events)
            self._count(batch)
            return batch
        self._ended.set()
        if self._verdict is not None:
            raise self._verdict
        return None

    def _count(self, batch: WatchBatch) -> None:
        """Carry the number of keys forward, so that the next check need not read it from the history."""
        with self._lock:
            (checked, count), self._counted_revision = self._checked, batch.revision
            if 0 < checked < batch.revision:
                events = (each for each in batch.events if each.kv.mod_revision > checked)
                count += sum(each.is_create - (each.kind is EventKind.DELETE) for each in events)
                self._checked = (batch.revision, count)

    def _note_equal(self, revision: int, count: int) -> None:
        with self._lock:
            if revision >= self._counted_revision:  # otherwise the count lacks a batch
                self._checked = (revision, count)

    async def _run_checks(self) -> None:
        """Ends when nobody waits for a batch, so that a watch which is dropped leaves no task."""
        while not await self._client._runtime.wait(self._ended, self._check.pause_s):
            with self._lock:
                if not self._is_waiting:
                    self._is_checking = False
                    return
            try:
                await self._check_once()
            except (Lagging, Compacted, StoreReplaced) as error:
                # After a compaction the keys cannot be compared, so they are listed too.
                self._verdict = None if self._ended.is_set() else error
                self.cancel()
            except Closed:
                return
            except EtcdError as error:  # the watch reports a store that is away
                logger.debug("the watch cannot be checked: %s", error)

    async def _check_once(self) -> None:
        """Raises Lagging, or the errors of a read."""
        revision = await self._read_revision()
        if self._client.replacements != self._replacements:
            raise StoreReplaced(self._client._session.history.reason)
        grace_s = self._check.grace_s
        if await self._client._runtime.wait(self._ended, grace_s) or not self._is_waiting:
            return
        if self._reached < revision and await self._differs(self._reached, revision):
            error = Lagging(
                f"a change up to revision {revision} has not arrived within {grace_s:g} s",
                endpoint=self._watch._endpoint or None,
            )
            self._check.note_lag(error)
            await self._client._session.rotate_async(self._watch._endpoint)
            raise error
        if self._has_delivered:
            self._check.note_delivery_in_time()

    @property
    def _reached(self) -> int:
        """The revision up to which the caller has all changes."""
        return max(self._watch.next_revision - 1, self._checked[0])

    async def _read_revision(self) -> int:
        """Read the store's revision.

        If a comparison is likely to follow, this read makes it, and a check of equal keys is over.
        """
        reached, (checked, count) = self._reached, self._checked
        if self._is_store_written and checked == reached:
            found = await self._puts_after(reached)
            if not found.kvs and found.count == count:
                self._note_equal(found.revision, count)
        else:
            found = await self._client._range(self._check.keys[0], count_only=True)
        self._is_store_written = found.revision > reached
        return found.revision

    async def _puts_after(self, old: int, revision: int = 0) -> RangeResult:
        """One of the keys that were put after ``old``, and the number of all."""
        return await self._client._range(
            *self._check.keys, revision=revision, min_mod_revision=old + 1, keys_only=True, limit=1
        )

    async def _differs(self, old: int, new: int) -> bool:
        """Whether the keys differ between two revisions: one was put, or, if none was, there are fewer."""
        now = await self._puts_after(old, new)
        if now.kvs:
            return True
        checked, count = self._checked
        if checked != old:
            count = (await self._client._range(*self._check.keys, revision=old, count_only=True)).count
        if now.count != count:
            return True
        self._note_equal(new, count)
        return False
