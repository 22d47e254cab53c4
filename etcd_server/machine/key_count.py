"""The number of live keys, for the metrics: SQLite would have to read the whole table for it each time.

The keys are counted once, by an ordinary range. From then on the changes are added up. The count may be that
of an earlier commit, because another thread makes it, so the changes up to the latest commits are kept.
"""

from __future__ import annotations

from collections import deque

KEPT_COMMITS = 1000
"""There are about ten a second, and a count takes seconds at most."""


class KeyCount:
    """The number of keys in one state.db. changed: keys created minus keys deleted since it was opened."""

    __slots__ = ("_base", "_commits", "changed")

    def __init__(self) -> None:
        self.changed = 0
        self._base: int | None = None
        self._commits: deque[tuple[int, int]] = deque([(0, 0)], maxlen=KEPT_COMMITS)

    @property
    def total(self) -> int | None:
        """The number of keys. None until `counted` has been called."""
        return None if self._base is None else self._base + self.changed

    def committed(self, revision: int) -> None:
        """Note that the transaction was committed at this revision of the store."""
        self._commits.append((revision, self.changed))

    def rolled_back(self) -> None:
        """Note that the changes since the last commit are gone."""
        self.changed = self._commits[-1][1]

    def counted(self, total: int, revision: int, latest_revision: int) -> None:
        """Note that a range has found `total` keys at `revision`.

        latest_revision: that of the store now.

        Does nothing if the changes since then are not known any more; the keys must be counted again.
        """
        if revision == latest_revision:
            self._base = total - self.changed
            return
        for committed_revision, changed in reversed(self._commits):
            if committed_revision == revision:
                self._base = total - changed
                return
