"""The tables of state.db, and how a revision is written as one number.

A change is identified by its main revision (one for each request that changed something) and its number
within that request. Both are packed into one integer: `main << 24 | sub`. This allows 16,777,216 changes in
one request and 549,755,813,887 requests in the life of a cluster.

revisions   one row for each change, append only; removed by compaction.
    revision    the packed revision
    previous    packed revision of the row that this one supersedes; 0 when the key did not exist
    value_size  bytes of the value; NULL: this row is a deletion (a tombstone)
    kv          the serialised mvccpb.KeyValue, value last; of a tombstone key and mod_revision only
    guard       the last byte of the row, never 0: a page of zeros, whose checksum is that of zeros
                (`extensions/checksums.py`), cannot be the end of a long row
current     the live keys; `revision` names the row of `revisions` that holds each.
history     former rows of `current`, each with the revision that superseded it in `superseded`.
            At main revision R a key is the row with revision <= R < superseded.
authors     time, user and note of the main revisions; removed by compaction.
leases, members, alarms, meta   small tables; `meta` has one row, which every commit updates.
users, user_roles, roles, role_permissions, auth   who may do what; `auth` has one row.
downgrade   one row: the version to which the cluster is being downgraded.
v2_nodes, v2_events     the tree of etcd's v2 API, which is separate from the keys, and its latest events.

The `show_*` views are for the sqlite3 shell: they show keys and values as text.
"""

from __future__ import annotations

from typing import Final

STATE_SCHEMA_VERSION: Final = 6
FIRST_VERSION_WITH_AUTH: Final = 3
FIRST_VERSION_WITH_V2: Final = 5

SUB_REVISION_BITS: Final = 24
MAX_CHANGES_PER_REVISION: Final = 1 << SUB_REVISION_BITS


def pack(main: int, sub: int = 0) -> int:
    """The packed revision of the `sub`-th change (from 0) of main revision `main`."""
    return main << SUB_REVISION_BITS | sub


def main_revision(packed: int) -> int:
    """The main revision of a packed one."""
    return packed >> SUB_REVISION_BITS


def last_of(main: int) -> int:
    """The greatest packed revision that `main` can have: the bound for reading at revision `main`."""
    return (main + 1 << SUB_REVISION_BITS) - 1


AUTH_SCHEMA: Final = """
-- `password_hash`: of bcrypt; empty for a user without a password. `valid_from`: the revision of the auth
-- store at which the user was created or got the present password; what was authenticated before it is void.
CREATE TABLE users (
    name TEXT NOT NULL PRIMARY KEY,
    password_hash TEXT NOT NULL,
    no_password INTEGER NOT NULL,
    valid_from INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

-- The role "root" can be granted without a row in `roles`.
CREATE TABLE user_roles (
    user TEXT NOT NULL,
    role TEXT NOT NULL,
    PRIMARY KEY (user, role)
) STRICT, WITHOUT ROWID;

CREATE TABLE roles (
    name TEXT NOT NULL PRIMARY KEY
) STRICT, WITHOUT ROWID;

-- `kind`: a number of authpb.Permission.Type. `id` keeps the order in which permissions were granted.
CREATE TABLE role_permissions (
    id INTEGER PRIMARY KEY,
    role TEXT NOT NULL,
    kind INTEGER NOT NULL,
    key BLOB NOT NULL,
    range_end BLOB NOT NULL,
    UNIQUE (role, key, range_end)
) STRICT;

-- `revision` counts the changes of these tables. `valid_from`: its value when authentication was last
-- disabled.
CREATE TABLE auth (
    id INTEGER PRIMARY KEY CHECK (id = 0),
    enabled INTEGER NOT NULL,
    revision INTEGER NOT NULL,
    valid_from INTEGER NOT NULL
) STRICT;
INSERT INTO auth VALUES (0, 0, 1, 0);
"""

DOWNGRADE_SCHEMA: Final = """
-- `target`: as "3.5.0"; empty if no downgrade is enabled.
CREATE TABLE downgrade (
    id INTEGER PRIMARY KEY CHECK (id = 0),
    target TEXT NOT NULL
) STRICT;
INSERT INTO downgrade VALUES (0, '');
"""

V2_SCHEMA: Final = """
-- The node parent/name; the parent of "/a" is "". `value`: NULL for a directory. `expires_ns`: nanoseconds
-- since 1970; 0: never.
CREATE TABLE v2_nodes (
    parent TEXT NOT NULL,
    name TEXT NOT NULL,
    value TEXT,
    created INTEGER NOT NULL,
    modified INTEGER NOT NULL,
    expires_ns INTEGER NOT NULL,
    PRIMARY KEY (parent, name)
) STRICT, WITHOUT ROWID;

CREATE INDEX v2_nodes_by_expiry ON v2_nodes (expires_ns, parent, name) WHERE expires_ns <> 0;

-- A ring: `slot` is the index of the event modulo the number of events that are kept. `kind` and `body`:
-- machine/v2/events.py. `nodes`: how many rows v2_nodes had after the event.
CREATE TABLE v2_events (
    slot INTEGER PRIMARY KEY,
    "index" INTEGER NOT NULL,
    kind INTEGER NOT NULL,
    path TEXT NOT NULL,
    nodes INTEGER NOT NULL,
    body BLOB NOT NULL
) STRICT;
"""

