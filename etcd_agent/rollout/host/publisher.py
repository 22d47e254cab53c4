"""Works out the writes that bring the store up to date with a host's records of one resource."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping

from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_agent.rollout.host.quiet import News, StatusPace, news_in
from etcd_client import compare, ops
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.codes import HostState
from etcd_fleet.protocol.key_lists import shortened
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.records import Exposure, HostStatus, Version


class RecordPublisher:
    """Remembers what the store has of an ``OwnRecords``, so that only changes are written."""

    def __init__(self, records: OwnRecords, paths: Paths, resource: str) -> None:
        self._records = records
        self._paths = paths
        self._resource = resource
        self._status: HostStatus | None = None
        self._exposure: Exposure | None = None
        self._may_have_failure = True  # An earlier agent on this host may have left one.
        self._copied: Mapping[str, Version] = {}
        self.has_new_status = False
        """``plan_status`` has found that the status is to be written now."""
        self.status_due_at = math.inf
        """Otherwise, when the status is to be written."""
        self.refresh = 0
        """The coordinator's present request for a status; 0 if there is none."""
        self._answered_refresh = 0
        self._pace = StatusPace()
        self._news = News.IMPORTANT
        self._files_hash = ""

    def plan_status(self, files_hash: str, now: float, *, is_in_pass: bool, repeats: bool) -> None:
        """Decide whether the status is written now. Before any delay, the host says that it is quiet."""
        records, written = self._records, self._status
        self._news, self.status_due_at = News.IMPORTANT, math.inf
        is_asked = repeats or self.refresh not in (0, self._answered_refresh)
        self.has_new_status = is_asked or records.status != written
        if written is None or is_asked or self._is_awaited or not self.has_new_status:
            return
        has_other_files = files_hash != self._files_hash
        self._news = news_in(records.status, written, has_other_files=has_other_files, is_in_pass=is_in_pass)
        due_at = self._pace.due_at(self._news)
        if now < due_at and written.is_quiet:
            self.has_new_status, self.status_due_at = False, due_at
        elif now < due_at or (records.status.is_stale and not records.status.is_v2 and _has_leases(written)):
            records.note_quiet()

    @property
    def _is_awaited(self) -> bool:
        """Whether the coordinator waits for each new status, or for this host's return."""
        grant, state = self._records.grant, self._records.status.state
        return bool(self.refresh or (grant and grant.last_good and state == HostState.DONE))

    @property
    def _has_new_keys(self) -> bool:
        """Whether the status lists other keys or changes than the one that was last written."""
        status, written = self._records.status, self._status
        return written is None or (status.keys, status.changes) != (written.keys, written.changes)

    @property
    def _has_recovered(self) -> bool:
        """Whether the service works with the present version. Only that withdraws the host's failure."""
        return self._records.status.state == HostState.DONE and not self._records.status.is_down

    def pending_writes(self, lease_id: int, *, repeats_status: bool) -> Iterator[ops.Operation]:
        """Yield the writes of the failure, the exposure and the status. The last needs the member's lease."""
        records, paths = self._records, self._paths
        if records.unwritten_failure is not None:
            yield ops.put(paths.failure(self._resource, records.host), dump(records.unwritten_failure))
        elif self._may_have_failure and self._has_recovered:
            yield ops.delete(paths.failure(self._resource, records.host))
        if records.exposure is not None and records.exposure != self._exposure:
            key = paths.exposure(self._resource, records.member)
            # An update must not bring back an exposure that the coordinator has cleared meanwhile.
            conditions = [] if records.unwritten_exposure else [compare.mod_revision(key) > 0]
            yield ops.txn(conditions, [ops.put(key, dump(records.exposure))])
        if lease_id and self.has_new_status:
            status, key_list = shortened(records.status)
            if key_list and (repeats_status or self._has_new_keys):
                # As a rule another host has written it, and the store need not keep it twice.
                key = paths.key_list(self._resource, status.key_list)
                yield ops.txn([compare.missing(key)], [ops.put(key, key_list)])
            yield ops.put(paths.status(self._resource, records.member), dump(status), lease=lease_id)

    def mark_written(self, files_hash: str, now: float) -> None:
        """Note that all pending writes are in the store."""
        records = self._records
        if records.unwritten_failure is not None:
            self._may_have_failure = True
        elif self._has_recovered:
            self._may_have_failure = False
        records.unwritten_failure = records.unwritten_exposure = None
        if self.has_new_status:
            self._status, self._files_hash, self._answered_refresh = records.status, files_hash, self.refresh
            self._pace.note_written(self._news, now)
        self.mark_exposure_written()

    def mark_exposure_written(self) -> None:
        """Note that the store has the exposure, as after the transaction that takes a slot."""
        self._exposure = self._records.exposure

    def copy_applied_keys(self, versions: KnownVersions) -> None:
        """Copy the present keys if a status is about to say that the host has applied them. Raises EtcdError.

        That status can make them the last good ones, so the copies must be there first.
        """
        if self._records.status.state != HostState.DONE or not self.has_new_status:
            return
        present = versions.named
        uncopied = {
            subtree_id: version
            for subtree_id, version in sorted(present.subtrees.items())
            if not version.has_same_lasting_keys(self._copied.get(subtree_id, Version()))
        }
        versions.store.save_copies(uncopied, present.entries)
        self._copied = present.subtrees

    def forget_copies(self) -> None:
        """Stop assuming that the store has the copies."""
        self._copied = {}


def _has_leases(status: HostStatus) -> bool:
    """Whether the status names urgent keys with a lease."""
    return any(version.urgent != version.unleased for version in status.subtrees.values())
