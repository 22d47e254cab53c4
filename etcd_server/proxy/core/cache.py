"""The cache of serializable reads.

An answer is given only to the token that has received it from a member, for MAX_AGE_S, and while the proxy
has seen no later revision. So it hides from a client neither its own writes nor the changes that a watch has
shown it, and a change that has bypassed the proxy, also of permissions, for at most MAX_AGE_S.
"""

from __future__ import annotations

from collections import OrderedDict

MAX_AGE_S = 1.0
MAX_ENTRIES = 2048
MAX_BYTES = 64 * 1024 * 1024

Key = tuple[str, bytes]
"""The token, and the serialised request."""


class Cache:
    """The responses that the proxy may repeat. revision: the latest one that the proxy has seen."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Key, tuple[bytes, float]] = OrderedDict()  # with their end, oldest first
        self._size_bytes = 0
        self.revision = 0
        self.hits_total = self.misses_total = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: Key, now: float) -> bytes | None:
        """The serialised response, if one is valid."""
        response, end_s = self._entries.get(key, (None, now))
        if now < end_s:
            self.hits_total += 1
            return response
        self.misses_total += 1
        return None

    def add(self, key: Key, response: bytes, revision: int, asked_s: float) -> None:
        """Keep a response with this revision in its header. asked_s: when its request was sent."""
        self.saw(revision)
        if revision < self.revision:
            return
        if key in self._entries:
            self._remove(key)
        self._entries[key] = (response, asked_s + MAX_AGE_S)
        self._size_bytes += _size_bytes(key, response)
        while len(self._entries) > MAX_ENTRIES or self._size_bytes > MAX_BYTES:
            self._remove(next(iter(self._entries)))

    def _remove(self, key: Key) -> None:
        self._size_bytes -= _size_bytes(key, self._entries.pop(key)[0])

    def saw(self, revision: int) -> None:
        """Note the revision of a member's response; a newer one empties the cache."""
        if revision > self.revision:
            self.reset(revision)

    def reset(self, revision: int) -> None:
        """Drop all answers; the store is at this revision."""
        self.revision = revision
        self._entries.clear()
        self._size_bytes = 0


def _size_bytes(key: Key, response: bytes) -> int:
    return len(key[0]) + len(key[1]) + len(response)
