"""Keeps the releases of the other members across restarts, and logs them when they change."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from operator import call
from pathlib import Path

from etcd_server.api.levels import Release
from etcd_server.runtime.disk_tasks import Task
from etcd_server.services.turn.gate import Gate
from etcd_server.storage.directory.releases import read_releases, write_releases
from etcd_server.storage.errors import StorageError

log = logging.getLogger("etcd_server")


class KeptReleases:
    """Connects the gate of a member with the file `releases`."""

    def __init__(self, gate: Gate, data_dir: Path, submit: Callable[[Task], None] = call) -> None:
        """submit: runs the writing of the file. Raises StorageError."""
        self._submit = submit
        self._gate = gate
        self._data_dir = data_dir
        for member_id, release in read_releases(data_dir).items():
            gate.learn(member_id, Release(*release))
        self._kept = dict(gate.known)

    def look(self) -> None:
        """Store the members' releases if they have changed; called at each tick.

        The file changes only when a member is added, upgraded or removed.
        """
        gate = self._gate
        if gate.known == self._kept:
            return
        for member_id, release in gate.known.items():
            if release == self._kept.get(member_id):
                continue
            fields = {
                "peer-id": f"{member_id:x}",
                "etcd-py-version": release.version,
                "commands": release.level,
            }
            if release.level < gate.level_in_use:
                log.warning("a member is too old for the data of the cluster; upgrade it", extra=fields)
            else:
                log.info("learned the version of a member", extra=fields)
        self._kept = dict(gate.known)
        self._submit(partial(_store, self._data_dir, self._kept))


def _store(data_dir: Path, releases: Mapping[int, Release]) -> None:
    with suppress(StorageError):  # On a full disk the next start learns them again.
        write_releases(data_dir, releases)
