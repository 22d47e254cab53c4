"""Watches a subtree for a user who may read ``/app`` and ``/app/``, but not ``/app-old`` between them."""

from __future__ import annotations

import threading
from collections.abc import Iterator

from etcd_client import Client, EtcdError, WatchBatch
from etcd_client.lag import CheckedWatch


class SplitWatch:
    """Yields the batches of ``below``. Ends when the key ``top`` changes, so that the caller lists again.

    Two watches advance separately. So the key is also read before a batch is passed on, which could
    otherwise be half of a transaction.
    """

    def __init__(self, client: Client, top: str, below: CheckedWatch, start_revision: int) -> None:
        self._client = client
        self._top = top
        self._below = below
        self._listed_revision = start_revision - 1
        self._key_watch = client.watch(top, start_revision=start_revision)
        self._error: EtcdError | None = None

    @property
    def last_error(self) -> EtcdError | None:
        return self._below.last_error or self._key_watch.last_error

    def cancel(self) -> None:
        self._below.cancel()
        self._key_watch.cancel()

    def __iter__(self) -> Iterator[WatchBatch]:
        checked_revision = self._listed_revision
        listed = self._client.range(self._top, revision=checked_revision, keys_only=True)
        threading.Thread(target=self._wait_for_key, name=f"follow key {self._top}", daemon=True).start()
        for batch in self._below:
            if batch.events and batch.revision > checked_revision:
                present = self._client.range(self._top, keys_only=True)
                if present.kvs != listed.kvs:
                    return
                checked_revision = present.revision
            yield batch
        if self._error is not None:
            raise self._error

    def _wait_for_key(self) -> None:
        try:
            for batch in self._key_watch:
                if batch.events:
                    break
        except EtcdError as error:
            self._error = error
        finally:
            self.cancel()
