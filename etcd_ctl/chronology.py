"""Which changes a time selects. Pure.

Revisions have one order, but their times come from clocks that can differ and can be set. So no search here
ends at the first change that is old enough, and each says when the times contradict the order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from datetime import datetime, timedelta

from etcd_client.changelog import Change
from etcd_common.times import local_time
from etcd_ctl.commandline import Failure

_SKEW = timedelta(seconds=2)
"""Times are whole seconds, and the clocks of healthy members differ by less than one."""


class Period:
    """The changes from `since` to `until`, both inclusive; None is no bound.

    `has_older`: a change before `since` was seen, so none of the period is lost to a compaction.
    """

    def __init__(self, since: datetime | None, until: datetime | None, warn: Callable[[str], object]) -> None:
        self.is_bounded = bool(since or until)
        self.has_older = False
        self._since = since and since.replace(microsecond=0)
        self._until = until
        self._warn = warn

    def select(self, newest_first: Iterable[Change]) -> Iterator[Change]:
        earliest: tuple[datetime, Change] | None = None  # up to the first change before the period
        has_warned, untimed = False, 0
        for change in newest_first:
            if change.time is None:
                if not self.is_bounded:
                    yield change
                elif not self.has_older:
                    untimed += 1
                continue
            if earliest and change.time > earliest[0] + _SKEW and not has_warned:
                has_warned = True
                self._warn(f"{_contradiction(change, earliest[1])}; only the order of revisions is certain")
            if not self.has_older and (earliest is None or change.time <= earliest[0]):
                earliest = change.time, change
            if self._since and change.time < self._since:
                self.has_older = True
            elif not self._until or change.time <= self._until:
                yield change
        if untimed:
            self._warn(f"{untimed} changes are left out, because they have no recorded time")


def without_future(
    changes: Iterable[Change], now: datetime, warn: Callable[[str], object]
) -> Iterator[Change]:
    """The changes, without the times that lie in the future.

    A time that has not come yet is known to be wrong, so it puts no other time in doubt.
    """
    has_warned = False
    for change in changes:
        if change.time is None or change.time <= now + _SKEW:
            yield change
        elif not has_warned:
            has_warned = True
            warn(
                f"revision {change.revision} has a time in the future, {local_time(change.time)}: the clock "
                "of a member was wrong, or that of this host is; only the times of other changes count"
            )


def last_until(
    newest_first: Iterable[Change], moment: datetime, option: str
) -> tuple[Change | None, Change | None]:
    """The last change until `moment`, and the first one after it; None if the times tell of none.

    Raises Failure if an older change has a later time: one of the two times is then wrong. It advises to
    give `option` a revision.
    """
    changes = iter(newest_first)
    following = None
    for found in changes:
        if found.time is None:
            break
        if found.time > moment:
            following = found
            continue
        limit = min(moment, found.time + _SKEW)
        if later := [each for each in changes if each.time and each.time > limit]:
            too_late = [each for each in later if each.time and each.time > moment]
            other = too_late[-1].revision - 1 if too_late else later[0].revision
            raise Failure(
                f"{_contradiction(later[0], found)}; see `etcd-pyctl log`, and give a revision, "
                f"such as {option} {found.revision} or {option} {other}"
            )
        return found, following
    return None, following


def _contradiction(older: Change, newer: Change) -> str:
    assert older.time and newer.time
    return (
        f"a clock was set, or those of the members differ: revision {newer.revision} has the time "
        f"{local_time(newer.time)}, but the older revision {older.revision} has {local_time(older.time)}"
    )
