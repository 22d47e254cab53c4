"""Asks systemd as which user the units of a resource open its files."""

from __future__ import annotations

import grp
import pwd
from dataclasses import replace

from etcd_agent.errors import ReloadError
from etcd_agent.model.readers import ROOT, UNKNOWN, Reader
from etcd_agent.model.settings import Resource
from etcd_agent.systemd.accounts import Account
from etcd_agent.systemd.unit_state import UnitState
from etcd_agent.systemd.units import Unit, full_name

_PROPERTIES = ("User", "Group", "SupplementaryGroups", "DynamicUser", "EnvironmentFiles")


def units_of(resource: Resource) -> list[Unit]:
    """Return the systemd units that the resource reloads: ``reload.unit``, or those in ``reload.cmd``."""
    if resource.reload.unit is not None:
        return [Unit(resource.reload.unit, resource)]
    return Unit.within(resource.reload.cmd, resource)


def readers_of(unit: Unit) -> list[Reader]:
    """Return the user as which a systemd unit runs; for a template unit, the user of each instance."""
    try:
        return [_reader(state) for state in unit.states(_PROPERTIES)] or [UNKNOWN]
    except ReloadError:  # no systemd
        return [UNKNOWN]


def _reader(state: UnitState) -> Reader:
    """Return the user as which a systemd service runs, with its main process and its environment files.

    The user is unknown for a unit with ``DynamicUser=``, because the IDs change with each start.
    """
    is_service = full_name(state.name).endswith(".service") and state.text("LoadState") == "loaded"
    try:
        reader = _user(state) if is_service and state.text("DynamicUser") != "yes" else UNKNOWN
    except KeyError:  # The host has no such user or group.
        reader = UNKNOWN
    files = frozenset(state.text("EnvironmentFiles").split())
    return replace(reader, pid=state.number("MainPID"), environment_files=files)


def _user(state: UnitState) -> Reader:
    """Return the user and groups that a unit's ``User=`` and group settings specify; root by default. Raises
    KeyError.
    """
    name, group = state.text("User"), state.text("Group")
    if not name:
        return ROOT
    account = Account.of(name, group, state.text("SupplementaryGroups"))
    uid, gid = account.user.pw_uid, account.gid
    return Reader(uid, account.groups, gid if group or is_own_group(uid, gid) else None)


def is_own_group(uid: int, gid: int) -> bool:
    """Whether a group belongs to this user alone, judging by their names, unlike a shared group such as
    ``users``.

    IDs without names are taken to be those of a container. There any group but 0 counts as the user's own.
    """
    try:
        user, group = pwd.getpwuid(uid).pw_name, grp.getgrgid(gid).gr_name
    except KeyError:
        return gid != 0
    return group == user or (user, group) == ("nobody", "nogroup")
