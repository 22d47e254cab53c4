"""Asks the store which deletions their writers have permitted (etcd_client/_tools/deletion_permits.py).

Only a guard that is about to refuse a loss of keys asks, so ordinary passes send no request.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from etcd_agent.errors import StoreError
from etcd_client import Client, EtcdError, PermissionDenied
from etcd_client._tools.deletion_permits import permitted
from etcd_client.internal_keys import DELETIONS

UNREADABLE = (
    f"the agent's user may not read {DELETIONS}/, where a writer states that a deletion is meant: run "
    "`etcd-pyctl upgrade`, or grant what `etcd-py-agent roles` prints"
)


@dataclass(frozen=True, slots=True)
class Permits:
    """The permits in a store. ``promised``: the keys that a previewed write would delete with a permit."""

    client: Client
    promised: Collection[str] = ()

    def covered(self, gone: Mapping[str, int]) -> set[str] | None:
        """Return the keys with a permit, or None if permits may not be read. Raises StoreError.

        ``gone`` has the revision of each value that the host has and the store lacks.
        """
        try:
            found = self.client.get_prefix(f"{DELETIONS}/", min_mod_revision=min(gone.values(), default=0))
        except PermissionDenied:
            return None
        except (EtcdError, ValueError) as error:  # ValueError: the password file is read for this call
            raise StoreError(f"store: {error}") from error
        return permitted(found.kvs, gone) | (gone.keys() & self.promised)
