"""Points in time as people type and paste them: "2h ago", "yesterday 10:00", the output of `date`.

Nothing is guessed: a text that can mean two moments is refused, with both. It reads no clock. A `now` without
a zone stands for the host's own zone, with the offset that this had on each day.
"""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo

EXPECTED = 'expected a time such as 10m-ago, "yesterday 10:00", "2026-12-22 10:00" or 2026-12-22T10:00:00Z'
_LONGEST = 100

_UNITS_S = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86400),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86400),
}
_MONTHS = "january february march april may june july august september october november december".split()  # noqa: SIM905
_WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_ZONES_H = {
    "z": 0, "utc": 0, "gmt": 0, "wet": 0, "west": 1, "cet": 1, "cest": 2, "eet": 2, "eest": 3, "msk": 3,
    "hkt": 8, "jst": 9, "kst": 9, "aest": 10, "aedt": 11, "nzst": 12, "nzdt": 13,
    "edt": -4, "est": -5, "mdt": -6, "mst": -7, "pdt": -7, "pst": -8,
}  # fmt: skip
"""Not CST, IST or BST: each is the name of several zones."""


def _names(words: tuple[str, ...] | list[str]) -> str:
    """A pattern for the words and their first three letters."""
    return "|".join(f"{word[:3]}(?:{word[3:]})?" for word in words)


_AGE_PART = re.compile(r"(\d+(?:\.\d+)?|an? )[ .]?([a-z]+)(?:,? and |[ ,.] ?)?", re.ASCII)
_MONTH = rf"(?P<month>sept|{_names(_MONTHS)})\b\.?"
_DAY = r"(?P<day>\d\d?)(?:st|nd|rd|th|\.)?"
_DATES = (
    r"(?P<year>\d{4})[-/.](?P<month>\d\d?)[-/.](?P<day>\d\d?)",
    r"(?P<day>\d\d?)\.(?P<month>\d\d?)\.(?P<year>\d{4})",
    rf"{_DAY}[ /-]{_MONTH}(?:[ /-](?P<year>\d{{4}}))?",
    rf"{_MONTH} {_DAY}(?: (?P<year>\d{{4}}))?",
    r"(?P<word>today|yesterday)",
)
_CLOCK = (
    r"(?:at )?(?P<hour>\d\d?)(?=:| ?[ap]m)(?::(?P<minute>\d\d)(?::(?P<second>\d\d)(?P<fraction>\.\d+)?)?)?"
    r"(?: ?(?P<half>[ap]m)\b)?"
)
_ZONE = (
    r"(?: ?(?:utc|gmt)?(?P<sign>[+-])(?P<hours>\d\d?)(?::?(?P<minutes>[0-5]\d))?(?: \(?[a-z]{3,5}\)?)?"
    r"| ?(?P<zone>[a-z][a-z_/-]*))?"
)
_WEEKDAY = rf"(?:(?P<weekday>{_names(_WEEKDAYS)})\.? )?"
_FORMS = (
    *(rf"{_WEEKDAY}{each}(?:[ t:_]{_CLOCK})?{_ZONE}" for each in _DATES),
    rf"{_WEEKDAY}{_MONTH} {_DAY} {_CLOCK}{_ZONE} (?P<year>\d{{4}})",  # date
    rf"{_WEEKDAY}{_DAY} {_MONTH} {_CLOCK}{_ZONE} (?P<year>\d{{4}})",  # date in Britain
    rf"{_WEEKDAY}{_MONTH} {_DAY} {_CLOCK} (?P<year>\d{{4}}){_ZONE}",  # git
    rf"{_CLOCK}(?: (?P<word>today|yesterday))?{_ZONE}",
)


class TimeError(ValueError):
    """The text names no moment, or two. The message begins with the text."""


def parse_time(text: str, now: datetime) -> datetime:
    """The moment, with its offset. A time without a zone is in the zone of `now`. Raises TimeError."""
    try:
        if len(text) > _LONGEST:
            raise TimeError(EXPECTED)
        return _parse(" ".join(text.split()).strip("\"'“”[] "), now)
    except TimeError as error:
        raise TimeError(f"{text[:_LONGEST]!r}: {error}") from None
    except (ValueError, OverflowError, OSError):  # a 30th of February, a year out of range
        raise TimeError(f"{text!r}: there is no such time; {EXPECTED}") from None


def local_time(moment: datetime) -> str:
    """Format a time in the host's zone, so that `parse_time` reads it back: with the offset if the time
    occurs twice.
    """
    local = moment.astimezone().replace(microsecond=0)
    first, second = _readings(local.replace(tzinfo=None), None)
    return str(local.replace(tzinfo=None) if first == second else local)


