"""Tells a command which keys the rollout group holds back, from the state of the host's agent."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from etcd_agent.daemon.status import present_status
from etcd_agent.errors import FilesError
from etcd_agent.model.results import Entry
from etcd_agent.model.settings import Resource
from etcd_agent.rollout.host.version_file import StateFileOnDisk, VersionFile
from etcd_fleet.protocol.parts import keys_by_part


def without_held_parts(
    state_dir: str, resource: Resource, entries: Mapping[str, Entry], written: Collection[str]
) -> Mapping[str, Entry]:
    """Return the entries with the held keys as this host runs them, except in parts that are ``written``."""
    try:
        statuses = present_status(state_dir).resources
        running = VersionFile(StateFileOnDisk(state_dir, resource.name), resource, keeps_values=True).current
    except FilesError:  # The agent has never run, or the user may not read its state.
        return entries
    if running is None:
        return entries
    parts = [part for status in statuses if status.name == resource.name for part in status.held]
    touched = keys_by_part(written, resource.parts).keys()
    staying = [part for part in parts if touched.isdisjoint(keys_by_part(part.keys, resource.parts))]
    held = {key for part in staying for key in part.keys}
    free = {key: entry for key, entry in entries.items() if key not in held}
    return free | {key: entry for key, entry in running.entries.items() if key in held}
