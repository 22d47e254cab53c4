"""Keeps the files of a new resource readable for their application. Reads the user database and systemd."""

from __future__ import annotations

import grp
import os
import pwd
import stat
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from etcd_agent.apply.files.plan import NEW_FILE_MODE
from etcd_agent.disk import attributes
from etcd_agent.errors import ReloadError
from etcd_agent.model.results import FileState
from etcd_agent.model.settings import Template
from etcd_agent.systemd import units
from etcd_agent.systemd.accounts import Account, gid_of, user_of

_PROPERTIES = ("User", "Group", "SupplementaryGroups", "EnvironmentFiles")
_ASK_LIMIT_S = 30.0


@dataclass(frozen=True, slots=True)
class Reader:
    """The user of a unit. ``has_own_group``: the main group is the unit's, and not one such as "users"."""

    unit: str
    user: str
    uid: int
    gid: int
    groups: frozenset[int]
    has_own_group: bool
    top: str = "/"
    """A container does not pass through the folders above its mount."""

    def is_permitted(self, mode: int, uid: int, gid: int, bit: int) -> bool:
        """Whether a file with this mode and owner grants a permission, given as that of others."""
        return bool(mode & bit << (6 if uid == self.uid else 3 if gid in self.groups else 0))


def reader_of(unit: str, dest: str) -> Reader | None:
    """Return who opens the file for a unit; None if root or systemd does, or if that is not known."""
    try:
        shown = units.show("systemctl", units.full_name(unit), _PROPERTIES, _ASK_LIMIT_S)
        name, group, others = (shown.get(each, "") for each in _PROPERTIES[:3])
        account = Account.of(name, group, others)
    except (ReloadError, KeyError):  # no systemd, no User=, or a dynamic user
        return None
    user, gid = account.user, account.gid
    if user.pw_uid == 0 or dest in shown.get("EnvironmentFiles", "").split():
        return None
    has_own_group = bool(group) or group_name(gid) == user.pw_name
    return Reader(unit, user.pw_name, user.pw_uid, gid, account.groups, has_own_group)


def access_settings(
    template: Mapping[str, Any], present: FileState | None, readers: Sequence[Reader]
) -> dict[str, Any]:
    """Return the owner, group and mode with which a sample's template locks out no reader of its file."""
    if "mode" not in template:  # the agent then leaves all three as they are
        return {}
    folder = os.path.dirname(template["dest"])
    if present is not None and os.stat(folder).st_mode & stat.S_IWOTH:
        present = None  # anybody could have made the file, to be given the secret
    wanted = present or FileState(b"", int(template["mode"], 8), os.geteuid(), os.getegid())
    if not template.get("sensitive"):
        # It keeps its owner. The mode of an empty file is only the umask of whoever has made it.
        return {"mode": f"{wanted.mode & int(template['mode'], 8):04o}"} if wanted.content else {}
    wanted = replace(wanted, mode=wanted.mode & 0o770)
    locked_out = [reader for reader in readers if not _may_read(reader, wanted)]
    if locked_out and len({reader.gid for reader in locked_out}) == 1 and wanted.gid == os.getegid():
        reader = locked_out[0]
        if _may_read(reader, present) if present else reader.has_own_group:
            wanted = replace(wanted, gid=reader.gid, mode=wanted.mode & 0o700 | stat.S_IRGRP)
    settings: dict[str, Any] = {"mode": f"{wanted.mode:04o}"}
    if wanted.uid != os.geteuid():
        settings["owner"] = user_name(wanted.uid)
    if wanted.gid != os.getegid():
        settings["group"] = group_name(wanted.gid)
    return settings


def future_state(template: Template, present: FileState | None) -> FileState:
    """Return the owner and the mode that the agent will give a file."""
    agent = FileState(b"", NEW_FILE_MODE, os.geteuid(), os.getegid())
    state = agent if present is None or template.sensitive else present
    with suppress(KeyError):  # the plan reports an unknown name
        if template.owner is not None:
            state = replace(state, uid=user_of(str(template.owner)).pw_uid)
        if template.group is not None:
            state = replace(state, gid=gid_of(str(template.group)))
    return state if template.mode is None else replace(state, mode=template.mode)


def obstacle(reader: Reader, dest: str, future: FileState) -> str:
    """Return what keeps a reader from the future file; "" if nothing does, or if an ACL decides."""
    for folder in reversed(Path(os.path.realpath(dest)).parents):
        with suppress(OSError):  # the plan reports it
            status = folder.stat()
            may_enter = reader.is_permitted(status.st_mode, status.st_uid, status.st_gid, stat.S_IXOTH)
            if not may_enter and folder.is_relative_to(reader.top) and not _has_acl(str(folder)):
                return f"that user may not enter {folder}"
    if _may_read(reader, future) or _has_acl(dest):
        return ""
    return f"the file gets owner {user_name(future.uid)}:{group_name(future.gid)} and mode {future.mode:04o}"


def user_name(uid: int) -> str | int:
    """Return the name of a user, or the number of one that has none."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return uid


def group_name(gid: int) -> str | int:
    """Return the name of a group, or the number of one that has none."""
    try:
        return grp.getgrgid(gid).gr_name
    except KeyError:
        return gid


def _may_read(reader: Reader, state: FileState) -> bool:
    """Whether the mode of a file lets the reader read it."""
    return reader.is_permitted(state.mode, state.uid, state.gid, stat.S_IROTH)


def _has_acl(path: str) -> bool:
    """Whether the file has an access control list, which may permit more than its mode."""
    return bool(attributes.read(path).get(attributes.ACL))
