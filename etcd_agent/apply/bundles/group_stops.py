"""``group-stops.json``: what a host's group has stopped, so that it stays stopped if the host leaves.

While the host is in the group, the group's log decides, and nothing reads this file.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.apply.bundles.held_file import HeldFile
from etcd_agent.disk.files import FileSystem
from etcd_agent.model.definitions import own_template_name
from etcd_agent.model.settings import Resource
from etcd_fleet.protocol.bundles import Log
from etcd_fleet.protocol.entries import Entries, Entry
from etcd_fleet.protocol.holds import Holds, digest_of, keys_of, without_keys
from etcd_fleet.protocol.parts import single_part
from etcd_fleet.protocol.progress import merge_changes
from etcd_fleet.protocol.records import TEMPLATES


class GroupStops:
    """The stopped writes to one resource, in the format of ``held.json``."""

    def __init__(self, files: FileSystem, folder: str) -> None:
        self._file = HeldFile(files, folder, "group-stops.json")

    def note(self, held: Holds, resource: Resource, stored: Entries) -> None:
        """Save those of the ``held`` writes that are stopped. ``stored`` has the keys of the store."""
        patterns = resource.parts or single_part(resource.ranges)
        stopped = tuple(
            replace(part, rollout=0, templates=(), patterns=patterns, is_stopped_elsewhere=False)
            for part in held
            if part.has_verdict
        )
        digests = {key: digest_of(stored.get(key)) for key in keys_of(stopped)}
        if TEMPLATES in digests:
            digests[TEMPLATES] = digest_of(Entry(own_template_name(resource).encode(), 0))
        writes = merge_changes(change for part in stopped for change in part.changes)
        self._file.save(Log(writes, stopped), digests)

    def hand_over(self, own: HeldFile) -> None:
        """Move the saved writes to those that the host holds by itself, because it has no group now."""
        if holds := without_keys(self._file.log.holds, keys_of(own.log.holds)):
            writes = merge_changes((*own.log.writes, *self._file.log.writes))
            own.save(Log(writes, (*own.log.holds, *holds)), self._file.digests | own.digests)
        self._file.save(Log(), {})
