"""Reads the state from a database file of etcd, and writes it as state.db.

Keys with their revisions and history, leases, users and roles are taken over, and from a file of etcd-py the
tree of the v2 API. Members and alarms are not: the loaded state belongs to a new cluster.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TypeVar

import apsw
from google.protobuf.message import DecodeError, Message

from etcd_server.api.proto import auth_pb2, lease_pb2
from etcd_server.interchange import buckets, v2
from etcd_server.interchange.authors import load_authors
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.bulk import load_keys, new_state
from etcd_server.storage.errors import StorageError, UnknownFormat
from etcd_server.storage.extensions.rows import rejections_as
from etcd_server.storage.schema import pack
from etcd_server.storage.tables.auth import AuthMeta, AuthTables, PermissionRow, UserRow
from etcd_server.storage.tables.changes import ChangeTables
from etcd_server.storage.tables.limit import ReadLimit
from etcd_server.storage.tables.small import MemberRow, SmallTables
from etcd_server.storage.tables.v2 import V2Tables

_Message = TypeVar("_Message", bound=Message)
_EVERYTHING = (1 << 39) - 2
"""The highest main revision."""
_HIGHEST_LOADED = 1 << 38
"""Leaves as many revisions for new changes."""


@dataclass(frozen=True, slots=True)
class Loaded:
    """What was taken over. compacted_revision: -1 if nothing is compacted."""

    revision: int
    compacted_revision: int
    keys: int
    leases: int
    users: int


class Source:
    """A database file of etcd, as rows of this project. Every method raises DamagedFile, DiskFailed."""

    def __init__(self, file: BoltFile) -> None:
        """Raises UnknownFormat if the file has no buckets of etcd v3."""
        self.file = file
        if buckets.KEY not in file.buckets():
            raise UnknownFormat(f"{file.path}: not a database of etcd v3: it has no bucket 'key'")
        self.meta = dict(file.items(buckets.META))
        self.revision = 1
        """The highest revision that `leaves` has returned so far."""

    @property
    def compacted_revision(self) -> int:
        """The compacted revision, also if etcd has not finished the compaction; -1 for none."""
        found = [-1]
        for name in (buckets.FINISHED_COMPACTION, buckets.SCHEDULED_COMPACTION):
            if name in self.meta:
                found.append(self._main_revision(self.meta[name]))
        return max(found)

    @property
    def applied_index(self) -> int:
        """The index of the last entry of etcd's log whose effect the file has."""
        return int.from_bytes(self.meta.get(buckets.CONSISTENT_INDEX, b""), "big")

    def leaves(self) -> Iterator[bytes]:
        """All changes of keys, in order, as arguments of the extension's table `leaf_changes`."""
        for pages, last_key in self.file.leaves(buckets.KEY):
            if last_key is not None:
                self.revision = self._main_revision(last_key)
            yield pages

    def _main_revision(self, name: bytes) -> int:
        """The main revision of a key in the bucket "key"."""
        [(main,)] = self.file.select("SELECT main_revision_of(?)", name)
        return int(main)

    def leases(self) -> list[tuple[int, int]]:
        """(ID, TTL in seconds)."""
        found = [self._parsed(lease_pb2.Lease, value) for _, value in self.file.items(buckets.LEASE)]
        return [(lease.ID, lease.TTL) for lease in found]

    def users(self) -> list[auth_pb2.User]:
        return [self._parsed(auth_pb2.User, value) for _, value in self.file.items(buckets.AUTH_USERS)]

    def roles(self) -> list[auth_pb2.Role]:
        return [self._parsed(auth_pb2.Role, value) for _, value in self.file.items(buckets.AUTH_ROLES)]

    def auth(self) -> tuple[bool, int]:
        """Whether authentication is enabled, and the revision of users and roles."""
        found = dict(self.file.items(buckets.AUTH))
        number = found.get(buckets.AUTH_REVISION, b"")
        revision = int.from_bytes(number, "big") if len(number) == 8 else 1
        return found.get(buckets.AUTH_ENABLED) == b"\1", max(revision, 1)

    def _parsed(self, kind: type[_Message], value: bytes) -> _Message:
        try:
            return kind.FromString(value)
        except DecodeError as error:
            raise self.file.damage(f"a {kind.__name__.lower()} cannot be read") from error


def load(source: Source, path: str, members: Sequence[MemberRow], bump_revision: int = 0) -> Loaded:
    """Write a new state.db at `path` that holds the state of `source` and belongs to these members.

    bump_revision: how much to increase the revision. If it is positive, all earlier revisions are compacted,
    so watchers that have seen later ones start again. The state is that after entry `len(members)` of a new
    log, whose term is 1. The file is not synced. Raises StorageError; then there may be a part of it.
    """
    with new_state(path) as connection, _unique(source), rejections_as(source.file.damage):
        small, auth = SmallTables(connection), AuthTables(connection)
        compacted = source.compacted_revision
        # With a bump, all revisions are compacted at the end of the file, which is not known yet.
        load_keys(connection, source.leaves, _EVERYTHING if bump_revision else compacted)
        revision = max(source.revision, compacted)
        if bump_revision:
            revision += bump_revision
            compacted = revision
        if revision > _HIGHEST_LOADED:
            raise StorageError(
                f"{path}: the revision would be {revision}, with --bump-revision {bump_revision}: "
                f"expected at most {_HIGHEST_LOADED}"
            )
        leases = source.leases()
        for number, ttl_s in leases:
            small.insert_lease(number, ttl_s)
        users = _load_auth(source, auth)
        v2.load_tree(source.file, V2Tables(connection, ReadLimit(connection)))
        load_authors(source.file, ChangeTables(connection), source.revision)
        for member in members:
            small.set_member(member)
        small.set_applied(len(members), 1, revision)
        small.set_compaction(compacted, compacted, pack(max(compacted, 0)))
        keys = connection.execute("SELECT count(*) FROM current").get
    return Loaded(revision, compacted, keys, len(leases), users)


@contextmanager
def _unique(source: Source) -> Iterator[None]:
    """Raise DamagedFile if the source has a revision, lease, user or role twice."""
    try:
        yield
    except apsw.ConstraintError as error:
        raise source.file.damage(f"something is in it twice ({error})") from error


def _load_auth(source: Source, auth: AuthTables) -> int:
    """Returns the number of users."""
    enabled, revision = source.auth()
    for role in source.roles():
        name = _text(source, role.name)
        auth.insert_role(name)
        for permission in role.keyPermission:
            row = PermissionRow(permission.permType, permission.key, permission.range_end)
            auth.set_permission(name, row)
    users = source.users()
    for user in users:
        name, password_hash = _text(source, user.name), _text(source, user.password)
        auth.set_user(UserRow(name, password_hash, user.options.no_password, revision))
        for granted in user.roles:
            auth.grant_role(name, granted)
    auth.set_meta(AuthMeta(enabled, revision, revision))
    return len(users)


def _text(source: Source, data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        # Another name could be that of another user.
        raise source.file.damage("the name of a user or role is not UTF-8") from error
