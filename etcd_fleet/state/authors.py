"""Looks up who has made a change, in the store's log."""

from __future__ import annotations

from contextlib import suppress

from etcd_client import Client, EtcdError, changelog
from etcd_client.admin.permissions import Span
from etcd_client.types import to_bytes
from etcd_fleet.protocol.records import Change


def find_write(client: Client, key: str, revision: int) -> Change | None:
    """Return the last write of a key up to a revision; None unless the store has it and lets us read it."""
    with suppress(EtcdError):
        if changelog.records_authors(client):
            for write in changelog.log(client, [Span(to_bytes(key))], max_revision=revision, keys_only=True):
                return Change(write.revision, (key,), write.user, write.note)
    return None
