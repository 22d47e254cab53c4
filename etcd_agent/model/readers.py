"""The users as which a service opens its files. Pure."""

from __future__ import annotations

import stat
from dataclasses import dataclass

from etcd_agent.model.results import FileState


@dataclass(frozen=True, slots=True)
class Reader:
    """A system user as which a service opens its files, with all its groups. ``uid`` is None if it is not
    known.

    ``own_group`` is a group to which a file with a secret can be given for this user; None if each group has
    other users too. ``pid`` is the main process, or 0. systemd itself reads the ``environment_files`` for the
    service.
    """

    uid: int | None
    groups: frozenset[int] = frozenset()
    own_group: int | None = None
    pid: int = 0
    environment_files: frozenset[str] = frozenset()

    def may_read(self, file: FileState) -> bool:
        """Whether this user can read the file as root, as its owner or through its group, ignoring the bits
        for others.
        """
        if self.uid in (0, file.uid):
            return True
        return file.gid in self.groups and bool(file.mode & stat.S_IRGRP)


ROOT = Reader(0)
UNKNOWN = Reader(None)
