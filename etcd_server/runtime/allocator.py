"""When the allocator of glibc returns memory to the kernel. With another C library nothing is changed."""

from __future__ import annotations

import ctypes

# Parameters of mallopt(3).
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3


def keep_some_memory() -> None:
    """Keep the memory of a few parts of a large read. Otherwise the kernel provides each page anew, which
    takes 40 % of the time of a RangeStream."""
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_MMAP_THRESHOLD, 4 << 20)
        mallopt(_M_TRIM_THRESHOLD, 8 << 20)


def release_memory() -> None:
    """Return all free pages. By itself glibc returns only those at the end of a heap, so one small object can
    keep the memory of a whole response."""
    if malloc_trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        malloc_trim(0)
