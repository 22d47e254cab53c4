"""Prepares errors for the keys that agents write, which more people can read than the host's log. Pure."""

from __future__ import annotations

from etcd_agent.errors import fit_for_all, public_part
from etcd_agent.store.history import ACCEPT
from etcd_fleet.protocol.records import MAX_ERROR

SENSITIVE = "see the agent's log on the host: this resource is sensitive"
_REPLACED = f"another cluster answers, or an older copy of it. If that is meant: {ACCEPT}"


def public_error(error: str, *, sensitive: bool, is_store_replaced: bool) -> str:
    """Return an error as one short line; for a sensitive resource, only its public part."""
    if error and sensitive:
        error = _REPLACED if is_store_replaced else public_part(error) or SENSITIVE
    return fit_for_all(" ".join(error.split())[:MAX_ERROR])
