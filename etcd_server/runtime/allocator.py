"""When the allocator of glibc returns memory to the kernel. With another C library nothing is changed."""

from __future__ import annotations

import ctypes

# Parameters of mallopt(3).
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3
_KEPT_BYTES = 8 << 20
_KEPT_FOR_READS_BYTES = 48 << 20
_LIBRARY = ctypes.CDLL(None)


def keep_some_memory() -> None:
    """Keep the memory of a few parts of a large read. Otherwise the kernel provides each page anew, which
    takes 40 % of the time of a RangeStream."""
    _set(_M_MMAP_THRESHOLD, 4 << 20)
    _set(_M_TRIM_THRESHOLD, _KEPT_BYTES)


def keep_memory_for_reads() -> None:
    """Keep the memory of a large response for the next one, until `release_memory`. It saves a fifth."""
    _set(_M_TRIM_THRESHOLD, _KEPT_FOR_READS_BYTES)


def release_memory() -> None:
    """Return all free pages. By itself glibc returns only those at the end of a heap, so one small object can
    keep the memory of a whole response."""
    _set(_M_TRIM_THRESHOLD, _KEPT_BYTES)
    if malloc_trim := getattr(_LIBRARY, "malloc_trim", None):
        malloc_trim(0)


def _set(parameter: int, value: int) -> None:
    if mallopt := getattr(_LIBRARY, "mallopt", None):
        mallopt(parameter, value)
