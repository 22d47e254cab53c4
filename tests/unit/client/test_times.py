"""Times as people type and paste them, in a zone with daylight saving time."""

import time
from datetime import UTC, datetime, timedelta
from random import Random

import pytest

from etcd_common.times import TimeError, local_time, parse_time
from etcd_server.utl.backup import Moment

NOW = datetime(2026, 12, 22, 11, 0)  # a Tuesday; 10:00 UTC


@pytest.fixture(autouse=True)
def central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


FORMS = {
    "2026-12-22 10:00:00": ["now"],
    "2026-12-22 09:30:00": [
        "30m", "30m-ago", "30min", "30 min ago", "30 minutes ago", "-30m", "0.5h", "1800s", "30.minutes.ago",
        "10:30", "10:30:00", "10:30am", "10:30 AM", "today 10:30", "09:30 UTC", "09:30Z", " '10:30' ",
    ],
    "2026-12-22 08:30:00": ["1h30m-ago", "1h 30min ago", "1 hour and 30 minutes ago", "1 hour, 30 minutes"],
    "2026-12-22 09:00:00": ["an hour ago", "1H ago", "10am", "2026-12-22T10", "20261222T090000Z"],
    "2026-12-15 10:00:00": ["1w", "7d", "7 days ago", "a week ago"],
    "2026-12-21 23:00:00": ["today", "2026-12-22", "22.12.2026", "Dec 22", "12am", "20261222"],
    "2026-12-20 23:00:00": ["yesterday", "Yesterday"],
    "2026-12-21 17:00:00": ["yesterday 18:00", "yesterday at 6pm", "18:00 yesterday"],
    "2026-12-01 13:05:09": [
        "2026-12-01 14:05:09", "2026-12-01T13:05:09Z", "2026-12-01t13:05:09z", "2026-12-01 13:05:09 UTC",
        "2026-12-01 14:05:09 CET", "2026-12-01 08:05:09 EST", "2026-12-01T15:05:09+02:00",
        "2026-12-01 14:05:09 +0100", "2026-12-01 14:05:09 +0100 CET", "2026-12-01 18:35:09 UTC+5:30",
        "2026-12-01\u00a014:05:09\n", "2026/12/01 14:05:09", "1.12.2026 14:05:09", "2026-12-01_14:05:09",
        "Tue Dec  1 14:05:09 CET 2026", "Tue Dec  1 13:05:09 UTC 2026", "Tue Dec  1 02:05:09 PM CET 2026",
        "Tue 01 Dec 2026 02:05:09 PM CET", "Tue  1 Dec 14:05:09 CET 2026", "Tue Dec  1 16:05:09 +03 2026",
        "Tue, 01 Dec 2026 13:05:09 +0000", "Tue, 01 Dec 2026 13:05:09 GMT", "Tue Dec 1 14:05:09 2026 +0100",
        "Tue Dec  1 14:05:09 2026", "Dec 01 14:05:09", "Tue 2026-12-01 14:05:09 CET",
        "[01/Dec/2026:14:05:09 +0100]", "December 1st, 2026, 2:05:09\u202fPM", "@1796130309",
        "1796130309", "1796130309000",
    ],
    "2026-12-01 13:05:09.250000": [
        "Dec 01 14:05:09.250000", "2026-12-01 14:05:09,250", "2026-12-01T13:05:09.250000000Z",
        "@1796130309.25",
    ],
    "2026-07-01 10:00:00": ["2026-07-01 12:00", "Jul 01 12:00:00", "Wed Jul  1 12:00:00 CEST 2026"],
    "2026-10-25 00:30:00": ["2026-10-25 02:30 CEST", "2026-10-25T02:30+02:00"],
    "2026-10-25 01:30:00": ["2026-10-25 02:30 CET", "Sun Oct 25 02:30:00 CET 2026"],
}  # fmt: skip


@pytest.mark.parametrize(("text", "utc"), [(text, utc) for utc, texts in FORMS.items() for text in texts])
def test_what_people_type_and_paste(text: str, utc: str) -> None:
    assert parse_time(text, NOW) == datetime.fromisoformat(f"{utc}Z")


def test_the_journal_has_no_year() -> None:
    assert parse_time("Dec 31 23:00:00", datetime(2027, 1, 2)).year == 2026
    assert parse_time("Dec 23 10:00:00", NOW).year == 2026


def test_an_age_is_elapsed_time_and_a_day_is_the_calendar_s() -> None:
    now = datetime(2026, 3, 29, 12, 0)
    assert parse_time("24h ago", now).isoformat() == "2026-03-28T10:00:00+00:00"
    assert parse_time("yesterday 12:00", now).isoformat() == "2026-03-28T12:00:00+01:00"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("2026-10-25 02:30", r"twice.*2026-10-25T02:30:00\+02:00 or 2026-10-25T02:30:00\+01:00"),
        ("2026-03-29 02:30", r"skipped.*2026-03-29T02:30:00\+01:00 or 2026-03-29T02:30:00\+02:00"),
        ("20261025T0230", "twice"),
        ("2026-12-01 10:00 IST", "IST is no zone"),
        ("2026-12-01 10:00 Europe/Nowhere", "no such zone"),
        ("Mon Dec 1 10:00:00 2026", "is a Tuesday"),
        ("2026-02-30", "no such time"),
        ("25:00", "no such time"),
        ("13pm", "from 1 to 12"),
        ("9" * 50 + "d", "no such time"),
        *((text, "expected") for text in ("", "10", "ago", "10x-ago", "-ago", "1m-ago-ago", "1M", "+2h")),
        *((text, "expected") for text in ("12/11/2026", "tomorrow", "1 month ago", "1h" * 9999, "٣h")),
    ],
    ids=lambda each: each[:30],
)
def test_what_is_refused(text: str, reason: str) -> None:
    with pytest.raises(TimeError, match=reason):
        parse_time(text, NOW)


def test_each_time_that_is_shown_is_read_back() -> None:
    random = Random(1)
    for _ in range(2000):
        near = datetime(2026, *random.choice([(3, 29), (10, 25), (7, 1)]), tzinfo=UTC)
        moment = near + timedelta(seconds=random.randrange(-3600, 3 * 3600))
        for text in (local_time(moment), moment.astimezone().strftime("%a %b %e %H:%M:%S %Z %Y")):
            assert parse_time(text, NOW) == moment, text


def test_a_damaged_text_is_a_time_or_an_error() -> None:
    random, texts = Random(2), [text for texts in FORMS.values() for text in texts]
    refused = 0
    for _ in range(3000):
        text, other = random.choice(texts), random.choice(texts)
        text = text[: random.randint(0, len(text))] + other[random.randint(0, len(other)) :]
        try:
            assert parse_time(text, NOW).utcoffset() is not None
        except TimeError as error:
            refused += 1
            assert str(error).startswith(repr(text))
    assert 0 < refused < 3000


def test_a_restore_reads_times_in_the_same_way() -> None:
    assert Moment().convert("Tue Dec  1 14:05:09.001 CET 2026", None, None) == 1796130309001
    with pytest.raises(Exception, match="occurs twice"):
        Moment().convert("2026-10-25 02:30", None, None)
