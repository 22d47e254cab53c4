"""Finds the users as which a resource's service opens its files: from its units, or from its processes."""

from __future__ import annotations

import os
from dataclasses import replace

from etcd_agent.containers.signals import PROGRAMS
from etcd_agent.errors import AgentError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.readers import ROOT, UNKNOWN, Reader
from etcd_agent.model.results import Applied
from etcd_agent.model.settings import Resource
from etcd_agent.process import procfs
from etcd_agent.systemd import unit_users
from etcd_agent.systemd.units import Unit


def of_units(resource: Resource) -> list[Reader]:
    """Return the users as which the systemd units in the resource's ``[reload]`` are configured to run.

    Returns ``[UNKNOWN]`` if there is no such unit, or if the service runs in a container.
    """
    units = () if resource.reload.container else unit_users.units_of(resource)
    return [_usable(each) for unit in units for each in unit_users.readers_of(unit)] or [UNKNOWN]


def of_processes(resource: Resource, plugins: PluginSet, *, has_private_key: bool) -> list[Reader]:
    """Return the users as which the service reads its files, judging by its units and its running processes.

    A service that starts as root may switch to another user, who is then returned. If it stays root and has
    workers of another user, the reader is unknown. That does not apply to nginx and HAProxy, or to a file
    with a private key (``has_private_key``): there the main process reads the file.
    """
    has_master = not PROGRAMS.keys().isdisjoint(resource.plugins)
    stated = of_units(resource)
    if stated == [UNKNOWN]:
        stated = _observed(resource, plugins) or [ROOT if has_master else UNKNOWN]
    found = []
    for reader in stated:
        main = procfs.credentials(reader.pid) if reader.uid == 0 and reader.pid else None
        if main is not None and main.uid:
            gid = main.gid if unit_users.is_own_group(main.uid, main.gid) else None
            found.append(
                replace(reader, uid=main.uid, groups=frozenset({main.gid, *main.groups}), own_group=gid)
            )
        elif main is not None and not (has_master or has_private_key) and _has_workers(reader.pid):
            found.append(replace(reader, uid=None))
        else:
            found.append(reader)
    return list(map(_usable, found))


def of_workers(resource: Resource, plugins: PluginSet) -> list[Reader]:
    """Return the users, other than root, as which the children of the service's main process run."""
    is_own = unit_users.is_own_group
    children = (child for each in _observed(resource, plugins) for child in procfs.children(each.pid))
    return [
        _usable(Reader(it.uid, frozenset({it.gid, *it.groups}), it.gid if is_own(it.uid, it.gid) else None))
        for it in set(map(procfs.credentials, children))
        if it and it.uid
    ]


def _observed(resource: Resource, plugins: PluginSet) -> list[Reader]:
    """Return the users of the services that the resource's plugins observe, each with its main process.

    A service that is not a systemd unit of the host is given as root. The caller can then inspect its
    process.
    """
    if not resource.reload.observe:
        return []
    try:
        applied = Applied(0, (), (), resources=(resource.name,))
        states = plugins.gather("agent_observe", resource=resource, applied=applied)
    except (AgentError, OSError):  # The pass reports it.
        return []
    found = []
    for state in states:
        if state.is_unit and not resource.reload.container:
            found += unit_users.readers_of(Unit(state.name, resource))
        elif state.pid and procfs.credentials(state.pid):
            found.append(replace(ROOT, pid=state.pid))
    return found


def _has_workers(pid: int) -> bool:
    """Whether a process has a child that does not run as root."""
    return any(user and user.uid for user in map(procfs.credentials, procfs.children(pid)))


def _usable(reader: Reader) -> Reader:
    """Return the user with ``own_group`` cleared if the agent lacks the right to give files to that group."""
    is_usable = os.geteuid() == 0 or reader.own_group in (os.getegid(), *os.getgroups())
    return reader if is_usable else replace(reader, own_group=None)
