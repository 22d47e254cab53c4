"""Prepares errors for the keys that agents write, which more people can read than the host's log. Pure."""

from __future__ import annotations

from etcd_agent.errors import SealedValueError
from etcd_agent.store.history import ACCEPT
from etcd_fleet.protocol.records import MAX_ERROR

SENSITIVE = "see the agent's log on the host: this resource is sensitive"
_REPLACED = f"another cluster answers, or an older copy of it. If that is meant: {ACCEPT}"


def public_error(error: str, *, sensitive: bool, is_store_replaced: bool) -> str:
    """Return an error as one short line; for a sensitive resource, a fixed text in its place."""
    if error and sensitive and not error.startswith(SealedValueError.LABEL):
        return _REPLACED if is_store_replaced else SENSITIVE
    return " ".join(error.split())[:MAX_ERROR]
