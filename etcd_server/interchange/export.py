"""Writes the state as a snapshot file of etcd: a bbolt file, followed by its SHA-256.

All is read in one transaction, so the file holds the state of one revision, however long it takes. The
history that is not compacted is included, so a member of etcd that starts from the file has the same HashKV.

`python -m etcd_server.interchange.export STATE-DB DESCRIPTOR VERSION` writes to an open file. The server runs
it as a process, because Python would delay the requests of clients if it ran in a thread. Its standard input
is empty, or has the key of the state and that for the file.

Between an upgrade of the package and its restart, a member of an earlier release starts this program. So its
name, its arguments and its output must stay as they are, and it reads the state in each earlier format.
"""

from __future__ import annotations

import hashlib
import json
import os
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from typing import BinaryIO

import apsw

from etcd_server.api.proto import auth_pb2, lease_pb2, rpc_pb2
from etcd_server.interchange import authors, buckets, v2
from etcd_server.machine.v2.users import V2Users
from etcd_server.storage.bolt import writer
from etcd_server.storage.directory.files import abandon, connect
from etcd_server.storage.directory.upgrade import show_missing_tables
from etcd_server.storage.encryption import DataKey, use_key
from etcd_server.storage.errors import StorageError, translated
from etcd_server.storage.schema import STATE_ADDITIONS, last_of
from etcd_server.storage.tables.auth import AuthTables
from etcd_server.storage.tables.changes import ChangeTables
from etcd_server.storage.tables.limit import ReadLimit
from etcd_server.storage.tables.small import Meta, SmallTables
from etcd_server.storage.tables.v2 import V2Tables

Item = tuple[bytes, bytes]

_CACHE_BYTES = 4 << 20
_STEP_BYTES = 64 * 1024
"""Small, because `pacing.py` cannot interrupt a write or a hash."""


class ParentEnded(Exception):
    """The process that wants the file has ended."""


def write(state_path: str, file: BinaryIO, storage_version: str, *, for_client: bool = False) -> int:
    """Write the committed state to an empty file; returns its size without the SHA-256, in bytes.

    storage_version: the release of etcd whose layout the file has, "3.6.0". for_client: leave out the tree
    of the v2 API if it needs a login and the RPCs need none; standard error says so.
    Raises StorageError, OSError.
    """
    with translated(state_path):
        connection = connect(state_path, synchronous="NORMAL", cache_size_bytes=_CACHE_BYTES)
        try:
            # If the server has ended meanwhile, its next start has to find the journal.
            connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
            show_missing_tables(connection, STATE_ADDITIONS)
            connection.execute("BEGIN")
            content = _buckets(connection, storage_version, for_client)
            size_bytes = writer.write(file, content, connection, partial(_check_parent, os.getppid()))
        finally:
            abandon(connection)
    file.flush()
    digest = hashlib.sha256()
    file.seek(0)
    while chunk := file.read(_STEP_BYTES):
        digest.update(chunk)
    file.write(digest.digest())
    file.flush()
    return size_bytes


def _buckets(
    connection: apsw.Connection, storage_version: str, for_client: bool
) -> Iterator[tuple[bytes, writer.Items]]:
    """All buckets, in the order of their names."""
    small, auth = SmallTables(connection), AuthTables(connection)
    meta = small.meta()
    yield buckets.ALARM, _alarms(small)
    yield buckets.AUTH, _auth(auth)
    yield buckets.AUTH_ROLES, _roles(auth)
    yield buckets.AUTH_USERS, _users(auth)
    if (changes := ChangeTables(connection)).last_author() is not None:
        yield buckets.AUTHORS, authors.items_of(changes, meta)
    yield buckets.CLUSTER, [(buckets.CLUSTER_VERSION, (meta.cluster_version or storage_version).encode())]
    yield buckets.KEY, writer.Revisions(last_of(meta.revision))
    yield buckets.LEASE, _leases(small)
    yield buckets.MEMBERS, _members(small)
    yield (
        buckets.MEMBERS_REMOVED,
        sorted((_hexadecimal(each), b"removed") for each in small.removed_members()),
    )
    yield buckets.META, _meta(small, meta, storage_version)
    tree = V2Tables(connection, ReadLimit(connection))
    if for_client and V2Users(tree).enabled and not auth.meta().enabled:
        print(
            "it lacks the tree of the v2 API, whose users are enabled and those of the RPCs are not",
            file=sys.stderr,
        )
        return
    yield from v2.items_of(tree).items()


def _check_parent(parent_id: int) -> None:
    """Raises ParentEnded when the process that has started this one has ended."""
    if os.getppid() != parent_id:
        raise ParentEnded


