"""The result of ``datetime()``: a point in time with the methods and the layouts of Go's time.Time. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, datetime

# Go writes a layout as the text of one particular time: Mon Jan 2 15:04:05 MST 2006.
_DIRECTIVES = {
    "January": "%B",
    "Jan": "%b",
    "Monday": "%A",
    "Mon": "%a",
    "MST": "%Z",
    "2006": "%Y",
    "002": "%j",
    "01": "%m",
    "02": "%d",
    "03": "%I",
    "04": "%M",
    "05": "%S",
    "06": "%y",
    "15": "%H",
    "_2006": "_%Y",
    "_2": "%e",
    "1": "%-m",
    "2": "%-d",
    "3": "%-I",
    "4": "%-M",
    "5": "%-S",
    "PM": "%p",
    "pm": "%P",
}
_PART = re.compile(rf"([-Z]07(?::?00)?)|([.,](?:0+|9+)(?![0-9]))|{'|'.join(_DIRECTIVES)}")


def _field(name: str) -> Callable[[Moment], int]:
    return lambda moment: int(getattr(moment._time, name))


class Moment:
    """``time`` must have a time zone."""

    def __init__(self, time: datetime) -> None:
        self._time = time

    def __str__(self) -> str:
        return self.Format("2006-01-02 15:04:05.999999999 -0700 MST")

    def Format(self, layout: str) -> str:
        return _PART.sub(self._part, layout)

    def _part(self, found: re.Match[str]) -> str:
        if zone := found[1]:
            offset = self._time.strftime("%z")
            if zone[0] == "Z" and offset == "+0000":
                return "Z"
            return (offset[:3] + ":" * (":" in zone) + offset[3:])[: len(zone)]
        if fraction := found[2]:
            digits = f"{fraction[0]}{self._time.microsecond:06}000"[: len(fraction)]
            return digits.rstrip("0").rstrip(".,") if "9" in fraction else digits
        return self._time.strftime(_DIRECTIVES[found[0]])

    def UTC(self) -> Moment:
        return Moment(self._time.astimezone(UTC))

    def Unix(self) -> int:
        return int(self._time.timestamp())

    def UnixNano(self) -> int:
        return self.Unix() * 10**9 + self._time.microsecond * 1000

    Year, Day, Hour, Minute, Second = map(_field, ("year", "day", "hour", "minute", "second"))
