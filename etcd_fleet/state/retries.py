"""The requests by which a writer sends stopped writes out again, with its own write.

A request is a key: ``RETRIES``, followed by a key of the stopped write. It is put in the transaction of the
new write, and it stays, so a host finds it however late it looks. It ends only a stop that is older.

Its value is empty, or lists sealed keys with spaces between them, quoted as in a URL. It then counts only if
its transaction gave one of them a new secret. The writer cannot tell that, because it has no private key.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from urllib.parse import unquote_to_bytes

from etcd_client import Client, KeyValue
from etcd_client.errors import OutOfRange, PermissionDenied
from etcd_client.internal_keys import RETRIES
from etcd_fleet.protocol.entries import Entry, entries_of, key_text

Differs = Callable[[str, Entry, Entry], bool]
"""Gets a key with its old and its new value, and says whether they are known to be different secrets."""


def read_retries(client: Client, after: int, revision: int, differs: Differs) -> dict[str, int]:
    """Read the requests to retry stopped writes, up to ``revision``; none if the user may not read them.

    The result maps a key of each stopped write to the revision of the request. Requests up to the revision
    ``after`` are left out, so that the secrets of old ones are not compared again and again.
    """
    with suppress(PermissionDenied):
        found = client.get_prefix(f"{RETRIES}/", max_mod_revision=revision).kvs
        recent = (kv for kv in found if kv.mod_revision > after)
        valid = (kv for kv in recent if not kv.value or _has_new_secret(client, kv, differs))
        return {key_text(kv.key).removeprefix(RETRIES): kv.mod_revision for kv in valid}
    return {}


def _has_new_secret(client: Client, request: KeyValue, differs: Differs) -> bool:
    """Whether the history shows that the request's transaction changed the secret of a key that it lists."""
    revision = request.mod_revision
    for key in map(unquote_to_bytes, request.value.split()):
        with suppress(OutOfRange, PermissionDenied):
            old, new = (entries_of([client.range(key, revision=at).kvs]) for at in (revision - 1, revision))
            if any(differs(name, old[name], new[name]) for name in old.keys() & new.keys()):
                return True
    return False
