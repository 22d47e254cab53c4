"""Sizes for people, as etcdctl writes them with dustin/go-humanize."""

from __future__ import annotations

_SIZES = ("B", "kB", "MB", "GB", "TB", "PB", "EB")


def size(size_bytes: int) -> str:
    """20480 -> "20 kB", 2147483648 -> "2.1 GB"."""
    if size_bytes < 10:
        return f"{size_bytes} B"
    power = min((len(str(size_bytes)) - 1) // 3, len(_SIZES) - 1)
    tenths = (size_bytes * 20 // 1000**power + 1) // 2
    number = f"{tenths / 10:.1f}" if tenths < 100 else f"{tenths / 10:.0f}"
    return f"{number} {_SIZES[power]}"


def counted(count: int, noun: str) -> str:
    """A number with its noun: ``"1 file"``, ``"2 files"``."""
    return f"{count} {noun}{'' if count == 1 else 's'}"
