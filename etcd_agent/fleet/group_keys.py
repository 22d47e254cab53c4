"""Reads the values that a rollout group states, for a host that takes no part in its rollouts."""

from __future__ import annotations

from dataclasses import replace
from itertools import chain

from etcd_agent.errors import StoreError
from etcd_agent.model.definitions import urgent_patterns
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.apis import is_of_v2
from etcd_agent.store.follower import Store
from etcd_agent.store.layers import read_keys
from etcd_client import EtcdError, PermissionDenied, ops
from etcd_fleet.protocol.entries import Revisions, with_keys_from
from etcd_fleet.protocol.group_log import merged
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.subtrees import split_urgent, within
from etcd_fleet.state.batches import read_all
from etcd_fleet.state.group import Group, ResourceState
from etcd_fleet.state.values import ValueStore


def read_keys_of_group(config: AgentConfig, store: Store, resource: Resource) -> Snapshot:
    """Read the keys as a new host gets them: what its group has stopped has its last good value."""
    return without_held_writes(config, store, resource, read_keys(config, store, resource))


def without_held_writes(config: AgentConfig, store: Store, resource: Resource, stored: Snapshot) -> Snapshot:
    """Return the keys with the last good values of those that the group holds. Raises StoreError."""
    if not config.rollout.group or is_of_v2(stored):
        return stored
    try:
        state = _read_log(config, store, resource)
        held = state.log.left_out_of(state.log.free) if state.log.stable else {}
        return _with_puts(config, store, resource, stored, state, held)
    except PermissionDenied:  # A person's login need not be allowed to see the group.
        return stored
    except EtcdError as error:
        raise StoreError(f"store: {error}") from error


def read_last_good_keys(config: AgentConfig, store: Store, resource: Resource) -> Snapshot:
    """Read the keys with which a new host begins: the last good keys, and the present urgent keys.

    Raises EtcdError.
    """
    stored, state = store.read(resource.ranges), _read_log(config, store, resource)
    if not state.log.stable:
        return stored
    staged = within(split_urgent(stored.entries, urgent_patterns(resource)).staged, state.bases)
    stable = dict.fromkeys(staged, 0) | state.log.staged(merged(state.bases)) | state.log.left_out_of(())
    return _with_puts(config, store, resource, stored, state, stable)


def _read_log(config: AgentConfig, store: Store, resource: Resource) -> ResourceState:
    """Read the resource's log and its bases, without the records of the group's hosts."""
    paths = Paths(config.rollout.prefix, config.rollout.group)
    reads = [ops.get(paths.log(resource.name)), ops.get_prefix(paths.base(resource.name, ""))]
    return Group(paths, chain.from_iterable(read_all(store.client, reads))).resources[resource.name]


def _with_puts(
    config: AgentConfig,
    store: Store,
    resource: Resource,
    stored: Snapshot,
    state: ResourceState,
    puts: Revisions,
) -> Snapshot:
    """Return the keys with the puts of these revisions, where 0 is none. A lost put changes nothing."""
    paths, puts = Paths(config.rollout.prefix, config.rollout.group), within(puts, resource.ranges)
    values = ValueStore(store.client, paths, resource.name, config.rollout.last_good_prefix)
    at = [state.log.revision, *(write.revision - 1 for write in state.log.pending)]
    found = values.find({key: each for key, each in puts.items() if each}, resource.ranges, at=at)
    entries = with_keys_from(stored.entries, found, {key for key in puts if key in found or not puts[key]})
    return replace(stored, entries=dict(sorted(entries.items())))
