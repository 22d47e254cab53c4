"""The users as which a service opens its files. Pure."""

from __future__ import annotations

import stat
from dataclasses import dataclass

from etcd_agent.model.results import FileState


@dataclass(frozen=True, slots=True)
class Reader:
    """A user of a service, with all groups of its processes. ``uid`` is None if the user is not known.

    ``own_group`` is the group that may get a secret for this user; None if there is none without other users.
    ``pid`` is the main process, or 0. systemd itself reads the ``environment_files`` for the service.
    """

    uid: int | None
    groups: frozenset[int] = frozenset()
    own_group: int | None = None
    pid: int = 0
    environment_files: frozenset[str] = frozenset()

    def may_read(self, file: FileState) -> bool:
        """Whether this user can read a file that is closed to others."""
        if self.uid in (0, file.uid):
            return True
        return file.gid in self.groups and bool(file.mode & stat.S_IRGRP)


ROOT = Reader(0)
UNKNOWN = Reader(None)