AUTHORS_SCHEMA: Final = """
-- A row holds for the main revisions from its own up to that of the next row, so that a client's changes
-- within a second need one row. `time`: seconds since 1970; 0: nothing is known.
CREATE TABLE authors (
    revision INTEGER PRIMARY KEY,
    time INTEGER NOT NULL,
    user TEXT NOT NULL,
    note TEXT NOT NULL
) STRICT;
"""

STATE_ADDITIONS: Final = {2: AUTH_SCHEMA, 3: DOWNGRADE_SCHEMA, 4: V2_SCHEMA, 5: AUTHORS_SCHEMA}
"""Version of the schema -> what the next version has in addition. Version 1 needs more:
`directory/upgrade.py`."""

STATE_SCHEMA: Final = (
    """
CREATE TABLE revisions (
    revision INTEGER PRIMARY KEY,
    previous INTEGER NOT NULL,
    value_size INTEGER,
    kv BLOB NOT NULL,
    guard INTEGER NOT NULL DEFAULT 90
) STRICT;

CREATE TABLE current (
    key BLOB NOT NULL PRIMARY KEY,
    revision INTEGER NOT NULL,
    create_revision INTEGER NOT NULL,
    version INTEGER NOT NULL,
    lease INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

CREATE INDEX current_by_lease ON current (lease, key) WHERE lease <> 0;

CREATE TABLE history (
    key BLOB NOT NULL,
    revision INTEGER NOT NULL,
    superseded INTEGER NOT NULL,
    create_revision INTEGER NOT NULL,
    version INTEGER NOT NULL,
    PRIMARY KEY (key, revision)
) STRICT, WITHOUT ROWID;

CREATE TABLE leases (
    id INTEGER PRIMARY KEY,
    ttl_s INTEGER NOT NULL
) STRICT;

-- Identifiers of members are 64 bits without a sign, so they are kept as etcd prints them: 16 hexadecimal
-- digits.
CREATE TABLE members (
    id TEXT NOT NULL PRIMARY KEY,
    name TEXT NOT NULL,
    peer_urls TEXT NOT NULL,
    client_urls TEXT NOT NULL,
    is_learner INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

CREATE TABLE removed_members (
    id TEXT NOT NULL PRIMARY KEY
) STRICT, WITHOUT ROWID;

CREATE TABLE alarms (
    member_id TEXT NOT NULL,
    alarm INTEGER NOT NULL,
    PRIMARY KEY (alarm, member_id)
) STRICT, WITHOUT ROWID;

-- compacted_revision -1: never compacted. Rows below it are removed in steps; compaction_position is the
-- packed revision at which the next step begins, and finished_compaction the revision that has been removed
-- completely.
CREATE TABLE meta (
    id INTEGER PRIMARY KEY CHECK (id = 0),
    applied_index INTEGER NOT NULL,
    applied_term INTEGER NOT NULL,
    revision INTEGER NOT NULL,
    compacted_revision INTEGER NOT NULL,
    finished_compaction INTEGER NOT NULL,
    compaction_position INTEGER NOT NULL,
    cluster_version TEXT NOT NULL
) STRICT;
INSERT INTO meta VALUES (0, 0, 0, 1, -1, -1, 0, '');

CREATE VIEW show_keys AS
    SELECT CAST(c.key AS TEXT) AS key,
           CAST(substr(r.kv, length(r.kv) - r.value_size + 1) AS TEXT) AS value,
           c.create_revision, c.revision >> 24 AS mod_revision, c.version, c.lease
    FROM current c JOIN revisions r ON r.revision = c.revision;

CREATE VIEW show_history AS
    SELECT CAST(h.key AS TEXT) AS key,
           CAST(substr(r.kv, length(r.kv) - r.value_size + 1) AS TEXT) AS value,
           h.create_revision, h.revision >> 24 AS mod_revision, h.version, h.superseded >> 24 AS superseded
    FROM history h JOIN revisions r ON r.revision = h.revision;

CREATE VIEW show_leases AS
    SELECT l.id, printf('%016x', l.id) AS hexadecimal, l.ttl_s,
           (SELECT count(*) FROM current c WHERE c.lease = l.id AND c.lease <> 0) AS keys
    FROM leases l;
"""
    + AUTH_SCHEMA
    + DOWNGRADE_SCHEMA
    + V2_SCHEMA
    + AUTHORS_SCHEMA
)
