"""How recipes wait: read some keys, and if they are not as needed, watch for the next change and read again.

A watch begins at the revision of the read, not at the next one: if the next one is compacted, etcd 3.4
accepts a watch from it but omits its deletions, while it refuses a watch from an earlier revision.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from math import inf
from typing import Any, TypeVar

from etcd_client import ops
from etcd_client.arguments import check_given
from etcd_client.calls import BaseClient
from etcd_client.connection.session import Backoff
from etcd_client.errors import ClusterChanged, Compacted, EtcdError, NoSpace, NotNow, OutcomeUnknown, TimedOut
from etcd_client.ops import Operation
from etcd_client.types import KeyValue, RangeResult, TxnResult
from etcd_client.watch import BaseWatch

T = TypeVar("T")
logger = logging.getLogger(__name__)

LEAST_CALL_S = 2.0
"""A call gets this time even at the end of a wait: a short `timeout_s` must not fail at a healthy store."""


def found_by(result: TxnResult) -> list[tuple[KeyValue, ...]]:
    """The keys of each read of a txn."""
    return [each.kvs for each in result.responses if isinstance(each, RangeResult)]


def below(name: str) -> tuple[bytes, bytes]:
    """The range of the keys `name/...`."""
    return ops.prefix_of(f"{name}/")


class Waiting:
    """One wait, of at most `timeout_s` (None: no limit). `what` begins the text of TimedOut.

    has_begun: the store has accepted the user for it, so it outlives the rotation of a password.
    """

    def __init__(self, client: BaseClient[Any], what: str, timeout_s: float | None) -> None:
        check_given(timeout_s=timeout_s)
        self.has_begun = False
        self._client = client
        self._what = what
        self._timeout_s = timeout_s
        self._ends_at_s = inf if timeout_s is None else client._session.clock() + timeout_s
        self._backoff = Backoff(client.random, max_s=1.0)
        self._watch: BaseWatch | None = None
        self._interruption: EtcdError | None = None

    def interrupt(self, error: EtcdError) -> None:
        """Makes the wait raise `error`. Any thread can call it."""
        self._interruption = error
        if (watch := self._watch) is not None:
            watch.cancel()

    async def read(self, *reads: Operation) -> tuple[int, list[tuple[KeyValue, ...]]]:
        """A revision, and the keys of each read at it. Waits for a store that is not available."""
        seen = await self.repeat(lambda: self._client._txn((), reads))
        return seen.revision, found_by(seen)

    async def repeat(self, call: Callable[[], Awaitable[T]]) -> T:
        """Makes a call that is safe to repeat, until the store answers or the time is over."""
        is_refused = False
        while True:
            try:
                with self.limited():
                    return await call()
            except NoSpace:
                raise
            except (NotNow, OutcomeUnknown) as error:
                await self.pause(error)
            except EtcdError as error:
                if not (self.has_begun and self._client._session.may_be_rotating(error)):
                    raise
                if not is_refused:
                    logger.warning("the recipe waits for a new password: %s", error)
                is_refused = True
                await self.pause(error)

    def limited(self) -> AbstractContextManager[None]:
        """Limits calls to the rest of the wait. A `timeout_s` of 0 is one attempt of the usual length."""
        return self._client._session.limited(max(self._left_s(), LEAST_CALL_S) if self._timeout_s else inf)

    async def pause(self, error: EtcdError) -> None:
        """Waits before the next attempt; raises `error` if there is no time for one."""
        pause_s = self._backoff.next_s()
        if self._interruption is not None:
            raise self._interruption from error
        if pause_s >= self._left_s():
            raise error
        await self._client._session.pause(pause_s)

    async def change(
        self, revision: int, key: bytes, range_end: bytes | None = None, *, puts: bool, deletes: bool
    ) -> None:
        """Returns when the keys may have changed after `revision`. Raises TimedOut."""
        if (left_s := self._left_s()) <= 0:
            raise TimedOut(f"{self._what} within {self._timeout_s:g} s")
        self.has_begun = True
        self._watch = watch = self._client.watch(
            key, range_end, start_revision=revision, puts=puts, deletes=deletes
        )
        stop_timer = None if left_s == inf else self._client._runtime.call_later(left_s, watch.cancel)
        try:
            with self.limited():
                while self._interruption is None and (batch := await watch._next()):
                    if batch.revision > revision:
                        break
        except (Compacted, ClusterChanged):
            return  # The next read shows what has happened.
        finally:
            watch.cancel()
            if stop_timer is not None:
                stop_timer()
        if self._interruption is not None:
            raise self._interruption

    def _left_s(self) -> float:
        return self._ends_at_s - self._client._session.clock()
