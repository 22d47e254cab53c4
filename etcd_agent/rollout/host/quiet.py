"""Decides when a host writes a status that only names newer keys and bundles, which need no rollout. Pure.

Programs write such keys all the time, and each write would otherwise cause another write on every host.
"""

from __future__ import annotations

import enum
import math
from dataclasses import replace

from etcd_fleet.protocol.codes import HostState
from etcd_fleet.protocol.records import HostStatus

_PERIOD_S = 60.0
_PROMPT_WRITES = 3
"""So many routine statuses in a row are written at once, because they may answer a person."""


class News(enum.Enum):
    """What a status tells that the written status does not."""

    IMPORTANT = enum.auto()
    ROUTINE = enum.auto()
    """Keys with a lease have changed a file, or other keys have changed none."""
    UNDECIDED = enum.auto()
    """A running pass has yet to see whether a newer bundle changes a file."""
    NONE = enum.auto()
    """Keys with a lease have changed no file."""


def news_in(status: HostStatus, written: HostStatus, *, has_other_files: bool, is_in_pass: bool) -> News:
    """Compare a status with the written status."""
    if status.subtrees.keys() != written.subtrees.keys():
        return News.IMPORTANT
    is_lasting = any(
        not it.has_same_lasting_keys(written.subtrees[name]) for name, it in status.subtrees.items()
    )
    if replace(status, subtrees=written.subtrees) == written and not is_lasting:
        return News.ROUTINE if has_other_files else News.NONE
    if (
        written.state != HostState.DONE
        or (has_other_files and is_lasting)
        or _condition(status) != _condition(written)
    ):
        return News.IMPORTANT
    if status.state == HostState.PENDING and is_in_pass:
        return News.UNDECIDED
    return News.ROUTINE if status.state == HostState.DONE else News.IMPORTANT


def _condition(status: HostStatus) -> HostStatus:
    """Return the status without the fields that newer keys and bundles change although no file does."""
    health = replace(status.health, failing=None)
    return replace(
        status, state="", ticket=0, subtrees={}, hidden=(), bundle=0, running=0, since=0, health=health
    )


class StatusPace:
    """Spaces the routine statuses of one resource. Times are monotonic."""

    def __init__(self) -> None:
        self._in_a_row = 0
        self._written_at = -math.inf

    def due_at(self, news: News) -> float:
        """Return when a status with such news is to be written; infinity if only on request."""
        if news is News.NONE:
            return math.inf
        if news is News.IMPORTANT or self._in_a_row < _PROMPT_WRITES:
            return -math.inf
        return self._written_at + _PERIOD_S

    def note_written(self, news: News, now: float, *, names_other_keys: bool = True) -> None:
        """Count a written status. One that only names a newer bundle belongs to a write counted before."""
        if news in (News.ROUTINE, News.UNDECIDED):
            is_recent = now - self._written_at < 2 * _PERIOD_S
            self._in_a_row = (self._in_a_row if is_recent else 0) + names_other_keys
            self._written_at = now
