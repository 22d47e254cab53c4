"""Works out the writes that bring the store up to date with a host's records of one resource."""

from __future__ import annotations

import math
from collections.abc import Iterator

from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_agent.rollout.host.quiet import News, StatusPace, news_in
from etcd_client import compare, ops
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.codes import HostState
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.records import Exposure, HostStatus


class RecordPublisher:
    """Remembers what the store has of an ``OwnRecords``, so that only changes are written."""

    def __init__(self, records: OwnRecords, paths: Paths, resource: str) -> None:
        self._records = records
        self._paths = paths
        self._resource = resource
        self._status: HostStatus | None = None
        self._exposure: Exposure | None = None
        self._may_have_failure = True  # An earlier agent on this host may have left one.
        self.has_new_status = False
        """``plan_status`` has found that the status is to be written now."""
        self.status_due_at = math.inf
        """Otherwise, when the status is to be written."""
        self.is_urgent = False
        """The coordinator must learn of the host's keys, so the status does not wait."""
        self._answered_refresh = 0
        self._pace = StatusPace()
        self._news = News.IMPORTANT
        self._files_hash = ""

    def plan_status(self, files_hash: str, now: float, *, is_in_pass: bool, repeats: bool) -> None:
        """Decide whether the status is written now. Before any delay, the host says that it is quiet."""
        records, written = self._records, self._status
        self._news, self.status_due_at = News.IMPORTANT, math.inf
        is_asked = repeats or records.guidance.refresh not in (0, self._answered_refresh)
        self.has_new_status = is_asked or records.status != written
        if written is None or is_asked or self._is_awaited or not self.has_new_status:
            return
        has_other_files = files_hash != self._files_hash
        news = news_in(records.status, written, has_other_files=has_other_files, is_in_pass=is_in_pass)
        # An urgent status does not wait, but the host that always sees a write first must become quiet too.
        self._news, due_at = News.IMPORTANT if self.is_urgent else news, self._pace.due_at(news)
        if now < due_at and not written.is_quiet:
            records.note(is_quiet=True)
        elif now < due_at and not self.is_urgent:
            self.has_new_status, self.status_due_at = False, due_at

    @property
    def _is_awaited(self) -> bool:
        """Whether the coordinator waits for the next status."""
        guidance, written = self._records.guidance, self._status or HostStatus()
        return bool(guidance.refresh) or guidance.bundle > written.bundle

    @property
    def _has_recovered(self) -> bool:
        """Whether the service works with the wanted bundle. Only that withdraws the host's failure."""
        return self._records.status.state == HostState.DONE and not self._records.status.health.is_down

    def pending_writes(self, lease_id: int) -> Iterator[ops.Operation]:
        """Yield the writes of the failure, the exposure and the status. The last needs the member's lease."""
        records, paths = self._records, self._paths
        if records.unwritten_failure is not None:
            yield ops.put(paths.failure(self._resource, records.host), dump(records.unwritten_failure))
        elif self._may_have_failure and self._has_recovered:
            yield ops.delete(paths.failure(self._resource, records.host))
        if records.exposure is not None and records.exposure != self._exposure:
            key = paths.exposure(self._resource, records.member)
            # An update must not bring back an exposure that the coordinator has cleared meanwhile.
            yield ops.txn([compare.mod_revision(key) > 0], [ops.put(key, dump(records.exposure))])
        if lease_id and self.has_new_status:
            yield ops.put(paths.status(self._resource, records.member), dump(records.status), lease=lease_id)

    def mark_written(self, files_hash: str, now: float) -> None:
        """Note that all pending writes are in the store."""
        records = self._records
        if records.unwritten_failure is not None:
            self._may_have_failure = True
        elif self._has_recovered:
            self._may_have_failure = False
        records.unwritten_failure, self.is_urgent = None, False
        if self.has_new_status:
            are_keys_new = self._status is None or self._status.subtrees != records.status.subtrees
            self._status, self._files_hash, self._answered_refresh = (
                records.status,
                files_hash,
                records.guidance.refresh,
            )
            self._pace.note_written(self._news, now, names_other_keys=are_keys_new)
        self.mark_exposure_written()

    def mark_exposure_written(self) -> None:
        """Note that the store has the exposure, as after the transaction that takes a slot."""
        self._exposure = self._records.exposure
