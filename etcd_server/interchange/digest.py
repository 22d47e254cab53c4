"""The digest of a state that `load.py` has written, from which a restored cluster gets its ID.

It covers all that clients can see, and nothing that depends on the source file: the layout of its pages, the
member that wrote it, its raft index, the progress of a compaction.

Invariant: the digest of a state is the same in every version, or hosts with different versions could not
restore one cluster. So the statements name their columns, and a new table counts only if it has rows.
The extension encodes the rows (rows/src/digest.rs).
"""

from __future__ import annotations

import hashlib
from contextlib import closing
from typing import Any

from etcd_server.storage.directory.files import connect_read_only
from etcd_server.storage.errors import translated
from etcd_server.storage.extensions.rows import load_extension

_PARTS = {
    "meta": ("revision, compacted_revision", "meta", "id"),
    # `current` and `history` follow from these rows.
    "keys": ("revision, value_size, kv", "revisions", "revision"),
    "leases": ("id, ttl_s", "leases", "id"),
    "auth": ("enabled, revision", "auth", "id"),
    "users": ("name, password_hash, no_password", "users", "name"),
    "user roles": ("user, role", "user_roles", "user, role"),
    "roles": ("name", "roles", "name"),
    "permissions": ("role, key, range_end, kind", "role_permissions", "role, key, range_end"),
    "v2 nodes": ("parent, name, value, created, modified, expires_ns", "v2_nodes", "parent, name"),
    "v2 events": ('"index", kind, path, body', "v2_events", "slot"),
    "authors": ("revision, time, user, note", "authors", "revision"),
}
"""Label -> columns, table, order."""


def digest_of(state_path: str) -> bytes:
    """The SHA-256 of the state in a file that nothing else uses. Raises StorageError."""
    digest = hashlib.sha256()
    with translated(state_path), closing(connect_read_only(state_path)) as connection:
        load_extension(connection)
        cursor: Any = connection.cursor()
        for label, (columns, table, order) in _PARTS.items():
            # Without LIMIT, SQLite may drop the order of a subquery.
            rows = f"SELECT {columns} FROM {table} ORDER BY {order} LIMIT -1"
            statement = f"SELECT digest_take() FROM ({rows}) WHERE digest_add(?, {columns})"
            for (part,) in cursor.execute(statement, (label,)):
                digest.update(part)
        digest.update(cursor.execute("SELECT digest_take()").get)
    return digest.digest()
