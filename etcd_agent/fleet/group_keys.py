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
    """Read a resource's keys from the store, leaving out the writes that the host's rollout group holds.

    A key with a held write gets its last good value, as it would on a host that joins the group.
    """
    return without_held_writes(config, store, resource, read_keys(config, store, resource))


def without_held_writes(config: AgentConfig, store: Store, resource: Resource, stored: Snapshot) -> Snapshot:
    """Return a copy of the keys ``stored`` in which each key with a held write has its last good value.

    ``stored`` has the resource's keys as read from the store. It is returned unchanged if the host is in no
    rollout group, if the keys are from the v2 API, or if the user may not read the group's records. Raises
    StoreError.
    """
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
    """Read a resource's keys with the values that they have in the last good state of the host's group.

    Urgent keys have their current values. So have all keys if the group has not completed a
    rollout yet. Raises EtcdError.
    """
    stored, state = store.read(resource.ranges), _read_log(config, store, resource)
    if not state.log.stable:
        return stored
    staged = within(split_urgent(stored.entries, urgent_patterns(resource)).staged, state.bases)
    stable = dict.fromkeys(staged, 0) | state.log.staged(merged(state.bases)) | state.log.left_out_of(())
    return _with_puts(config, store, resource, stored, state, stable)


def _read_log(config: AgentConfig, store: Store, resource: Resource) -> ResourceState:
    """Read the log in which the group's coordinator records the writes to a resource's keys.

    The result also has the revisions that the keys had before the logged writes. The status records of the
    group's hosts are not read.
    """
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
    """Return a copy of the keys ``stored`` in which some keys are set back to earlier values.

    ``puts`` maps each of those keys to the revision that wrote the wanted value, or to 0 to remove the key. A
    key stays as it is if that value can no longer be found. ``state`` has the group's log of writes, which
    tells where to look in the store's history.
    """
    paths, puts = Paths(config.rollout.prefix, config.rollout.group), within(puts, resource.ranges)
    values = ValueStore(store.client, paths, resource.name, config.rollout.last_good_prefix)
    at = [state.log.revision, *(write.revision - 1 for write in state.log.pending)]
    found = values.find({key: each for key, each in puts.items() if each}, resource.ranges, at=at)
    entries = with_keys_from(stored.entries, found, {key for key in puts if key in found or not puts[key]})
    return replace(stored, entries=dict(sorted(entries.items())))
