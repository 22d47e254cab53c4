"""Times on the command line, and the option `--at`: read the keys as they were at a time."""

from __future__ import annotations

from datetime import datetime, timedelta

import click

from etcd_client.client import Client
from etcd_client.errors import NotFound, Unsupported
from etcd_common import durations
from etcd_ctl.commandline import ARGUMENTS, Failure

_AGE = durations.Syntax("s|m|h|d", number="[0-9]+")


def parse_time(text: str, now: datetime) -> datetime:
    """A time such as "2026-12-22 10:00" (in the zone of `now` unless it names one), or an age such as "90m"
    or "1h30m-ago". Raises ValueError, OverflowError."""
    age_s = _AGE.seconds(text.removesuffix("-ago"))
    if age_s is not None:
        return now - timedelta(seconds=age_s)
    moment = datetime.fromisoformat(text)
    return moment if moment.tzinfo is not None else moment.replace(tzinfo=now.tzinfo)


class PastTime(click.ParamType[datetime]):
    """A time in the past."""

    name = "TIME"

    def convert(
        self, value: object, param: click.Parameter | None, context: click.Context | None
    ) -> datetime:
        if isinstance(value, datetime):
            return value
        now = datetime.now().astimezone()
        try:
            moment = parse_time(str(value), now)
        except (ValueError, OverflowError):
            self.fail(f"{value!r}: expected 10m-ago, or a time such as 2026-12-22T10:00:00Z", param, context)
        if moment > now:
            self.fail(f"{value!r} is in the future", param, context)
        return moment


AT = click.option("--at", "moment", type=PastTime(), help="As it was then: 10m-ago, 2026-12-22T10:00:00Z.")


def local_time(moment: datetime) -> str:
    """In the form that `parse_time` reads."""
    return moment.astimezone().strftime("%Y-%m-%d %H:%M:%S")


def revision_of(client: Client, moment: datetime) -> int:
    """The revision that the store had at this time. Raises Failure if that is unknown."""
    from etcd_client.past import revision_at  # Imported here, because most commands do not need it.

    try:
        return revision_at(client, moment)
    except NotFound as error:
        reason = error.text
    except Unsupported:
        reason = "the server has not recorded the times of revisions: only newer versions of etcd-py do that"
    raise Failure(f"{reason}; give a revision: `etcd-pyctl history KEY` shows the revisions of a key")


def chosen(client: Client, revision: int, moment: datetime | None) -> int:
    """The revision for `--rev` and `--at`; 0: the present one. Raises Failure if both are given."""
    if moment is None:
        return revision
    if revision:
        raise Failure("--rev and --at exclude each other", ARGUMENTS)
    return revision_of(client, moment)
