"""Durations as text."""

from __future__ import annotations

# nanoseconds of each unit, for durations below a second
_UNITS = ((1_000_000, "ms"), (1_000, "µs"), (1, "ns"))


def duration(seconds: float) -> str:
    """time.Duration's String: 12.5ms, 1.25s, 1m2.5s, 1h0m0s."""
    nanoseconds = round(seconds * 1e9)
    if nanoseconds == 0:
        return "0s"
    for size, unit in _UNITS:
        if size <= nanoseconds < 1_000_000_000:
            return f"{_decimal(nanoseconds, size)}{unit}"
    minutes, rest = divmod(nanoseconds, 60_000_000_000)
    hours, minutes = divmod(minutes, 60)
    head = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
    return f"{head}{_decimal(rest, 1_000_000_000)}s"


def _decimal(number: int, unit: int) -> str:
    """`number / unit` without rounding and without zeros at the end."""
    whole, rest = divmod(number, unit)
    digits = f"{rest:0{len(str(unit)) - 1}d}".rstrip("0") if rest else ""
    return f"{whole}.{digits}" if digits else str(whole)
