"""The record of the last `apply` of a folder, by which a plan recognises other people's changes.

etcd records no authors, and a compaction removes its history, so the record is a key. It has a revision, and
hashes of the names of the applied keys, but nothing about their values.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from etcd_client.changeset import KeyChange
from etcd_client.client import Client
from etcd_client.errors import EtcdError, PermissionDenied
from etcd_client.internal_keys import AGENTS
from etcd_common.display import printable
from etcd_common.display.streams import echo
from etcd_ctl.output import write_json


class LastApply:
    """The record for one prefix. A missing, forbidden or damaged record marks no key."""

    def __init__(self, client: Client, prefix: bytes, *, is_kept: bool) -> None:
        """Read the record. is_kept: this command keeps the record up to date."""
        self._client = client
        self._key = f"{AGENTS}/applied/".encode() + prefix.removeprefix(b"/")
        self._is_kept = is_kept
        self._revision = 0
        self._hashes: set[str] = set()
        try:
            stored = client.get(self._key) if prefix else None
        except PermissionDenied:
            stored, self._is_kept = None, False
            if is_kept:
                self._warn("this user may not read it")
        with suppress(ValueError):
            match stored and json.loads(stored.value):
                case {"revision": int(revision), "keys": str(hashes)}:
                    self._revision, self._hashes = revision, set(hashes.split())

    def has_changed(self, change: KeyChange) -> bool | None:
        """Whether the key was written or deleted since the last apply; None without a record."""
        if not self._revision:
            return None
        if change.mod_revision:
            return change.mod_revision > self._revision
        return _hash(change.key) in self._hashes

    def save(self, keys: Iterable[bytes], revision: int) -> None:
        """Record that the keys were as in the files at this revision. A failure is only a warning."""
        hashes = set(map(_hash, keys))
        if not self._is_kept or (revision <= self._revision and hashes == self._hashes):
            return
        record = {"revision": max(revision, self._revision), "keys": " ".join(sorted(hashes))}
        try:
            self._client.put(self._key, json.dumps(record))
        except EtcdError as error:
            self._warn(error.text)

    def _warn(self, reason: str) -> None:
        text = f"plans need the key {printable(self._key)} to mark other people's changes"
        echo(f"Warning: {text}: {reason}", err=True)


def write_plan(
    changes: Sequence[KeyChange],
    last_apply: LastApply,
    diffs: Mapping[bytes, Sequence[str]],
    skipped: Iterable[Path],
    kept: Iterable[bytes],
) -> None:
    """Print the plan of a dry run as JSON."""
    entries = [
        {
            "key": printable(change.key),
            "action": {"+": "create", "~": "update", "-": "delete"}[change.sign],
            "changed_since_apply": last_apply.has_changed(change),
            **({"diff": "\n".join(diffs[change.key])} if diffs else {}),
        }
        for change in changes
    ]
    paths = [printable(os.fsencode(path)) for path in skipped]
    write_json({"changes": entries, "skipped": paths, "kept": sorted(map(printable, kept))})


def _hash(key: bytes) -> str:
    return sha256(key).hexdigest()[:10]
