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
    """Looks up the permit keys by which writers confirm that a large deletion is intended.

    ``promised`` has the keys that count as permitted because a previewed write would come with a permit.
    """

    client: Client
    promised: Collection[str] = ()

    def covered(self, gone: Mapping[str, int]) -> set[str] | None:
        """Return those of the deleted keys ``gone`` whose deletion a writer has confirmed with a permit.

        ``gone`` maps each key to the revision of the value that the host still has. Returns None if the host
        may not read the permits. Raises StoreError.
        """
        try:
            found = self.client.get_prefix(f"{DELETIONS}/", min_mod_revision=min(gone.values(), default=0))
        except PermissionDenied:
            return None
        except (EtcdError, ValueError) as error:  # ValueError: the password file is read for this call
            raise StoreError(f"store: {error}") from error
        return permitted(found.kvs, gone) | (gone.keys() & self.promised)
