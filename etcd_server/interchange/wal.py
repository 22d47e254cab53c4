"""The write-ahead log of a stopped etcd: the changes that are not in its database yet.

etcd writes its database about ten times a second, and every entry to its log before that. After a clean stop
the database has everything; after a crash the log has the rest. All entries on the disk count as committed,
as for `--force-new-cluster`. So everything that etcd has acknowledged is kept.

A file is a sequence of records: its size with the padding (8 bytes), then a walpb.Record with a CRC-32C that
covers all data before it, too (etcd: server/storage/wal/decoder.go).
"""

from __future__ import annotations

import base64
import hashlib
import re
import string
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path
from struct import Struct
from typing import TypeVar

import bcrypt
from google.protobuf.message import DecodeError, Message
from google_crc32c import extend

from etcd_server.api.proto import command_pb2, rpc_pb2, wal_pb2
from etcd_server.interchange import buckets
from etcd_server.machine.apply import Machine
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.errors import DamagedFile, DiskFailed, StorageError
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION

_Message = TypeVar("_Message", bound=Message)
_NAME = re.compile(r"[0-9a-f]{16}-([0-9a-f]{16})\.wal")
_LENGTH = Struct("<Q")
_SECTOR_BYTES = 512
_METADATA, _ENTRY, _CHECKSUM = 1, 2, 4
"""Types of records."""
_NORMAL = 0
"""Type of an entry with a request; the others change the membership."""
_DATA = ("put", "delete_range", "txn", "compaction", "lease_grant", "lease_revoke")
_AUTH = (
    *("enable", "disable", "user_add", "user_delete", "user_change_password", "user_grant_role"),
    *("user_revoke_role", "role_add", "role_delete", "role_grant_permission", "role_revoke_permission"),
)
_LETTERS_AND_DIGITS = (string.ascii_uppercase + string.ascii_lowercase + string.digits).encode()
_BCRYPT_DIGITS = bytes.maketrans(_LETTERS_AND_DIGITS + b"+/", b"./" + _LETTERS_AND_DIGITS)
"""From the digits of base64 to those of bcrypt."""
_BCRYPT_BYTES = 72
"""bcrypt ignores the rest of a password."""


def is_log(folder: Path) -> bool:
    """Whether this is a directory with a log of etcd. Raises DiskFailed."""
    return folder.is_dir() and any(map(_NAME.fullmatch, _names(folder)))


def check_belongs(folder: Path, database: BoltFile) -> None:
    """Raises StorageError if the log in `folder` is that of a member that the database does not know."""
    path = folder / min(filter(_NAME.fullmatch, _names(folder)))
    metadata = next((each.data for each in _records(path, 0, True) if each.type == _METADATA), b"")
    # The first field of both messages is the ID of a member.
    member_id = f"{_parsed(rpc_pb2.Member, metadata, path).ID:x}"
    known = {
        name for bucket in (buckets.MEMBERS, buckets.MEMBERS_REMOVED) for name, _ in database.items(bucket)
    }
    if known and member_id.encode() not in known:
        raise StorageError(
            f"{folder}: the log of member {member_id}, which {database.path} does not know; expected the "
            "--wal-dir of the same etcd"
        )


def entries_after(folder: Path, index: int) -> list[wal_pb2.Entry]:
    """The entries of the log in `folder` behind `index`, in order. Raises DamagedFile, DiskFailed."""
    named = sorted((match[0], int(match[1], 16)) for match in map(_NAME.fullmatch, _names(folder)) if match)
    # Each file has the index of its first entry in its name.
    first = max((number for number, (_, begin) in enumerate(named) if begin <= index + 1), default=0)
    found: list[wal_pb2.Entry] = []
    checksum = 0
    for name, _ in named[first:]:
        is_last = name == named[-1][0]
        for record in _records(folder / name, checksum, is_last):
            checksum = record.crc
            if record.type != _ENTRY:
                continue
            entry = _parsed(wal_pb2.Entry, record.data, folder / name)
            # An entry replaces all from its index on, which another leader has not confirmed.
            while found and found[-1].index >= entry.index:
                found.pop()
            if entry.index > index:
                found.append(entry)
    expected = range(index + 1, index + 1 + len(found))
    if [entry.index for entry in found] != list(expected):
        raise DamagedFile(f"{folder}: the log is damaged: entries behind {index} are missing")
    return found


def _names(folder: Path) -> list[str]:
    try:
        return [each.name for each in folder.iterdir()]
    except OSError as error:
        raise DiskFailed(f"{folder}: {error.strerror}") from error


