"""Tells forked children whether their parent still holds a lease or a lock.

The parent keeps the end of its lease in memory that it shares with them. So a child learns of a loss, and if
the parent dies, that time passes without a renewal.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Callable

_ENDS_AT_S, _IS_OVER = 0, 1
_SIZE_BYTES = 16


class Tenure:
    """The expiry time of a lease or lock, kept in shared memory so that forked children can see whether it is
    held.

    Only the process that has acquired the lease or lock can change it.
    """

    def __init__(self, clock: Callable[[], float], *, is_lost_in_children: bool) -> None:
        """`clock` must give the same time in all processes.

        With `is_lost_in_children`, a forked child sees the lease or lock as lost from the start.
        """
        self._clock = clock
        self._is_lost_in_children = is_lost_in_children
        self._owner = 0
        self._shared: memoryview[float] | None = None

    @property
    def is_inherited(self) -> bool:
        """Whether the lease or lock was acquired by a parent process, before this process was forked."""
        return self._shared is not None and self._owner != os.getpid()

    def begin(self, ends_at_s: float) -> None:
        shared = memoryview(mmap.mmap(-1, _SIZE_BYTES)).cast("d")
        shared[_ENDS_AT_S] = ends_at_s
        self._owner, self._shared = os.getpid(), shared

    def extend(self, ends_at_s: float) -> None:
        self._write(_ENDS_AT_S, ends_at_s)

    def end(self) -> None:
        """Mark the lease or lock as lost for good. A renewal that is still under way does not bring
        it back.
        """
        self._write(_IS_OVER, True)

    def is_over_for_child(self) -> bool:
        """Whether this process has inherited the lease or lock through a fork, and must now treat
        it as lost.
        """
        if self._shared is None or not self.is_inherited:
            return False
        is_over = bool(self._shared[_IS_OVER]) or self._clock() >= self._shared[_ENDS_AT_S]
        return is_over or self._is_lost_in_children

    def _write(self, field: int, value: float) -> None:
        if self._shared is not None and not self.is_inherited:
            self._shared[field] = value
