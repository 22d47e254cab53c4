"""Whether a copy catches up with its source: the two rates, and when to give up. It reads no clock."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from etcd_client.errors import InputError

REPORT_S = 5.0
GIVE_UP_PERIODS = 4
"""A takeover ends if the copy has not come closer in so many times REPORT_S."""


class _Sample(NamedTuple):
    at_s: float
    written: int
    copied: int

    @property
    def left(self) -> int:
        return self.written - self.copied


class Pace:
    """Compares the rate of a copy with that of its source.

    on_notice: gets a line about the progress every REPORT_S.
    """

    def __init__(self, on_notice: Callable[[str], object]) -> None:
        self._on_notice = on_notice
        self._samples: deque[_Sample] = deque(maxlen=GIVE_UP_PERIODS + 1)

    def interrupt(self) -> None:
        """Drop the samples, because a cluster does not respond. This time says nothing about the rates."""
        self._samples = deque(maxlen=GIVE_UP_PERIODS + 1)

    def note(self, now_s: float, written: int, copied: int) -> None:
        """Take a sample, and report the progress if that is due.

        written, copied: the revisions of source and copy. Raises InputError if the copy stays behind.
        """
        now, samples = _Sample(now_s, written, copied), self._samples
        if samples and now_s - samples[-1].at_s < REPORT_S:
            return
        samples.append(now)
        if len(samples) == 1:
            return
        first, before = samples[0], samples[-2]
        if len(samples) > GIVE_UP_PERIODS and now.left >= max(first.left, before.left):
            raise InputError(
                f"the source changes faster than it can be copied: for {now_s - first.at_s:.0f} s "
                f"{_rates(first, now)}; {now.left} are left: let the clients write less, or run this command "
                "closer to the destination; it continues where it has ended"
            )
        gained = before.left - now.left
        outlook = (
            f"about {now.left * (now_s - before.at_s) / gained:.0f} s" if gained > 0 else "falling behind"
        )
        self._on_notice(f"at revision {copied}, {now.left} left: {_rates(before, now)}; {outlook}")


def _rates(before: _Sample, now: _Sample) -> str:
    took_s = now.at_s - before.at_s
    written, copied = (now.written - before.written) / took_s, (now.copied - before.copied) / took_s
    return f"clients write {written:.0f} revisions a second, and {copied:.0f} are copied"
