"""Finds a host's *base*: the version that it may run without a place in a stage.

That is the last good version, except that an exposed host stays with what it runs until it is sent back.
"""

from __future__ import annotations

from typing import NamedTuple

from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import Exposure
from etcd_fleet.state import earlier_records


class BaseVersion(NamedTuple):
    """The base of a host, with the present urgent keys."""

    version: HostVersion | None
    """None if the group has no last good state, and the host runs no known version."""
    is_from_group: bool
    """It was taken from the last good state, and not from what the host runs."""


class BaseFinder:
    """Finds the base for each pass, and reads the group's records only when they can matter."""

    def __init__(self, records: OwnRecords, versions: KnownVersions) -> None:
        self._records = records
        self._versions = versions
        self._read_for: tuple[str, str] | None = None
        """The names of the staged keys and of the templates for which the records were last read."""

    def invalidate(self) -> None:
        """Make the next pass read the group's records again."""
        self._read_for = None

    def find(self, *, is_sent_back: bool) -> BaseVersion:
        """Return the base, and put into the status how the host differs from it. Raises EtcdError."""
        records, versions = self._records, self._versions
        running = versions.running() if self._is_last_read_valid() else None
        if running and running.equals(versions.present):
            return BaseVersion(running, is_from_group=False)
        if running and versions.good:
            versions.update_urgent_keys_of_good()
        else:
            running = self._read_records()

        records.note_differences(versions.present, versions.good or running)
        records.note_applied(versions.applied_names(records.member), versions.saved.current)
        if versions.is_good_gone:
            records.note_restore_error("the store no longer has the last good keys")

        if versions.good is None or (running and self._stays_exposed(is_sent_back)):
            return BaseVersion(running, is_from_group=False)
        return BaseVersion(versions.good, is_from_group=True)

    def _stays_exposed(self, is_sent_back: bool) -> bool:
        """Whether the host is exposed, is not sent back, and the present version is still an untested one."""
        if self._records.exposure is None or is_sent_back:
            return False
        return not self._versions.is_good(self._versions.present)

    def _is_last_read_valid(self) -> bool:
        """Whether the records were read for the present version, and nothing suggests a change of them."""
        records = self._records
        is_told_to_read = records.grant is not None and records.grant.last_good != 0
        is_unfinished = self._versions.files.is_unfinished or records.has_unfinished_bake
        # A leased write is staged only until it is last good.
        if is_told_to_read or self._versions.newest.resource.leased_settings:
            return False
        # An attempt that urgent keys have interrupted goes on with what it knows.
        if is_unfinished and records.attempt is None:
            return False
        return self._read_for == (records.status.change, records.status.template)

    def _read_records(self) -> HostVersion | None:
        """Read the last good state and the host's exposure. Returns the running version, as known then."""
        records = self._records
        state = self._versions.read_last_good(records.member)
        running = self._versions.running()
        self._read_for = (records.status.change, records.status.template)
        if records.attempt is None:
            recorded = state.exposures.get(records.member)
            records.exposure = recorded or self._adopt_old_exposure(state.progress, running)
        return running

    def _adopt_old_exposure(self, progress: Progress, running: HostVersion | None) -> Exposure | None:
        """Return the exposure that an agent of 0.2.0 on this host has not recorded, and have it written."""
        records = self._records
        if running and self._versions.saved.is_new:
            exposure = earlier_records.exposure_before_upgrade(
                records.host, running.subtrees.values(), progress
            )
            records.unwritten_exposure = exposure or records.unwritten_exposure
        return records.unwritten_exposure
