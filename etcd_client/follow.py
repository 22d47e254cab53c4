"""List a prefix, then follow it, and list again whenever the history in between is gone.

This is the loop that every program needs which mirrors keys: a listing at one revision, a watch from the
next one, and a new listing after a compaction or when the store turns out to be another one: another
cluster, or the same one restored from a backup. It also lists again if the watch lags (lag.py).

Invariant: applying the items in order (a Listing replaces everything, a WatchBatch changes what it names)
gives exactly the keys of the prefix at each item's revision. Revisions rise, except from the last item before
the store was replaced to the Listing after it.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from etcd_client._fork import ProcessLock
from etcd_client.arguments import check
from etcd_client.calls import DEFAULT_IDLE_TIMEOUT_S, BaseClient, runtime_of
from etcd_client.connection.runtime import Scope, With, finish
from etcd_client.errors import ClusterChanged, Compacted, EtcdError, StoreReplaced
from etcd_client.lag import CheckedWatch, LagCheck, Lagging
from etcd_client.ops import prefix_of
from etcd_client.types import BytesLike, KeyValue, WatchBatch

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Listing:
    """Every key of the prefix at `revision`, ordered by key."""

    revision: int
    kvs: tuple[KeyValue, ...]
    cluster_id: int


class BaseFollow(Scope):
    """An iterator of Listing and WatchBatch; the first item is a Listing.

    `next` raises the errors of the listing (see etcd_client.errors) and may be called again afterwards: it
    then goes on where it was. It never ends by itself, only after `cancel` or `Client.close`. Iterated by
    one thread, cancelled from any. `last_error`: what keeps it from following now, None when nothing does.
    `replacements`: `Client.replacements` as it was for the last Listing.
    """

    def __init__(
        self, client: BaseClient[Any], prefix: BytesLike, *, idle_timeout_s: float = DEFAULT_IDLE_TIMEOUT_S
    ) -> None:
        runtime_of(client, self)
        check(prefix=prefix, idle_timeout_s=idle_timeout_s)
        self.replacements = client.replacements
        self._client = client
        self._prefix = prefix
        self._lag_check = LagCheck(client, *prefix_of(prefix), idle_timeout_s=idle_timeout_s)
        self._lock = ProcessLock()
        self._cancelled = False
        self._watch: CheckedWatch | None = None
        self._listing_error: EtcdError | None = None

    @property
    def last_error(self) -> EtcdError | None:
        watch = self._watch
        return self._listing_error or (watch.last_error if watch else None)

    async def _next(self) -> Listing | WatchBatch | None:
        while not self._cancelled:
            if self._watch is None:
                return await self._list()
            try:
                return await self._watch._next()
            except (Compacted, Lagging, ClusterChanged) as error:
                # A compaction is no trouble: it overtakes each range that rarely changes. A lag is logged.
                level = logging.INFO if isinstance(error, ClusterChanged) else logging.DEBUG
                level = logging.WARNING if isinstance(error, StoreReplaced) else level
                logger.log(level, "follow %r: %s; listing again", self._prefix, error)
                self._watch, self._listing_error = None, error
            except EtcdError as error:
                # A watch that has raised is over; the next call starts with a new listing.
                self._watch, self._listing_error = None, error
                raise
        return None

    async def _exit(self, error: BaseException | None) -> None:
        self.cancel()

    def cancel(self) -> None:
        """Ends the iteration, from any thread. A listing under way is finished first."""
        with self._lock:
            self._cancelled = True
            if self._watch is not None:
                self._watch.cancel()

    async def _list(self) -> Listing:
        while True:
            replacements = self._client.replacements
            try:
                found = await self._client._get_prefix(self._prefix)
            except EtcdError as error:
                self._listing_error = error
                raise
            watch = self._lag_check.watch(found.revision + 1)
            if self._client.replacements == replacements:
                break
            # The store was replaced meanwhile: listing and watch may be of different stores.
        self.replacements = replacements
        self._listing_error = None
        with self._lock:
            self._watch = watch
            if self._cancelled:
                watch.cancel()
        return Listing(found.revision, found.kvs, found.cluster_id)


class Follow(BaseFollow, With):
    """Follows a prefix; `next` blocks."""

    def __iter__(self) -> Iterator[Listing | WatchBatch]:
        return self

    def __next__(self) -> Listing | WatchBatch:
        if (item := finish(self._next())) is None:
            raise StopIteration
        return item
