"""Decides how long a reader that was cut off from the store keeps registrations that expired meanwhile.

Their owners were often cut off too, and are about to register again. An expiry looks like any deletion, and a
stalled watch like a quiet one. So while a reader has keys with a lease, it probes the store with a read.
After a silence it drops its watch, and lists until those keys are back or the grace period is over.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sized
from typing import AnyStr, Generic

PROBE_INTERVAL_S = 2.0
MAX_SILENCE_S = 2 * PROBE_INTERVAL_S
RELIST_INTERVAL_S = 1.0
MAX_REFUSED_LISTINGS = 10
"""The grace period. It is a count, so that a second outage does not use it up."""
WAITING = "waiting for expired registrations to return"
_PROBE_SHARE_S = 1.2


def probe_limit_s(endpoints: Sized) -> float:
    """Return the time for a probe. It goes on to the next member before a silence counts as an outage."""
    return _PROBE_SHARE_S * len(endpoints) if len(endpoints) > 1 else math.inf


class Grace(Generic[AnyStr]):
    """The state of one reader. `leased`: its keys that have a lease. Other threads may read and probe."""

    def __init__(self, max_silence_s: float = MAX_SILENCE_S) -> None:
        self.leased: frozenset[AnyStr] = frozenset()
        self._max_silence_s = max_silence_s
        self._answer_due_s = math.inf
        self._refused_listings = 0

    @property
    def is_waiting(self) -> bool:
        """Whether the last listing was refused."""
        return self._refused_listings > 0

    def is_cut_off(self, now_s: float) -> bool:
        """Whether the reader must list before it trusts a deletion. True until a listing is accepted."""
        return bool(self.leased) and now_s > self._answer_due_s

    def note_answer(self, now_s: float) -> None:
        """Notes that a probe was answered."""
        if not self.is_cut_off(now_s):
            self._answer_due_s = now_s + self._max_silence_s

    def note_failed_listing(self) -> None:
        self._answer_due_s = -math.inf

    def note_changes(self, has_lease: Mapping[AnyStr, bool], now_s: float) -> None:
        """Notes a watch batch. It is no answer: it also arrives if only the reader's packets get lost."""
        if not self.leased:  # There were no probes until now.
            self.note_answer(now_s)
        self.leased = self.leased.difference(has_lease).union(_leased_keys(has_lease))

    def accept_listing(self, has_lease: Mapping[AnyStr, bool], now_s: float) -> bool:
        """Notes a listing. False: the reader ignores it, and lists again after `RELIST_INTERVAL_S`."""
        is_incomplete = self.is_cut_off(now_s) and not self.leased.issubset(has_lease)
        if is_incomplete and self._refused_listings < MAX_REFUSED_LISTINGS:
            self._refused_listings += 1
            return False
        self._refused_listings = 0
        self._answer_due_s = now_s + self._max_silence_s
        self.leased = frozenset(_leased_keys(has_lease))
        return True


def _leased_keys(has_lease: Mapping[AnyStr, bool]) -> Iterable[AnyStr]:
    return (key for key, is_leased in has_lease.items() if is_leased)
