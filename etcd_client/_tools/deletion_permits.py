"""Permits: the keys by which a writer tells the hosts that its deletion of many keys is meant. Pure.

A permit is written with the deletion, and stays, so that a host finds it however late it looks. It has hashes
of the names of the deleted keys. It covers only keys of its own folder, and only values that are older than
itself: a key that is created again is guarded again.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256

from etcd_client._tools.guard import FEW_DELETIONS
from etcd_client._tools.proposal_format import folder_of
from etcd_client.changeset import MAX_CHANGES, KeyChange
from etcd_client.internal_keys import DELETIONS, PREFIXES
from etcd_client.types import KeyValue, to_bytes

_TOP = DELETIONS.encode()


def permits_for(changes: Iterable[KeyChange]) -> list[KeyChange]:
    """Return the puts of the permit keys which tell the hosts that the deletions in these changes are
    intended.

    Returns none if so few keys are deleted that no host would refuse that.
    """
    deleted = [each for each in changes if each.value is None and _may_be_followed(each.key)]
    if len(deleted) <= FEW_DELETIONS:
        return []
    return [_permit(deleted[start : start + MAX_CHANGES]) for start in range(0, len(deleted), MAX_CHANGES)]


def permitted(permits: Iterable[KeyValue], revisions: Mapping[str, int]) -> set[str]:
    """Return the keys of `revisions` whose deletion one of the `permits` confirms.

    `revisions` maps each deleted key to the revision of the value that a host still has. A permit covers only
    values that are older than itself.
    """
    keys = {_hash(to_bytes(key)): key for key in revisions}
    found = set()
    for permit in permits:
        folder = folder_of([permit.key]).removeprefix(_TOP)
        for key in (keys[name] for name in permit.value.split() if name in keys):
            if revisions[key] < permit.mod_revision and to_bytes(key).startswith(folder):
                found.add(key)
    return found


def _may_be_followed(key: bytes) -> bool:
    return key.startswith(b"/") and not key.startswith(PREFIXES)


def _permit(deleted: Sequence[KeyChange]) -> KeyChange:
    """Return the put of one permit key that lists the hashes of these deleted keys.

    Each permit gets a unique name, because a host that was offline still needs the earlier ones.
    """
    name = _hash(repr([(each.key, each.mod_revision) for each in deleted]).encode())
    keys = [each.key for each in deleted]
    return KeyChange(_TOP + folder_of(keys) + name, b" ".join(map(_hash, keys)))


def _hash(name: bytes) -> bytes:
    return sha256(name).hexdigest()[:12].encode()
