"""The content of etcd's database: its buckets and their keys (etcd: server/storage/schema).

bucket             key -> value
key                revision (8 bytes, "_", 8 bytes; "t" after that of a deletion) -> mvccpb.KeyValue
lease              ID (8 bytes) -> leasepb.Lease, whose first fields are those of LeaseGrantResponse
alarm              etcdserverpb.AlarmMember -> nothing
members            ID in hexadecimal -> member as JSON
members_removed    ID in hexadecimal -> "removed"
cluster            "clusterVersion" -> version
auth               "authEnabled" -> one byte, "authRevision" -> 8 bytes
authUsers          name -> authpb.User
authRoles          name -> authpb.Role
meta               index and term of the last applied entry, progress of the compaction, voters, version
authors            only of etcd-py: see `authors.py`
v2Events, v2Nodes  only of etcd-py: see `v2.py`
"""

from __future__ import annotations

from struct import Struct
from typing import Final

ALARM: Final = b"alarm"
AUTH: Final = b"auth"
AUTH_ROLES: Final = b"authRoles"
AUTH_USERS: Final = b"authUsers"
AUTHORS: Final = b"authors"
CLUSTER: Final = b"cluster"
KEY: Final = b"key"
LEASE: Final = b"lease"
MEMBERS: Final = b"members"
MEMBERS_REMOVED: Final = b"members_removed"
META: Final = b"meta"
V2_EVENTS: Final = b"v2Events"
V2_NODES: Final = b"v2Nodes"

AUTH_ENABLED: Final = b"authEnabled"
AUTH_REVISION: Final = b"authRevision"
CLUSTER_VERSION: Final = b"clusterVersion"
CONF_STATE: Final = b"confState"
CONSISTENT_INDEX: Final = b"consistent_index"
FINISHED_COMPACTION: Final = b"finishedCompactRev"
SCHEDULED_COMPACTION: Final = b"scheduledCompactRev"
STORAGE_VERSION: Final = b"storageVersion"
TERM: Final = b"term"

NUMBER: Final = Struct(">Q")
REVISION: Final = Struct(">QcQ")
"""Main revision, "_", number within it."""
