"""Tells a command which keys the rollout group holds back."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from etcd_agent.daemon.status import present_status
from etcd_agent.errors import FilesError, StoreError
from etcd_agent.model.definitions import urgent_patterns
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.rollout.host.version_file import StateFileOnDisk, VersionFile
from etcd_agent.store.apis import is_of_v2
from etcd_agent.store.follower import Store
from etcd_agent.store.layers import read_keys
from etcd_client import EtcdError, PermissionDenied
from etcd_fleet.protocol.entries import tops_of, with_keys_from
from etcd_fleet.protocol.holds import keys_of, wanted, wanted_with_write
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.records import Change, HeldPart
from etcd_fleet.protocol.subtrees import split_urgent, with_roots_of, within
from etcd_fleet.state.last_good import LastGoodStore


def without_held_parts(
    state_dir: str, resource: Resource, entries: Mapping[str, Entry], written: Collection[str]
) -> Mapping[str, Entry]:
    """Return the entries as hosts would take them after a write of these keys."""
    try:
        statuses = present_status(state_dir).resources
        running = VersionFile(StateFileOnDisk(state_dir, resource.name), resource, keeps_values=True).current
    except FilesError:  # The agent has never run, or the user may not read its state.
        return entries
    if running is None:
        return entries
    holds = tuple(
        part.as_part() for status in statuses if status.name == resource.name for part in status.held
    )
    return wanted_with_write(
        entries, running.entries, holds, written, replace(running, resource=resource).patterns
    )


def read_keys_of_group(config: AgentConfig, store: Store, resource: Resource) -> Snapshot:
    """Read the keys as a new host gets them: what its group has stopped has its last good value."""
    stored, settings = read_keys(config, store, resource), config.rollout
    if not settings.group or is_of_v2(stored):
        return stored
    records = _records_of(config, store, resource)
    try:
        return replace(stored, entries=_without_stopped(records, stored.entries))
    except PermissionDenied:  # A person's login need not be allowed to see the group.
        return stored
    except EtcdError as error:
        raise StoreError(f"store: {error}") from error


def read_last_good_keys(config: AgentConfig, store: Store, resource: Resource) -> Snapshot:
    """Read the keys with which a new host begins: the last good keys, and the present urgent keys.

    Raises EtcdError.
    """
    stored, records = store.read(resource.ranges), _records_of(config, store, resource)
    entries: Mapping[str, Entry] = stored.entries
    for root, versions in records.read_records(resource.ranges).last_good.items():
        if (good := records.read_entries(versions[0], stored.entries)) is not None:
            staged = split_urgent({**good, **stored.entries}, urgent_patterns(resource)).staged
            entries = with_keys_from(entries, good, within(staged, [root]))
    return replace(stored, entries=dict(sorted(entries.items())))


def _records_of(config: AgentConfig, store: Store, resource: Resource) -> LastGoodStore:
    paths = Paths(config.rollout.prefix, config.rollout.group)
    return LastGoodStore(store.client, paths, resource.name, config.rollout.last_good_prefix)


def _without_stopped(records: LastGoodStore, stored: Mapping[str, Entry]) -> Mapping[str, Entry]:
    """Return the entries without the held writes, and without those of a rollout that has failed."""
    rollout, good = records.read_whole_rollout(), dict(stored)
    failed = Change(keys=rollout.keys if rollout.is_open and rollout.cause else ())
    holds = (*records.read_held()[0].parts, HeldPart(changes=(failed,)))
    roots = {top for key in keys_of(holds) for top in tops_of(key)}
    for root, versions in records.read_records(roots).last_good.items():
        if (values := records.read_entries(versions[0], stored)) is not None:
            good = with_roots_of(good, values, [root])
    return wanted(stored, good, holds)
