"""The message for a store that was replaced by an older copy. Pure."""

from __future__ import annotations

from etcd_agent.model.results import Snapshot

ACCEPT = "etcd-py-agent accept-cluster"
"""Each refusal of a replaced store ends with this command."""


def replaced(snapshot: Snapshot, revision: int) -> str:
    """The message for keys that are older than ``revision``, which this host has already seen."""
    return (
        f"the store answers at revision {snapshot.revision}, but revision {revision} of the same cluster "
        f"({snapshot.cluster_id:x}) is known: it was restored from a backup, has lost writes, or lags. "
        f"To apply it as it is: {ACCEPT}"
    )
