"""The responses to the reads since the state has last changed.

Configuration is read far more often than it is written, and many clients read the same keys. Any entry ends
all responses, so nothing has to be known about what it has changed.
"""

from __future__ import annotations

from typing import Final

from google.protobuf.message import Message

MOST_BYTES: Final = 8 << 20
LARGEST_BYTES: Final = 16 << 10
"""Of one request with its response. A turn can repeat thousands, which no limit of reads counts."""
PAUSE_READS: Final = 8
"""Keeping a response costs a third of what repeating one saves. When responses end that were repeated less
often, this many reads for each of them are neither looked up nor kept."""
_ENTRY_BYTES = 160
"""Memory of an entry, besides its request and its response."""


class RecentReads:
    """A full table begins again, so that a read needs little bookkeeping."""

    def __init__(self) -> None:
        self._responses: dict[bytes, bytes] = {}
        self._size_bytes = self._repeated = self._paused = 0
        self._applied_index = self._term = 0
        self._missing: bytes | None = None

    def find(self, request: Message, applied_index: int, term: int) -> bytes | None:
        """The response, if it is known. It depends on the state, and its header on the term."""
        if self._paused:
            self._paused -= 1
            self._missing = None
            return None
        if applied_index != self._applied_index or term != self._term:
            self._applied_index, self._term = applied_index, term
            self._clear()
        self._missing = request.SerializeToString()
        response = self._responses.get(self._missing)
        if response is not None:
            self._repeated += 1
        return response

    def keep(self, response: bytes) -> None:
        """Keep the response that the latest `find` did not know."""
        if self._missing is None:
            return
        size_bytes = _ENTRY_BYTES + len(self._missing) + len(response)
        if size_bytes <= LARGEST_BYTES:
            if self._size_bytes + size_bytes > MOST_BYTES:
                self._clear()
            self._responses[self._missing] = response
            self._size_bytes += size_bytes

    def _clear(self) -> None:
        if 3 * self._repeated < len(self._responses):
            self._paused = PAUSE_READS * len(self._responses)
        self._responses.clear()
        self._size_bytes = self._repeated = 0
