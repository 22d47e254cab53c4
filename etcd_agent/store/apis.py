"""Which API the keys of a snapshot are from, with ``backend = "etcd"``. Pure.

That setting once meant the keys of v3, and means those of v2 as in confd. So a resource gets its v2 keys if
it has any, otherwise its v3 keys. If the store refuses to list those, it gets the empty list of v2.
"""

from __future__ import annotations

from collections.abc import Collection

from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import Backend

V2_MARK = 2 << 64
"""Added to the cluster's ID, because the index of its v2 keys must not be compared with its revision."""


def is_of_v2(snapshot: Snapshot) -> bool:
    return bool(snapshot.cluster_id & V2_MARK)


def is_same_cluster(one: int, other: int) -> bool:
    """Whether two IDs are those of one cluster, in either API."""
    return one | V2_MARK == other | V2_MARK


def may_change_api(backend: Backend, snapshot: Snapshot, cluster_id: int, keys: Collection[str]) -> bool:
    """Whether the snapshot may follow ``keys`` of the other API of its cluster without an operator.

    It may if there were no keys, or if neither API has any now. Other keys never replace keys by themselves.
    """
    if backend.type != "etcd" or snapshot.cluster_id ^ V2_MARK != cluster_id:
        return False
    return not keys or not (snapshot.entries or is_of_v2(snapshot))


def warnings(backend: Backend, snapshot: Snapshot) -> tuple[str, ...]:
    """What the operator must know if the keys are not simply those of v2."""
    if backend.type != "etcd" or not snapshot.cluster_id or is_of_v2(snapshot) == bool(snapshot.entries):
        return ()
    if is_of_v2(snapshot):
        return ('backend "etcd": there are no v2 keys, and the store refuses to list the v3 keys',)
    return (
        'backend "etcd" means the v2 API, but there are only v3 keys; these are used. '
        'Set [backend] type = "etcdv3" in agent.toml',
    )
