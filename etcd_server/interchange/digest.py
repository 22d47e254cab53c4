"""The digest of a state that `load.py` has written, from which a restored cluster gets its ID.

It covers all that clients can see, and nothing that depends on the source file: the layout of its pages, the
member that wrote it, its raft index, the progress of a compaction.

Invariant: the digest of a state is the same in every version, or hosts with different versions could not
restore one cluster. So the statements name their columns, and a new table counts only if it has rows.
"""

from __future__ import annotations

import hashlib
from contextlib import closing

from etcd_server.storage.directory.files import connect_read_only
from etcd_server.storage.errors import translated

_PARTS = {
    "meta": "SELECT revision, compacted_revision FROM meta",
    # `current` and `history` follow from these rows.
    "keys": "SELECT revision, value_size, kv FROM revisions ORDER BY revision",
    "leases": "SELECT id, ttl_s FROM leases ORDER BY id",
    "auth": "SELECT enabled, revision FROM auth",
    "users": "SELECT name, password_hash, no_password FROM users ORDER BY name",
    "user roles": "SELECT user, role FROM user_roles ORDER BY user, role",
    "roles": "SELECT name FROM roles ORDER BY name",
    "permissions": "SELECT role, key, range_end, kind FROM role_permissions ORDER BY role, key, range_end",
    "v2 nodes": "SELECT parent, name, value, created, modified, expires_ns FROM v2_nodes"
    " ORDER BY parent, name",
    "v2 events": 'SELECT "index", kind, path, body FROM v2_events ORDER BY slot',
    "authors": "SELECT revision, time, user, note FROM authors ORDER BY revision",
}


def digest_of(state_path: str) -> bytes:
    """The SHA-256 of the state in a file that nothing else uses. Raises StorageError."""
    digest = hashlib.sha256()
    with translated(state_path), closing(connect_read_only(state_path)) as connection:
        for name, statement in _PARTS.items():
            label = _encoded(name)
            for row in connection.execute(statement):
                digest.update(label + b"".join(map(_encoded, row)))
    return digest.digest()


def _encoded(value: int | str | bytes | None) -> bytes:
    """No value's encoding is the beginning of another one."""
    if isinstance(value, int):
        return b"%d;" % value
    if value is None:
        return b";"
    data = value.encode() if isinstance(value, str) else value
    return b"%d:%s" % (len(data), data)
