"""The answers to recent reads of files. Clients of the v2 API poll their keys, and a query and its JSON take
longer than all other steps of such a request together.

The cache is not part of the replicated state. Invariant: it has no answer for a path that has changed since.
"""

from __future__ import annotations

from typing import Final

CACHE_BYTES: Final = 8 << 20
LARGEST_BYTES: Final = 64 << 10
"""A larger answer is not kept, because it would displace many others."""
_ENTRY_BYTES = 160
"""Memory of an entry, besides its path and its answer."""


class ReadCache:
    """Answers by path. A full cache begins again, so that a read needs no bookkeeping."""

    def __init__(self) -> None:
        self._answers: dict[str, bytes] = {}
        self._size_bytes = 0
        self.get = self._answers.get
        """The answer for a path, or None."""

    def add(self, path: str, answer: bytes) -> None:
        """Keep the answer for a path that has none."""
        size_bytes = _size_bytes(path, answer)
        if size_bytes <= LARGEST_BYTES:
            if self._size_bytes + size_bytes > CACHE_BYTES:
                self.clear()
            self._answers[path] = answer
            self._size_bytes += size_bytes

    def forget(self, path: str) -> None:
        """The file at a path has changed."""
        if path in self._answers:
            self._size_bytes -= _size_bytes(path, self._answers.pop(path))

    def clear(self) -> None:
        """Any file may have changed."""
        self._answers.clear()
        self._size_bytes = 0


def _size_bytes(path: str, answer: bytes) -> int:
    return _ENTRY_BYTES + len(path) + len(answer)
