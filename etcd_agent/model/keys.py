"""Names as parts of keys, and ranges of keys. Pure."""

from __future__ import annotations

from etcd_fleet.protocol.paths import key_part as key_part


def subtree_range(top: str) -> tuple[str, str]:
    """``(key, range_end)`` of the smallest range with the key ``top`` and everything below it; "": every key.

    "0" follows "/", so ``/app2`` is outside. ``/app-old`` is inside, because "-" precedes "/".
    """
    return (top, f"{top}0") if top else ("\0", "\0")


def exact_ranges(top: str) -> list[tuple[str, str]]:
    """Return the ranges with the key ``top``, everything below it, and nothing else."""
    return [(top, ""), (f"{top}/", f"{top}0")] if top else [subtree_range(top)]