def _parse(text: str, now: datetime) -> datetime:
    words = text.lower()
    # For systemd, 1M is a month.
    age_s = None if re.search(r"\d ?M\b", text) else _age_s(words)
    if age_s is not None:
        return now.astimezone(UTC) - timedelta(seconds=age_s)
    if re.fullmatch(r"@\d+(\.\d+)?|\d{10}(\.\d+)?", words, re.ASCII):
        return datetime.fromtimestamp(float(words.removeprefix("@")), UTC)
    if re.fullmatch(r"\d{13}", words, re.ASCII):
        return datetime.fromtimestamp(int(words) / 1000, UTC)
    words = re.sub(r"(?<=:\d\d),(?=\d)", ".", words).replace(", ", " ")
    for form in _FORMS:
        if found := re.fullmatch(form, words, re.ASCII):
            fields = {name: value for name, value in found.groupdict().items() if value}
            # Without a time of day, the "-10" of 2026-12-22-10 is no offset.
            if "hour" in fields or "sign" not in fields:
                return _moment(fields, now)
    try:
        moment = datetime.fromisoformat(text)  # also 20261222T100000Z, and weeks
    except ValueError:
        raise TimeError(EXPECTED) from None
    return moment if moment.tzinfo else _only_reading(moment, now.tzinfo)


def _age_s(words: str) -> float | None:
    if words == "now":
        return 0
    rest = re.sub(r"^-|[ .-]?ago$", "", words, count=1)
    parts = _AGE_PART.findall(rest)
    if not parts or _AGE_PART.sub("", rest) or any(unit not in _UNITS_S for _, unit in parts):
        return None
    return sum((1 if number[0] == "a" else float(number)) * _UNITS_S[unit] for number, unit in parts)


def _moment(fields: dict[str, str], now: datetime) -> datetime:
    zone, name = _zone(fields, now), fields.get("zone", "")
    day = _day(fields, now.astimezone(zone).date())
    if "weekday" in fields and not _WEEKDAYS[day.weekday()].startswith(fields["weekday"]):
        raise TimeError(f"{day} is a {_WEEKDAYS[day.weekday()].title()}")
    wall = datetime.combine(day, _time_of_day(fields))
    if not name or "/" in name:
        return _only_reading(wall, zone)
    for each in _readings(wall, now.tzinfo):
        own_name = each.astimezone(now.tzinfo).tzname() or ""
        if own_name.lower() == name and each.astimezone(now.tzinfo).replace(tzinfo=None) == wall:
            return each
    if name not in _ZONES_H:
        raise TimeError(
            f"{name.upper()} is no zone that is known here: expected UTC, or an offset such as +01:00"
        )
    return wall.replace(tzinfo=zone)


def _zone(fields: dict[str, str], now: datetime) -> tzinfo | None:
    name = fields.get("zone", "")
    if "sign" in fields:
        offset = timedelta(hours=int(fields["hours"]), minutes=int(fields.get("minutes", 0)))
        return timezone(-offset if fields["sign"] == "-" else offset)
    if "/" in name:
        import zoneinfo  # few times name their zone so

        with suppress(StopIteration):
            return zoneinfo.ZoneInfo(
                next(each for each in zoneinfo.available_timezones() if each.lower() == name)
            )
        raise TimeError("this host has no such zone: expected one such as Europe/Berlin, or an offset")
    return timezone(timedelta(hours=_ZONES_H[name])) if name in _ZONES_H else now.tzinfo


def _day(fields: dict[str, str], today: date) -> date:
    if "day" not in fields:
        return today - timedelta(days=fields.get("word") == "yesterday")
    name = fields["month"]
    month = int(name) if name.isdigit() else [each[:3] for each in _MONTHS].index(name[:3]) + 1
    # The journal has no years. A later day of this month is a slip rather than a day of the last year.
    return date(int(fields.get("year", today.year - (month > today.month))), month, int(fields["day"]))


def _time_of_day(fields: dict[str, str]) -> time:
    hour, minute, second = (int(fields.get(name, 0)) for name in ("hour", "minute", "second"))
    if "half" in fields:
        if not 1 <= hour <= 12:
            raise TimeError("with am or pm, expected an hour from 1 to 12")
        hour = hour % 12 + (12 if fields["half"] == "pm" else 0)
    return time(hour, minute, second, int(fields.get("fraction", ".")[1:7].ljust(6, "0")))


def _readings(wall: datetime, zone: tzinfo | None) -> tuple[datetime, datetime]:
    """The two readings of a local time, with the offsets before and after a change of the clocks; they are
    equal unless there is one then.
    """
    first, second = (
        wall.replace(tzinfo=timezone(wall - _in_utc(wall.replace(tzinfo=zone, fold=fold)))) for fold in (0, 1)
    )
    return first, second


def _in_utc(moment: datetime) -> datetime:
    """Convert a time to UTC, without a zone.

    Of the ways to convert a host's time, only `timestamp` heeds `fold` in a gap.
    """
    whole = datetime.fromtimestamp(moment.replace(microsecond=0).timestamp(), UTC)
    return whole.replace(tzinfo=None, microsecond=moment.microsecond)


def _only_reading(wall: datetime, zone: tzinfo | None) -> datetime:
    first, second = _readings(wall, zone)
    if first != second:
        how = "occurs twice, as the clocks were set back" if first < second else "was skipped by the clocks"
        raise TimeError(f"this time {how}: give {first.isoformat()} or {second.isoformat()}")
    return first
