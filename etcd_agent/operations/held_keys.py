"""Tells a command which keys the rollout group holds back."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from etcd_agent.daemon.status import present_status
from etcd_agent.errors import FilesError
from etcd_agent.model.results import Entry
from etcd_agent.model.settings import Resource
from etcd_agent.rollout.host.version_file import StateFileOnDisk, VersionFile
from etcd_fleet.protocol.bundles import wanted_with_write


def without_held_parts(
    state_dir: str, resource: Resource, entries: Mapping[str, Entry], written: Collection[str]
) -> Mapping[str, Entry]:
    """Return the entries as hosts would take them after a write of these keys."""
    try:
        statuses = present_status(state_dir).resources
        running = VersionFile(StateFileOnDisk(state_dir, resource.name), resource, keeps_values=True).current
    except FilesError:  # The agent has never run, or the user may not read its state.
        return entries
    if running is None:
        return entries
    holds = tuple(
        part.as_part() for status in statuses if status.name == resource.name for part in status.held
    )
    return wanted_with_write(
        entries, running.entries, holds, written, replace(running, resource=resource).patterns
    )
