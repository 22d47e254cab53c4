"""Durations as text: numbers with units, such as "1m30s"."""

from __future__ import annotations

import re

_UNIT_S = {
    "": 1.0, "ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0,
    "d": 86400.0,
}  # fmt: skip
# nanoseconds of each unit, for durations below a second
_UNITS = ((1_000_000, "ms"), (1_000, "µs"), (1, "ns"))


class Syntax:
    """The durations that one kind of input accepts. Both arguments are regular expressions.

    units: "ms" must stand before "m"; an empty one is seconds. number: by default as Go has it.
    """

    def __init__(self, units: str, number: str = r"\d+\.?\d*|\.\d+") -> None:
        self.part = re.compile(f"({number})({units})")

    def seconds(self, text: str) -> float | None:
        """The duration in seconds. None unless the text consists of one or more numbers with units."""
        parts = self.part.findall(text)
        if not parts or "".join(number + unit for number, unit in parts) != text:
            return None
        return sum(float(number) * _UNIT_S[unit] for number, unit in parts)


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
