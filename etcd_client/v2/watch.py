"""Follows keys of the v2 API by long polls, one for each change, and survives lost connections and members.

etcd's own stream (`stream=true`) ends silently if it begins in the past, so each request asks for the next
change (`waitIndex`). The store keeps its last 1,000 changes; an older index is refused with the error 401.
A request that got no event has shown that there was none up to the index of its answer, so a directory that
rarely changes does not fall behind.

Invariant: each change from `start_index` on is delivered once, in order. Iterated by one thread, cancelled
from any.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator

from etcd_client._fork import ForkAware, ProcessLock
from etcd_client.connection.pages import Pages
from etcd_client.connection.session import Backoff, no_answer
from etcd_client.connection.transport import IdleTimeout, Response, TransportError
from etcd_client.errors import Compacted, EtcdError, NotNow, ServerError, StoreReplaced, Unavailable
from etcd_client.v2.keys import OUTDATED, Event, KeysV2, Refused, event_of, target

logger = logging.getLogger(__name__)


class WatchV2(ForkAware):
    """Changes of `key` and of everything below it; ends after `cancel`.

    pages: `Client.pages()`. idle_timeout_s: a request without a change for so long is replaced.
    Raises Compacted if the store no longer has the next change, StoreReplaced if its index went back: read
    the keys again. `last_error`: what keeps it from following now, None when nothing does.
    """

    def __init__(self, pages: Pages, key: str, *, start_index: int, idle_timeout_s: float = 60.0) -> None:
        super().__init__()
        self.next_index = start_index
        self.last_error: EtcdError | None = None
        self._pages = pages
        self._key = key
        self._idle_timeout_s = idle_timeout_s
        self._backoff = Backoff(pages.session.random)
        self._lock = ProcessLock()
        self._cancelled = threading.Event()
        self._response: Response | None = None
        self._endpoint = ""
        self._is_waiting = False
        self._was_idle = False
        self._events = self._run()

    def __iter__(self) -> Iterator[Event]:
        return self

    def __next__(self) -> Event:
        self._notice_fork()
        return next(self._events)

    def _reset_in_child(self) -> None:
        self._response = None
        self._events = self._run()

    def cancel(self) -> None:
        """Ends the watch, from any thread and any number of times. A blocked `next` stops iterating."""
        self._notice_fork()
        with self._lock:
            self._cancelled.set()
            if self._response is not None:
                self._response.abort()
        self._pages.session.silence.remove(self)

    def _leave(self, endpoint: str) -> None:
        with self._lock:
            if self._response is not None and self._endpoint == endpoint:
                self._response.abort()

    def _run(self) -> Iterator[Event]:
        while not self._cancelled.is_set():
            self._is_waiting = False
            try:
                event = self._next()
            except (NotNow, ServerError) as error:
                if self._cancelled.is_set():
                    return
                self._was_idle = isinstance(error.__cause__, IdleTimeout)
                if self._was_idle and (self._is_waiting or self.last_error is None):
                    continue
                logger.info("watch of %s: %s; resuming at index %d", self._key, error, self.next_index)
                self.last_error = error
                self._cancelled.wait(self._backoff.next_s())
                continue
            self._was_idle = False
            if event is not None:
                self.last_error = None
                self.next_index = event.node.modified_index + 1
                yield event

    def _next(self) -> Event | None:
        """The next change; None if the server ended the request without one. Raises what the class says."""
        wanted = {"wait": "true", "recursive": "true", "waitIndex": str(self.next_index)}
        endpoint, response = self._pages.open(
            "GET", target(self._key, wanted), idle_timeout_s=self._idle_timeout_s
        )
        with self._lock:
            if self._cancelled.is_set():
                response.close()
                return None
            self._response, self._endpoint = response, endpoint
            self._pages.session.silence.add(self, endpoint)
        try:
            index = int(response.header("X-Etcd-Index") or 0)
            if response.status == 200:
                self._check_index(index)
                self.last_error = self._lack_of_leader(endpoint) if self._was_idle else None
                self._is_waiting = True
                self._backoff.reset()
            try:
                page = self._pages.read(endpoint, response)
            except NotNow as error:
                if isinstance(error.__cause__, IdleTimeout):
                    self.next_index = max(self.next_index, index + 1)
                raise
            if page.status == 200 and not page.content.strip():
                self.next_index = max(self.next_index, index + 1)
                return None
            return event_of(page)
        except Refused as error:
            if error.code == OUTDATED:
                text = f"the store has no changes from index {self.next_index} on any more: {error.cause}"
                raise Compacted(text, endpoint=endpoint) from error
            raise
        except TransportError as error:
            raise no_answer(error, endpoint, repeatable=True) from error
        finally:
            with self._lock:
                self._response = None

    def _lack_of_leader(self, endpoint: str) -> EtcdError | None:
        """A member without a leader accepts a watch and stays silent, as if nothing had changed."""
        try:
            diagnosis = self._pages.fetch("GET", "/v2/members/leader", endpoint=endpoint).diagnosis
        except NotNow:
            return None  # The watch meets the same error.
        if not diagnosis:
            return None
        if not (self.last_error and self.last_error.diagnosis):
            logger.warning("the watch waits: %s", diagnosis)
        self._pages.session.rotate(endpoint)
        error = Unavailable("no change arrives", endpoint=endpoint)
        error.diagnosis = diagnosis
        return error

    def _check_index(self, index: int) -> None:
        """Raises StoreReplaced if the store has fewer changes than were seen, and no member has more."""
        if index + 1 >= self.next_index:
            return
        page = self._pages.fetch("GET", target(self._key, {"quorum": "true"}))
        if 0 < page.index < self.next_index - 1:
            text = f"the store is at index {page.index}, {self.next_index - 1} was already seen"
            raise StoreReplaced(text, endpoint=page.endpoint)


class FollowV2:
    """The tree of `key` (an event with the action "get"), then its changes; the tree again if some are lost.

    As `follow.Follow`: `next` raises the errors of reading the tree, and may be called again afterwards.
    """

    def __init__(self, pages: Pages, key: str) -> None:
        self._pages = pages
        self._key = key
        self._watch: WatchV2 | None = None
        self._is_cancelled = False

    @property
    def last_error(self) -> EtcdError | None:
        """What keeps it from following now; None when nothing does."""
        watch = self._watch
        return watch.last_error if watch else None

    def __iter__(self) -> Iterator[Event]:
        return self

    def __next__(self) -> Event:
        if self._is_cancelled:
            raise StopIteration
        if self._watch is not None:
            try:
                return next(self._watch)
            except (Compacted, StoreReplaced) as error:
                logger.info("follow %s: %s; reading again", self._key, error)
                self._watch = None
        tree = KeysV2(self._pages).tree(self._key)
        self._watch = WatchV2(self._pages, self._key, start_index=tree.index + 1)
        return tree

    def cancel(self) -> None:
        """Ends the iteration, from any thread."""
        self._is_cancelled = True
        if (watch := self._watch) is not None:
            watch.cancel()
