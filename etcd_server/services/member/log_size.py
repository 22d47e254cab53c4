"""Finds the entries that can be cut from the log because of their size.

An entry holds all requests of a turn, so the 5,000 entries that are kept for members that are behind could
take gigabytes. The file of a short log also has its pages reused, which is cheaper than growing it.
"""

from __future__ import annotations

from collections import deque

MOST_MARKS = 10
"""The number of sizes that are recorded within the kept bytes."""


class LogSize:
    """Remembers how many bytes had been applied at some indexes since the start."""

    def __init__(self, kept_bytes: int | None) -> None:
        """kept_bytes: of the latest entries; None: no limit."""
        self._kept_bytes = kept_bytes
        self._marks: deque[tuple[int, int]] = deque()
        self._marked_bytes = self._excess_index = 0

    def excess_index(self, applied_index: int, applied_bytes: int) -> int:
        """An index after which at least `kept_bytes` have been applied; 0 if none is known.

        applied_bytes: the data of all entries since the start, up to `applied_index`.
        """
        if self._kept_bytes is None:
            return 0
        if applied_bytes - self._marked_bytes > self._kept_bytes // MOST_MARKS:
            self._marked_bytes = applied_bytes
            self._marks.append((applied_index, applied_bytes))
        while self._marks and applied_bytes - self._marks[0][1] >= self._kept_bytes:
            self._excess_index, _ = self._marks.popleft()
        return self._excess_index
