"""Finds the groups and hosts outside this host's rollout group that read certain keys.

A preview shows only this host's files, but a change of the keys reaches those too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from urllib.parse import unquote

from etcd_agent.model.settings import AgentConfig
from etcd_client import Client, EtcdError
from etcd_client.types import prefix_range_end, to_bytes
from etcd_fleet.operator.queries import read_hosts
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.subtrees import overlap


@dataclass(slots=True)
class OtherReaders:
    """Other groups, and living hosts without a group. ``unreadable``: the records that could tell more."""

    groups: set[str] = field(default_factory=set)
    hosts: set[str] = field(default_factory=set)
    unreadable: list[str] = field(default_factory=list)


def other_readers(config: AgentConfig, client: Client, keys: Collection[str]) -> OtherReaders:
    """Return who else reads one of these absolute keys, or a key below one."""

    def reads_keys(roots: Iterable[object]) -> bool:
        return any(overlap(str(root), key) for root in roots for key in keys)

    found = OtherReaders()
    try:  # These records remain while all hosts of a group are off.
        for paths in _groups(client, config.rollout.prefix):
            if reads_keys(_roots(client, paths)):
                found.groups.add(paths.group)
    except EtcdError:
        found.unreadable.append(config.rollout.prefix)
    try:
        hosts = read_hosts(client, config.report.prefix)
    except EtcdError:
        hosts = []
        found.unreadable.append(config.report.prefix)
    for host in hosts:
        reported = (report.get("keys") for report in host.resources.values())
        if not host.is_alive or not any(reads_keys(roots) for roots in reported if isinstance(roots, list)):
            continue
        if host.group:
            found.groups.add(host.group)
        elif host.name != config.host_id:
            found.hosts.add(host.name)
    found.groups.discard(config.rollout.group)
    return found


def _groups(client: Client, prefix: str) -> Iterator[Paths]:
    """Yield each group that has records. It reads one key of each, because a group may have thousands."""
    start = top = to_bytes(f"{prefix}/")
    while first := client.range(start, prefix_range_end(top), limit=1, keys_only=True).kvs:
        name, slash, _ = first[0].key.removeprefix(top).partition(b"/")
        if slash:
            yield Paths(prefix, unquote(name))
        start = prefix_range_end(top + name + slash) if slash else first[0].key + b"\0"


def _roots(client: Client, paths: Paths) -> Iterator[str]:
    """Yield the roots of the subtrees that the group's logs cover."""
    for kv in client.get_prefix(paths.folder("base"), keys_only=True).kvs:
        yield unquote(kv.key.rpartition(b"/")[2])
