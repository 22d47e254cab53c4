"""Reads the fleet's keys for an operator. Every function raises EtcdError."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from itertools import chain

from etcd_client import Client, PermissionDenied, ops
from etcd_fleet.operator.errors import NotApplicable, needing
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.reports import HostReports, hosts_of
from etcd_fleet.state.authors import find_writes
from etcd_fleet.state.batches import read_all
from etcd_fleet.state.group import Group


def read_hosts(client: Client, report_prefix: str) -> list[HostReports]:
    """Read the reports of all hosts."""
    with needing(f"read {report_prefix}/"):
        return hosts_of(report_prefix, client.get_prefix(f"{report_prefix}/").kvs)


def read_group(client: Client, paths: Paths, resource: str | None = None) -> Group:
    """Read all records of a group. With ``resource``, drop the others; NotApplicable if it is unknown."""
    with needing(f"read {paths.top}"):
        group = Group(paths, client.range(*paths.shared).kvs)
    if resource is None:
        return group
    if resource not in group.resources:
        known = ", ".join(sorted(group.resources)) or "none"
        raise NotApplicable(f"group {paths.group} has no resource {resource!r}; known: {known}")
    for other in group.resources.keys() - {resource}:
        del group.resources[other]
    return group


def await_group(client: Client, paths: Paths, is_over: Callable[[Group], bool], limit_s: float) -> Group:
    """Read the group until its coordinator has carried a request out, or is gone, or the time is up."""
    ends_at = time.monotonic() + limit_s
    while (
        not is_over(group := read_group(client, paths))
        and group.has_coordinator
        and time.monotonic() < ends_at
    ):
        time.sleep(0.2)
    return group


def read_overview(client: Client, paths: Paths) -> Group:
    """Read a group's members, rollouts and settings, without the larger records of each host."""
    with needing(f"read {paths.top}"):
        reads = [ops.get_prefix(paths.folder(kind)) for kind in ("member", "state", "settings")]
        reads.append(ops.get(paths.protocol))
        return Group(paths, chain.from_iterable(read_all(client, reads)))


def read_folders(client: Client, paths: Paths, *kinds: str) -> Group:
    """Read some of a rollout group's records from the store. ``kinds`` names the kinds to read,
    such as "log".
    """
    reads = [ops.get_prefix(paths.folder(kind)) for kind in kinds]
    return Group(paths, chain.from_iterable(read_all(client, reads)))


def read_history(client: Client, paths: Paths) -> list[Progress]:
    """Read the ended rollouts and the open ones of all resources, oldest first."""
    with needing(f"read {paths.top}"):
        group = read_folders(client, paths, "keys", "history", "state")
    rollouts = [rollout for state in group.resources.values() for rollout in state.rollouts()]
    return sorted(rollouts, key=lambda rollout: (rollout.started, rollout.resource))


def with_authors(client: Client, rollout: Progress) -> Progress:
    """Fill in authors and notes from the store's history, where the coordinator has recorded none."""
    wanted = [
        (change.keys[0], change.revision)
        for change in rollout.changes
        if change.keys and not change.author and not change.note
    ]
    found = [
        replace(write, revision=revision) for (_, revision), write in find_writes(client, wanted).items()
    ]
    return rollout.with_changes(found) if found else rollout


def read_revision(client: Client, paths: Paths) -> int:
    """Return the store's present revision, by a read that each operator of the group is permitted."""
    with needing(f"read {paths.top}"):
        return client.range(paths.halt).revision


def has_records(client: Client, paths: Paths) -> bool:
    """Whether the records show that a host has ever joined the group."""
    prefixes = map(paths.folder, ("member", "state", "log"))
    return any(client.get_prefix(prefix, count_only=True).count for prefix in prefixes)


def check_group_exists(client: Client, paths: Paths, report_prefix: str) -> None:
    """Raise NotApplicable if neither records nor reports show that a host has ever joined the group."""
    try:
        if has_records(client, paths) or client.get(paths.halt):  # A host can halt it before its first start.
            return
        groups = {host.group for host in read_hosts(client, report_prefix)}
    except PermissionDenied:  # A user may be allowed to halt a group, and to read nothing.
        return
    if paths.group not in groups:
        known = ", ".join(sorted(groups - {""})) or "none"
        raise NotApplicable(f"no host has ever joined group {paths.group}; living hosts are in: {known}")