def _leases(small: SmallTables) -> list[Item]:
    # The keys are unsigned numbers.
    return sorted(
        (buckets.NUMBER.pack(number % (1 << 64)), lease_pb2.Lease(ID=number, TTL=ttl_s).SerializeToString())
        for number, ttl_s in small.leases()
    )


def _alarms(small: SmallTables) -> list[Item]:
    raised = (
        rpc_pb2.AlarmMember(memberID=member_id, alarm=alarm)  # type: ignore[arg-type]
        for alarm, member_id in small.alarms()
    )
    return sorted((alarm.SerializeToString(deterministic=True), b"") for alarm in raised)


def _hexadecimal(member_id: int) -> bytes:
    return f"{member_id:x}".encode()


def _members(small: SmallTables) -> list[Item]:
    found = []
    for member in small.members():
        fields: dict[str, object] = {"id": member.member_id, "peerURLs": member.peer_urls}
        if member.is_learner:
            fields["isLearner"] = True
        if member.name:
            fields["name"] = member.name
        if member.client_urls:
            fields["clientURLs"] = member.client_urls
        found.append((_hexadecimal(member.member_id), _json(fields)))
    return sorted(found)


def _json(fields: dict[str, object]) -> bytes:
    return json.dumps(fields, separators=(",", ":")).encode()


def _auth(auth: AuthTables) -> list[Item]:
    meta = auth.meta()
    return [
        (buckets.AUTH_ENABLED, bytes([meta.enabled])),
        (buckets.AUTH_REVISION, buckets.NUMBER.pack(meta.revision)),
    ]


def _roles(auth: AuthTables) -> Iterator[Item]:
    for name in auth.roles():
        permissions = [
            auth_pb2.Permission(permType=kind, key=key, range_end=range_end)  # type: ignore[arg-type]
            for kind, key, range_end in auth.permissions(name)
        ]
        role = auth_pb2.Role(name=name.encode(), keyPermission=permissions)
        yield name.encode(), role.SerializeToString(deterministic=True)


def _users(auth: AuthTables) -> Iterator[Item]:
    for name in auth.users():
        row = auth.user(name)
        assert row is not None, "a user of the same transaction"
        user = auth_pb2.User(
            name=name.encode(),
            password=row.password_hash.encode(),
            roles=auth.roles_of(name),
            options=auth_pb2.UserAddOptions(no_password=row.no_password),
        )
        yield name.encode(), user.SerializeToString(deterministic=True)


def _meta(small: SmallTables, meta: Meta, storage_version: str) -> list[Item]:
    members = small.members()
    conf_state: dict[str, object] = {"voters": [each.member_id for each in members if not each.is_learner]}
    learners = [each.member_id for each in members if each.is_learner]
    if learners:
        conf_state["learners"] = learners
    conf_state["auto_leave"] = False
    found = [(buckets.CONF_STATE, _json(conf_state))]
    found.append((buckets.CONSISTENT_INDEX, buckets.NUMBER.pack(meta.applied_index)))
    # A compaction that is not finished is continued by the etcd that starts from the file.
    if meta.finished_compaction > 0:
        found.append((buckets.FINISHED_COMPACTION, _revision(meta.finished_compaction)))
    if meta.compacted_revision > 0:
        found.append((buckets.SCHEDULED_COMPACTION, _revision(meta.compacted_revision)))
    found.append((buckets.STORAGE_VERSION, storage_version.encode()))
    found.append((buckets.TERM, buckets.NUMBER.pack(meta.applied_term)))
    return found


def _revision(main: int) -> bytes:
    return buckets.REVISION.pack(main, b"_", 0)


def _opened(descriptor: int, state_path: str, keys: Sequence[str]) -> BinaryIO:
    """The file to write. keys: of the state and for the file, in hexadecimal digits; empty: no encryption."""
    if not keys:
        return os.fdopen(descriptor, "r+b", buffering=_STEP_BYTES)
    from etcd_server.storage.cipher_file import open_encrypted

    key, file_key = (DataKey(bytes.fromhex(digits)) for digits in keys)
    use_key([os.path.dirname(state_path)], key)
    return open_encrypted(descriptor, file_key, _STEP_BYTES)


def main() -> int:
    """Write the file that the arguments name; its size is the line on standard output, an error or a warning
    the one on standard error."""
    state_path, descriptor, storage_version = sys.argv[1:]
    try:
        with _opened(int(descriptor), state_path, sys.stdin.read().split()) as file:
            print(write(state_path, file, storage_version, for_client=True), flush=True)
    except ParentEnded:
        return 1
    except (StorageError, OSError) as error:
        print(" ".join(str(error).split()), file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
