"""Asks systemd as which user the units of a resource open its files."""

from __future__ import annotations

import grp
import os
import pwd
from dataclasses import replace

from etcd_agent.errors import ReloadError
from etcd_agent.model.readers import ROOT, UNKNOWN, Reader
from etcd_agent.model.settings import Resource
from etcd_agent.systemd.unit_state import UnitState
from etcd_agent.systemd.units import Unit, full_name

_PROPERTIES = ("User", "Group", "SupplementaryGroups", "DynamicUser", "EnvironmentFiles")


def units_of(resource: Resource) -> list[Unit]:
    """Return the units that ``[reload]`` names, by its setting or in its command."""
    if resource.reload.unit is not None:
        return [Unit(resource.reload.unit, resource)]
    return Unit.within(resource.reload.cmd, resource)


def readers_of(unit: Unit) -> list[Reader]:
    """Return the user of the unit, or that of each instance of a template."""
    try:
        return [_reader(state) for state in unit.states(_PROPERTIES)] or [UNKNOWN]
    except ReloadError:  # no systemd
        return [UNKNOWN]


def _reader(state: UnitState) -> Reader:
    """Return the user of a service. A dynamic user has other numbers after each start."""
    is_service = full_name(state.name).endswith(".service") and state.text("LoadState") == "loaded"
    try:
        reader = _user(state) if is_service and state.text("DynamicUser") != "yes" else UNKNOWN
    except KeyError:  # The host has no such user or group.
        reader = UNKNOWN
    files = frozenset(state.text("EnvironmentFiles").split())
    return replace(reader, pid=state.number("MainPID"), environment_files=files)


def _user(state: UnitState) -> Reader:
    """Return what the unit's settings make of its processes. Raises KeyError."""
    name, group = state.text("User"), state.text("Group")
    if not name:
        return ROOT
    user = pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
    gid = _gid_of(group) if group else user.pw_gid
    groups = {*os.getgrouplist(user.pw_name, gid), *map(_gid_of, state.text("SupplementaryGroups").split())}
    return Reader(user.pw_uid, frozenset(groups), gid if group or is_own_group(user.pw_uid, gid) else None)


def is_own_group(uid: int, gid: int) -> bool:
    """Whether a user's main group is meant for that user, unlike a group such as ``users``.

    Numbers without names are those of a container.
    """
    try:
        user, group = pwd.getpwuid(uid).pw_name, grp.getgrgid(gid).gr_name
    except KeyError:
        return gid != 0
    return group == user or (user, group) == ("nobody", "nogroup")


def _gid_of(group: str) -> int:
    return int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
