"""The values of earlier versions: from the store's history, or from copies that outlast a compaction.

    <last_good_prefix>/<group>/<resource>/<subtree>/<version>/<part>

The copies stand apart from the group's other keys, in a folder for each subtree, so that a role can have
exactly those whose originals it may read.
"""

from __future__ import annotations

import json
import zlib
from base64 import b64decode, b64encode
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from etcd_agent.fleet.records import Good, Paths, Version, load
from etcd_agent.fleet.subjects import Subject
from etcd_agent.model.keys import key_part
from etcd_agent.model.results import Entry
from etcd_agent.store.keyspace import key_text
from etcd_client import Client, KeyValue, OutOfRange, PermissionDenied, RangeResult, ops

Entries = Mapping[str, Entry]
_PART_BYTES = 512 << 10
_MOST_BYTES = 256 << 20
_OPERATIONS = 100


def folder_of(prefix: str, group: str, resource: str, top: str) -> str:
    return f"{prefix}/{key_part(group)}/{key_part(resource)}/{key_part(top)}/"


def read_all(client: Client, reads: Sequence[ops.Operation]) -> list[Sequence[KeyValue]]:
    """The keys of several reads. Raises EtcdError."""
    found: list[Sequence[KeyValue]] = []
    for first in range(0, len(reads), _OPERATIONS):
        done = client.txn(success=reads[first : first + _OPERATIONS])
        found += [each.kvs for each in done.responses if isinstance(each, RangeResult)]
    return found


def reads_of(subject: Subject, revision: int = 0, *, keys_only: bool = False) -> list[ops.Operation]:
    return [
        ops.get(subject.top, revision=revision, keys_only=keys_only),
        ops.get_prefix(f"{subject.top}/", revision=revision, keys_only=keys_only),
    ]


def entries_of(parts: Iterable[Sequence[KeyValue]]) -> dict[str, Entry]:
    return {key_text(kv.key): Entry(kv.value, kv.mod_revision, bool(kv.lease)) for kvs in parts for kv in kvs}


def revisions_of(entries: Entries) -> dict[str, int]:
    return {key: entry.mod_revision for key, entry in entries.items()}


class Versions:
    """Those of one resource of a group. Every method raises EtcdError."""

    def __init__(self, client: Client, paths: Paths, resource: str, prefix: str) -> None:
        self._client, self._paths, self._resource, self._prefix = client, paths, resource, prefix

    def goods(self, subjects: Collection[str]) -> dict[str, Good]:
        """The records of those subjects that have one."""
        reads = [ops.get(self._paths.key("good", self._resource, each)) for each in subjects]
        found = zip(subjects, read_all(self._client, reads), strict=True)
        return {subject: load(Good, kvs[0].value) for subject, kvs in found if kvs}

    def values(self, subject: Subject, version: Version, known: Iterable[Entries] = ()) -> Entries | None:
        """The keys of a version; None if they are gone. ``known``: all keys of the resource at some times."""
        for entries in known if subject.trigger else ({}, *known):
            if subject.name(revisions_of(entries)) == version.name:
                return subject.select(entries)
        for read in (self._from_history, self._from_copy):
            found = read(subject, version)
            if found is not None and (subject.trigger or subject.name(revisions_of(found)) == version.name):
                return subject.select(found)
        return None

    def _from_history(self, subject: Subject, version: Version) -> Entries | None:
        with suppress(OutOfRange):
            found = entries_of(read_all(self._client, reads_of(subject, version.revision)))
            return found if found or not subject.trigger else None  # perhaps keys of v2; no name tells
        return None

    def _from_copy(self, subject: Subject, version: Version) -> Entries | None:
        with suppress(PermissionDenied, zlib.error, ValueError, TypeError):
            parts = self._client.get_prefix(f"{self._folder(subject)}{version.name}/").kvs
            text = zlib.decompressobj().decompress(b"".join(kv.value for kv in parts), _MOST_BYTES)
            return {
                str(key): Entry(b64decode(value), int(revision), bool(leased))
                for key, value, revision, leased in json.loads(text)
            }
        return None

    def save(self, subject: Subject, name: str, entries: Entries) -> None:
        """Copy a version unless another host has done so, and delete the copies that no undo can need."""
        folder = self._folder(subject)
        good = ops.get(self._paths.key("good", self._resource, subject.id))
        copies, records = read_all(self._client, [ops.get_prefix(folder, keys_only=True), good])
        saved = {key_text(kv.key).removeprefix(folder): kv.mod_revision for kv in copies}
        if f"{name}/0000" in saved:
            return
        rows = [
            (key, b64encode(entry.value).decode(), entry.mod_revision, entry.leased)
            for key, entry in subject.select(entries).items()
        ]
        data = zlib.compress(json.dumps(rows).encode())
        for start in reversed(range(0, len(data), _PART_BYTES)):  # the first part says that all are there
            self._client.put(f"{folder}{name}/{start // _PART_BYTES:04}", data[start : start + _PART_BYTES])
        record = load(Good, records[0].value) if records else Good()
        others = [part.partition("/")[0] for part in sorted(saved, key=saved.__getitem__)]
        # The newest one may be about to become good.
        for each in set(others) - {name, record.version.name, record.before.name, *others[-1:]}:
            self._client.delete_prefix(f"{folder}{each}/")

    def _folder(self, subject: Subject) -> str:
        return folder_of(self._prefix, self._paths.group, self._resource, subject.top)
