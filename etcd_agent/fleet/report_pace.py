"""Decides when the report of a resource is written. Pure: the caller passes the time in seconds.

Programs write keys all day, and each report is a write of each host. So these differences from the stored
report wait, and all others, failures among them, are due at once:

    PENDING or APPLYING, where passes often change no file    until a file changes, at most ``PASSING_S``
    files that urgent keys keep changing (churn)              for the periodic refresh, or the churn's end
    the revision alone, after several changes in a row        for the periodic refresh
    the same in a rollout group, after urgent keys            for other news

Outside a group ``put --wait`` waits for the reported revision, so urgent keys must refresh it there.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping
from itertools import pairwise
from typing import Any

from etcd_agent.model.results import State

PASSING_S = 10.0
_CHURN_CHANGES, _CHURN_S = 4, 60.0
"""So many changes of the files within this time are churn. A failover takes fewer."""
_QUIET_GAPS, _LEAST_QUIET_S = 3, 5.0
"""Churn has ended after so many of its usual gaps without a change."""
_PROMPT_WRITES, _ROW_GAP_S = 5, 60.0
"""So many writes in a row that change no file may be a person's, who waits. A gap this long ends the row."""
_FAILED_STATES = (State.FAILED, State.ROLLED_BACK, State.WAITING_PROBE)
_PASSING_STATES = (State.PENDING, State.APPLYING)
_RESTING_STATES = (State.APPLIED, State.NOT_RUNNING, State.WAITING_SLOT)
"""The states that a resource leaves for a pass, even if that changes nothing."""

Document = Mapping[str, Any]


def is_news(written: Document | None, document: Document, *, ignored: tuple[str, ...] = ()) -> bool:
    """Whether a report differs from the written report by more than its revision and its time."""
    if written is None:
        return True
    names = {*document, *written} - {"revision", "since", "tried", *ignored}
    return any(document.get(name) != written.get(name) for name in names)


def _without_tried(report: Document) -> Document:
    return {name: value for name, value in report.items() if name != "tried"}


class ReportPacer:
    """The reports of one resource. ``is_in_group``: a rollout group's records tell which keys it has."""

    def __init__(self, *, is_in_group: bool) -> None:
        self._is_in_group = is_in_group
        self._latest: Document = {}
        self._resting: Document | None = None
        """The report that may stand in while the resource is PENDING or APPLYING."""
        self._passing_since = math.inf
        self._has_swapped = False
        self._expects_idle_passes = is_in_group
        self._key_mark: object = None
        self._files_hash = ""
        self._owed_revision = 0
        """A command may wait for a report with this revision."""
        self._idle_writes, self._idle_write_at = 0, -math.inf
        """How many writes in a row have changed no file, and when the last one came."""
        self._is_revision_awaited = False
        self._tried = 0
        """The revision of the keys of the latest pass. A command may wait to learn if those fail."""
        self._owes_files = False
        """Keys that are not urgent have changed files since the last report."""
        self._urgent_changes_at: deque[float] = deque(maxlen=_CHURN_CHANGES)
        self._churn_ends_at = -math.inf

    def changed(self, document: Document, now: float) -> None:
        """Take the resource's newest report."""
        self._latest = document
        if document["state"] in _PASSING_STATES and not document["error"]:
            self._passing_since = min(self._passing_since, now)
        else:
            state = document.get("other_parts", document["state"])
            self._resting = document if state in _RESTING_STATES else None
            self._passing_since, self._has_swapped = math.inf, False

    def swapping(self) -> None:
        """Note that the running pass replaces files."""
        self._has_swapped = True

    def saw_keys(self, mark: object, now: float, *, is_urgent: bool, revision: int = 0) -> None:
        """Note the end of a pass, after its report. ``mark`` differs whenever the keys do."""
        files_hash = self._latest.get("hash", "")
        has_new_files, has_new_keys = files_hash != self._files_hash, mark != self._key_mark
        self._files_hash, self._key_mark = files_hash, mark
        if has_new_keys:
            self._expects_idle_passes = self._is_in_group or is_urgent or not has_new_files
            if not (is_urgent and self._is_in_group):
                self._owed_revision = self._latest.get("revision", 0)
            self._is_revision_awaited = False
            if not (is_urgent or has_new_files or self._is_in_group):
                self._count_idle_write(now)
            if not self._is_in_group and (self._is_revision_awaited or (has_new_files and not is_urgent)):
                self._tried = revision
        if has_new_files and is_urgent:
            self._count_urgent_change(now)
        elif has_new_files:
            self._owes_files = True

    def _count_idle_write(self, now: float) -> None:
        """Count a write to the resource's keys that has changed no file, and decide whether to report the new
        revision at once.

        If many such writes come in quick succession, only the first few are reported at once.
        """
        self._idle_writes = self._idle_writes + 1 if now - self._idle_write_at < _ROW_GAP_S else 1
        self._idle_write_at = now
        self._is_revision_awaited = self._idle_writes <= _PROMPT_WRITES

    def _count_urgent_change(self, now: float) -> None:
        """Begin or prolong the churn, if the files have changed often."""
        times = self._urgent_changes_at
        times.append(now)
        if len(times) == _CHURN_CHANGES and now - times[0] < _CHURN_S:
            gaps_s = sorted(later - earlier for earlier, later in pairwise(times))
            self._churn_ends_at = now + max(_LEAST_QUIET_S, _QUIET_GAPS * gaps_s[len(gaps_s) // 2])

    def wrote(self, document: Document) -> None:
        """Note that this report is in the store."""
        if document["hash"] == self._files_hash and document["state"] not in _PASSING_STATES:
            self._owes_files = False

    def due(self, written: Document | None, now: float, *, is_refresh: bool) -> Document | None:
        """Return the report that must replace ``written`` now, if any."""
        document = self._due(written, now, is_refresh=is_refresh)
        if self._latest.get("state") not in _FAILED_STATES or not self._tried:
            return document
        is_told = written is not None and written.get("tried") == self._tried
        return None if document is None and is_told else {**(document or self._latest), "tried": self._tried}

    def _due(self, written: Document | None, now: float, *, is_refresh: bool) -> Document | None:
        if written is None:
            return self._latest or None
        is_churning = now < self._churn_ends_at and not self._owes_files
        document = (
            self._shown(now, is_churning=is_churning) if is_news(written, self._latest) else self._latest
        )
        # The revision falls when an older copy of the store is accepted.
        has_revision = self._owed_revision <= written["revision"] <= document["revision"]
        if (
            (is_refresh or self._is_revision_awaited)
            and not has_revision
            and document != _without_tried(written)
        ):
            return document
        lagging: tuple[str, ...] = ()
        if is_churning and not is_refresh:  # The first warning is news; which instances it names is not.
            lagging = ("hash", "key_count", "unread", *["warnings"] * ("warnings" in written))
        return document if is_news(written, document, ignored=lagging) else None

    def _shown(self, now: float, *, is_churning: bool) -> Document:
        """Return the newest report, or the report before the running pass if that pass is no news yet."""
        is_routine = is_churning or (self._expects_idle_passes and not self._has_swapped)
        if self._resting is not None and is_routine and now < self._passing_since + PASSING_S:
            return self._resting
        return self._latest

    def next_at(self, now: float) -> float:
        """Return when a report may become due without a further change; infinity for never."""
        times = (self._churn_ends_at, self._passing_since + PASSING_S)
        return min((at for at in times if at > now), default=math.inf)
