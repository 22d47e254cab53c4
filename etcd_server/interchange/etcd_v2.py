"""Finds the keys of the v2 API in the data directory of a stopped etcd, which an import does not take over.

They are not in etcd's database. Its newest `*.snap` file has their tree as JSON, and its log has the later
requests. Keys with a TTL are left out, because their owners write them again.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from etcd_server.interchange import buckets
from etcd_server.interchange.wal import entries_after
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.errors import DamagedFile, DiskFailed

_KEYS = "/1"
"""The folder of the clients' keys. Others have the members and the users."""
_FIRST_LOG_FILE = f"*-{0:016x}.wal"
_NEVER = "0001-01-01T00:00:00Z"
# The numbers of the fields of snappb.Snapshot, raftpb.Snapshot, its metadata, and etcdserverpb.Request.
_SNAPSHOT, _TREE, _METADATA, _INDEX = 2, 1, 2, 2
_NAME = 1  # of mvccpb.KeyValue
_METHOD, _PATH, _IS_FOLDER, _EXPIRATION = 2, 3, 5, 9


def keys_only_in_v2(database: Path, log_folder: Path) -> set[bytes]:
    """Return the keys without a TTL that a stopped etcd has only in its v2 API, and not in its v3 database.

    ``database`` is the path of etcd's v3 database file, and ``log_folder`` the directory of its
    raft log. Raises StorageError.
    """
    if not (keys := _lasting_keys(database.parent, log_folder)):
        return keys
    with BoltFile(database) as file:
        for _, row in file.items(buckets.KEY):
            name = _fields(row).get(_NAME, b"")
            # The log has only the folder of a key that POST has made.
            keys -= {name, name.rpartition(b"/")[0]}
    return keys


def _lasting_keys(snapshot_folder: Path, log_folder: Path) -> set[bytes]:
    """Return the names of a stopped etcd's v2 keys that have no TTL.

    They are found by reading etcd's newest snapshot file, and replaying the raft log after it. The log does
    not show whether a write has succeeded, so failed writes are replayed too. Raises DamagedFile or
    DiskFailed.
    """
    newest = max(snapshot_folder.glob("*.snap"), default=None)
    if newest is None and not any(log_folder.glob(_FIRST_LOG_FILE)):
        return set()  # The log was cut, and the file with the earlier state was not copied.
    index, keys = _of_snapshot(newest) if newest else (0, set())
    for entry in entries_after(log_folder, index):
        request = _fields(entry.data) if entry.type == 0 else {}
        method, path = request.get(_METHOD), request.get(_PATH)
        if not isinstance(path, bytes) or not path.startswith(f"{_KEYS}/".encode()):
            continue
        key = path[len(_KEYS) :]
        if method == b"DELETE":
            keys = {each for each in keys if each != key and not each.startswith(key + b"/")}
        elif method in (b"PUT", b"POST") and not request.get(_IS_FOLDER) and not request.get(_EXPIRATION):
            keys.add(key)
    return keys


def _of_snapshot(path: Path) -> tuple[int, set[bytes]]:
    """Return the raft index of one of etcd's `*.snap` files, and the names of the v2 keys in it."""
    try:
        snapshot = _fields(_fields(path.read_bytes())[_SNAPSHOT])
        root = json.loads(snapshot.get(_TREE) or "{}").get("Root") or {}
        top = (root.get("Children") or {}).get(_KEYS[1:])
        return _fields(snapshot[_METADATA])[_INDEX], set(_files(top) if top else ())
    except OSError as error:
        raise DiskFailed(f"{path}: {error.strerror}") from error
    except (KeyError, TypeError, ValueError) as error:
        raise DamagedFile(f"{path}: the file is damaged: expected a snapshot of etcd") from error


def _files(top: dict[str, Any]) -> Iterator[bytes]:
    nodes = [top]
    for node in nodes:
        if node["ExpireTime"] != _NEVER:
            continue
        if node["Children"] is None:
            yield node["Path"].removeprefix(_KEYS).encode()
        else:
            nodes += node["Children"].values()


def _fields(message: bytes) -> dict[int, Any]:
    """Decode a protobuf message without its schema, and return its fields by number; empty if it is
    invalid.
    """
    try:
        fields: Any = UnknownFieldSet(Empty.FromString(message))
    except DecodeError:
        return {}
    return {each.field_number: each.data for each in fields}
