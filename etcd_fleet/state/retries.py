"""The requests by which a writer sends stopped writes out again, with its own write.

A request is an empty key: ``RETRIES``, followed by a key of the stopped write. It is put in the transaction
of the new write, and it stays, so a host finds it however late it looks. It ends only a stop that is older.
"""

from __future__ import annotations

from contextlib import suppress

from etcd_client import Client
from etcd_client.errors import PermissionDenied
from etcd_client.internal_keys import RETRIES
from etcd_fleet.protocol.entries import key_text


def read_retries(client: Client, revision: int) -> dict[str, int]:
    """Read the requests to retry stopped writes, up to ``revision``; none if the user may not read them.

    The result maps a key of each stopped write to the revision of the request.
    """
    with suppress(PermissionDenied):
        found = client.get_prefix(f"{RETRIES}/", keys_only=True, max_mod_revision=revision)
        return {key_text(kv.key).removeprefix(RETRIES): kv.mod_revision for kv in found.kvs}
    return {}