def _records(path: Path, checksum: int, is_last: bool) -> Iterator[wal_pb2.Record]:
    """The records of a file; `crc` of each is the checksum up to it. checksum: up to this file; 0: unknown.

    A crash can leave an incomplete record at the end of the last file, which is left out.
    """
    try:
        data = path.read_bytes()
    except OSError as error:
        raise DiskFailed(f"{path}: {error.strerror}") from error
    position = 0
    while position + _LENGTH.size <= len(data):
        (length,) = _LENGTH.unpack_from(data, position)
        if length == 0:
            return  # allocated space that is not used yet
        size_bytes, padding = length & (1 << 56) - 1, length >> 56 & 7 if length >> 63 else 0
        begin = position + _LENGTH.size
        position = begin + size_bytes + padding
        try:
            record = _parsed(wal_pb2.Record, data[begin : begin + size_bytes], path)
            if record.type != _CHECKSUM:
                checksum = extend(checksum, record.data)
            if position > len(data) or (record.crc != checksum and (record.type != _CHECKSUM or checksum)):
                raise DamagedFile(f"{path}: the log is damaged: a record does not match its checksum")
        except DamagedFile:
            if is_last and _is_incomplete(data, begin, position):
                return
            raise
        checksum = record.crc
        yield record


def _is_incomplete(data: bytes, begin: int, end: int) -> bool:
    """Whether a record was written only in part: a sector of it is still empty, or behind the file."""
    if end > len(data):
        return True
    borders = [begin, *range(begin - begin % _SECTOR_BYTES + _SECTOR_BYTES, end, _SECTOR_BYTES), end]
    return any(not data[low:high].strip(b"\0") for low, high in pairwise(borders))


def _parsed(kind: type[_Message], data: bytes, path: Path) -> _Message:
    try:
        return kind.FromString(data)
    except DecodeError as error:
        raise DamagedFile(f"{path}: the log is damaged: a record cannot be read") from error


def changes_after(folder: Path, index: int) -> list[command_pb2.Command]:
    """The entries behind `index` that can change data, as commands. Raises DamagedFile, DiskFailed."""
    return [command for entry in entries_after(folder, index) for command in _commands(_request(entry))]


def replay(state_path: str, changes: Iterable[command_pb2.Command]) -> None:
    """Apply changes of etcd to a state.db that nothing else uses. Raises StorageError."""
    database = StateDatabase.open(state_path, STATE_SCHEMA, STATE_SCHEMA_VERSION)
    try:
        machine = Machine(database)
        for command in changes:
            # etcd refuses a request if users or roles were changed after it was checked.
            if not machine.auth.enabled or command.auth_revision >= machine.auth.revision:
                machine.apply(machine.applied_index + 1, 1, [command])
                machine.take_changes()
                machine.take_lease_changes()
        machine.commit()
    finally:
        database.close()


def _request(entry: wal_pb2.Entry) -> wal_pb2.Request:
    """The request in an entry; an empty one if it changes the membership or belongs to the v2 API."""
    if entry.type == _NORMAL:
        try:
            return wal_pb2.Request.FromString(entry.data)
        except DecodeError:
            # Before 3.6, some entries are requests of the v2 API, which have another format. etcd recognizes
            # them in the same way.
            return wal_pb2.Request()
    return wal_pb2.Request()


def _commands(request: wal_pb2.Request) -> list[command_pb2.Command]:
    """The request as a command of the state machine; none if it changes no data."""
    header = request.header
    command = command_pb2.Command(user=header.username, auth_revision=header.auth_revision)
    for name in _DATA:
        if request.HasField(name):  # type: ignore[arg-type]
            getattr(command, name).CopyFrom(getattr(request, name))
            return [command]
    for name in _AUTH:
        if request.HasField(f"auth_{name}"):  # type: ignore[arg-type]
            change = getattr(command.auth, name)
            change.CopyFrom(getattr(request, f"auth_{name}"))
            if getattr(change, "password", "") and not change.hashedPassword:
                change.hashedPassword, change.password = _hashed(change.password, header.ID), ""
            return [command]
    return []


def _hashed(password: str, request_id: int) -> str:
    """The field `hashedPassword` for a password, which etcd 3.4 logs as text.

    The salt follows from the request's unique ID, so that all hosts import the same state from one log.
    """
    salt = base64.b64encode(hashlib.sha256(b"%d" % request_id).digest()[:16]).translate(_BCRYPT_DIGITS, b"=")
    hashed = bcrypt.hashpw(password.encode()[:_BCRYPT_BYTES], b"$2a$10$" + salt)
    return base64.b64encode(hashed).decode()
