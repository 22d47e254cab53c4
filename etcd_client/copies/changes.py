"""The changes of all keys of a cluster, revision by revision, read ahead by a thread.

Invariant: no revision is left out. A watch does not ensure this: it can begin at the revision of a
compaction, whose deletions are gone.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Self

from etcd_client.client import Client
from etcd_client.errors import Compacted, EtcdError
from etcd_client.types import Event

Revision = list[Event]
"""The events of one revision, in their order."""

_MOST_BYTES = 32 * 1024 * 1024
_EVENT_BYTES = 400
"""The memory of an event besides its key and value."""


class Changes:
    """A buffered watch of all keys, for `with`.

    It holds the revisions after `after` until they are dropped.
    """

    def __init__(self, client: Client, after: int) -> None:
        self._watch = client.watch(prefix=b"", start_revision=after + 1)
        self._read = after
        self._held: deque[Revision] = deque()
        self._held_bytes = 0
        self._error: EtcdError | None = None
        self._changed = threading.Condition()

    def __enter__(self) -> Self:
        threading.Thread(target=self._follow, name="changes", daemon=True).start()
        return self

    def __exit__(self, *error: object) -> None:
        self._watch.cancel()
        with self._changed:
            self._changed.notify_all()

    def first(self, most: int, last: int, timeout_s: float) -> list[Revision]:
        """The oldest revisions. Waits until there are `most`, or revision `last` is among them.

        Raises the error of the watch if it has ended and none is left.
        """
        with self._changed:
            self._changed.wait_for(
                lambda: len(self._held) >= most or self._read >= last or self._is_full() or self._error,
                timeout_s,
            )
            if self._error and not self._held:
                raise self._error
            return list(islice(self._held, most))

    def drop(self, last: int) -> None:
        """Forget the revisions up to this one."""
        with self._changed:
            while self._held and number_of(self._held[0]) <= last:
                self._held_bytes -= size_of(self._held.popleft())
            self._changed.notify_all()

    def _is_full(self) -> bool:
        return self._held_bytes >= _MOST_BYTES

    def _follow(self) -> None:
        try:
            for batch in self._watch:
                with self._changed:
                    for revision in by_revision(batch.events):
                        if number_of(revision) != self._read + 1:
                            raise Compacted(f"revision {self._read + 1} has been compacted")
                        self._held.append(revision)
                        self._held_bytes += size_of(revision)
                        self._read += 1
                    self._changed.notify_all()
                    self._changed.wait_for(lambda: not self._is_full() or self._watch.cancelled)
        except EtcdError as error:
            with self._changed:
                self._error = error
                self._changed.notify_all()


def number_of(revision: Revision) -> int:
    return revision[0].kv.mod_revision


def size_of(revision: Revision) -> int:
    """The size of a revision's events in bytes, roughly."""
    return sum(_EVENT_BYTES + len(event.kv.key) + len(event.kv.value) for event in revision)


def by_revision(events: Iterable[Event]) -> Iterator[Revision]:
    """The events of each revision."""
    found: Revision = []
    for event in events:
        if found and number_of(found) != event.kv.mod_revision:
            yield found
            found = []
        found.append(event)
    if found:
        yield found
