"""Decides when a host writes a status that only names newer keys, which need no rollout. Pure.

Programs write such keys all the time, and each write would otherwise cause another write on every host.
"""

from __future__ import annotations

import enum
import math
from dataclasses import replace
from operator import attrgetter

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
    """A running pass has yet to see whether newer staged keys change a file."""
    NONE = enum.auto()
    """Keys with a lease have changed no file."""


def news_in(status: HostStatus, written: HostStatus, *, has_other_files: bool, is_in_pass: bool) -> News:
    """Compare a status with the written status."""
    if status.subtrees.keys() != written.subtrees.keys() or _holds(status) != _holds(written):
        return News.IMPORTANT
    if has_other_files and _differ(status, written, "unleased"):
        return News.IMPORTANT
    if status.change == written.change:
        return _news_of_urgent_keys(status, written, has_other_files=has_other_files)
    if written.state != HostState.DONE or status.is_v2 or _condition(status) != _condition(written):
        return News.IMPORTANT
    if status.state == HostState.PENDING and is_in_pass:
        return News.UNDECIDED
    return News.ROUTINE if status.state == HostState.DONE else News.IMPORTANT


def _news_of_urgent_keys(status: HostStatus, written: HostStatus, *, has_other_files: bool) -> News:
    """Compare two statuses that name the same staged keys."""
    if replace(status, subtrees=written.subtrees) != written or _differ(status, written, "since"):
        return News.IMPORTANT
    return News.ROUTINE if has_other_files or _differ(status, written, "unleased", "in_store") else News.NONE


def _differ(status: HostStatus, written: HostStatus, *fields: str) -> bool:
    """Whether the versions of any subtree differ in these fields."""
    read = attrgetter(*fields)
    return any(read(version) != read(written.subtrees[name]) for name, version in status.subtrees.items())


def _holds(status: HostStatus) -> tuple[object, ...]:
    """Return what the status says about held and failing parts."""
    holds = status.held_revision, status.released, status.corrected, status.left_out, status.holds_templates
    return *holds, status.unhealthy_parts, status.dead_parts, status.crash, status.health_error


def _condition(status: HostStatus) -> tuple[object, ...]:
    """Return the fields that newer keys alone do not change."""
    return status.template, status.error, status.restore_error, status.is_down, status.is_quiet, status.policy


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

    def note_written(self, news: News, now: float) -> None:
        """Count a written status."""
        if news in (News.ROUTINE, News.UNDECIDED):
            self._in_a_row = self._in_a_row + 1 if now - self._written_at < 2 * _PERIOD_S else 1
            self._written_at = now
