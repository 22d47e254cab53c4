"""Reads and writes a group's policy. Every function raises EtcdError.

The policy stands beside the group's keys, where agents may only read it. Among those keys is a copy: its
change wakes the coordinator, and it serves all who may read the group and nothing else.
"""

from __future__ import annotations

from etcd_client import Client, KeyValue, compare, ops
from etcd_fleet.protocol.codec import dump, load
from etcd_fleet.protocol.group_policy import GroupPolicy
from etcd_fleet.protocol.paths import Paths


def policy_in(kv: KeyValue | None) -> GroupPolicy | None:
    """Return the policy in a key as it was read; None if the key does not exist."""
    return load(GroupPolicy, kv.value) if kv else None


def write_policy(client: Client, paths: Paths, policy: GroupPolicy, *, replaces: int, note: str = "") -> bool:
    """Write the policy and its copy. Returns False if the stored one is not that of revision ``replaces``."""
    writes = [ops.put(key, dump(policy)) for key in (paths.policy, paths.policy_copy)]
    return client.txn([compare.mod_revision(paths.policy) == replaces], writes, note=note).succeeded
