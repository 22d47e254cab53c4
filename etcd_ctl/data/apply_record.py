"""The record of the last `apply` to a prefix, and what follows from it for the next one. Pure.

It has a hash of each key's name, and 16 bits of a hash of the value that the files gave it. That shows
whether the files or somebody else have changed a key, and is too little to find a secret with.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import sha256

from etcd_client._tools.sealed_text import LINE
from etcd_client.changeset import KeyChange
from etcd_client.types import KeyValue

_ABSENT = "-"
_UNKNOWN = "?"
"""Records of 0.7.0 and earlier have no values."""


def hash_of(name: bytes) -> str:
    return sha256(name).hexdigest()[:10]


def _fingerprint(key: bytes, value: bytes | None) -> str:
    """Return a 16-bit hash of a key and its value, or a fixed marker if the value is None.

    For a sealed (encrypted) value, a slash and the start of the ID of its encryption key pair are appended.
    """
    if value is None:
        return _ABSENT
    sealed = LINE.fullmatch(value.strip())
    return sha256(b"%b\0%b" % (key, value)).hexdigest()[:4] + (f"/{sealed[1][:4].decode()}" if sealed else "")


def _is_sealed_anew(recorded: str, fingerprint: str) -> bool:
    """Whether two fingerprints are of values that were sealed (encrypted) with different key pairs.

    That is the case after `secret reseal --files`.
    """
    old_pair, new_pair = (each.partition("/")[2] for each in (recorded, fingerprint))
    return bool(old_pair and new_pair) and old_pair != new_pair


@dataclass(frozen=True, slots=True)
class Record:
    """What the last `etcd-pyctl apply` to a prefix has written: hashes of its keys and values, and its
    commit.

    The next apply uses it to tell changes in the files from changes that others have made in the store.
    Revision 0 means that there is no record.
    """

    revision: int = 0
    """That of the apply's write, or else of the newest key that it has found."""
    read_revision: int = field(default=0, compare=False)
    """The apply has seen all keys up to this revision."""
    values: Mapping[str, str] = field(default_factory=dict)
    """By the hash of a key, the fingerprint of its value in the files; "OLD>NEW" if that was proposed."""
    commits: Sequence[str] = ()
    """The commit of git, followed by its known ancestors."""
    unread: Collection[str] = frozenset()
    """The hashes of the paths that were skipped."""
    is_of_file: bool = False
    note: str = field(default="", compare=False)
    """The commit that was written at `revision`, for the log of a store that keeps no notes."""
    times: tuple[int, ...] = ()
    """Those of the first of `commits`, as in `Commit`."""

    @classmethod
    def parse(cls, text: bytes) -> Record:
        """Decode the JSON record that `apply` has left in the store. Returns an empty record if
        it is damaged.
        """
        with suppress(ValueError, RecursionError):
            match document := json.loads(text):
                case {"revision": int(revision), "keys": str(keys)}:
                    hashes = keys.split()
                    values = str(document.get("values", "")).split() or [_UNKNOWN] * len(hashes)
                    return cls(
                        revision,
                        int(str(document.get("read_revision", revision))),
                        dict(zip(hashes, values, strict=True)),
                        tuple(str(document.get("commits", "")).split()),
                        frozenset(str(document.get("unread", "")).split()),
                        bool(document.get("is_of_file")),
                        str(document.get("note", "")),
                        tuple(map(int, str(document.get("times", "")).split())),
                    )
        return cls()

    def text(self) -> str:
        hashes = sorted(self.values)
        return json.dumps(
            {
                "revision": self.revision,
                "read_revision": self.read_revision,
                "note": self.note,
                "is_of_file": self.is_of_file,
                "commits": " ".join(self.commits),
                "times": " ".join(map(str, self.times)),
                "unread": " ".join(sorted(self.unread)),
                "keys": " ".join(hashes),
                "values": " ".join(self.values[each] for each in hashes),
            }
        )

    def has_applied(self, key: bytes) -> bool:
        """Whether the files of the last apply contained this key."""
        return self.values.get(hash_of(key), _ABSENT) != _ABSENT

    def is_changed_by_others(self, change: KeyChange) -> bool | None:
        """Whether somebody else has written or deleted the key of ``change`` in the store since the last
        apply.

        Returns None if no apply is recorded.
        """
        if not self.revision:
            return None
        recorded = self.values.get(hash_of(change.key))
        if recorded is None:
            return change.mod_revision > self.read_revision
        is_newer = change.mod_revision > self.revision and ">" not in recorded
        if recorded == _UNKNOWN:
            return is_newer or not change.mod_revision
        return is_newer or _fingerprint(change.key, change.old_value) not in recorded.split(">")

    def has_applied_value(self, key: bytes, value: bytes | None) -> bool:
        """Whether the files of the last apply gave the key this value; for None, whether they lacked the key.

        A sealed value that now uses another key pair counts as the same value.
        """
        recorded = self.values.get(hash_of(key), _ABSENT).rpartition(">")[2]
        if recorded == _UNKNOWN:
            return value is not None
        fingerprint = _fingerprint(key, value)
        return recorded == fingerprint or _is_sealed_anew(recorded, fingerprint)

    def takes_back_others(self, change: KeyChange) -> bool:
        """Whether a planned change would only undo somebody else's write to the store.

        That is so if the files have the same value for the key as at the last apply, but the key was written
        since.
        """
        return self.has_applied_value(change.key, change.value) and bool(self.is_changed_by_others(change))

    def differs_by_others(self, key: bytes, stored: KeyValue | None) -> bool:
        """Whether somebody else has given the key another value, or deleted it, since the last apply.

        Writing the applied value again does not count.
        """
        change = KeyChange.of(key, None, stored)
        is_as_applied = self.values.get(hash_of(key)) == _fingerprint(key, change.old_value)
        return not is_as_applied and bool(self.is_changed_by_others(change))

    def lineage_before(self, lineage: Sequence[str], times: tuple[int, ...]) -> Sequence[str]:
        """Return the IDs of the git commits that `apply` must regard as no newer than the last
        applied commit.

        These are the last applied commit and its ancestors. ``lineage`` has the ID of the commit that is
        being applied and those of its known ancestors, and ``times`` has its timestamps. In a shallow clone,
        ``lineage`` may lack the last applied commit. ``lineage[0]`` is then included if its timestamps are
        the earlier ones.
        """
        return (
            (*self.commits, lineage[0])
            if self._is_unrelated(lineage) and times < self.times
            else self.commits
        )

    def is_order_unknown(self, lineage: Sequence[str], times: tuple[int, ...]) -> bool:
        """Whether it is impossible to tell if the git commit being applied is newer than the last
        applied one.

        That happens in a shallow clone if the last applied commit is not among the known ancestors, and the
        timestamps of both commits are equal. ``lineage`` has the IDs of the new commit and its known
        ancestors, and ``times`` its timestamps.
        """
        return self._is_unrelated(lineage) and times == self.times

    def _is_unrelated(self, lineage: Sequence[str]) -> bool:
        return bool(self.commits) and self.commits[0] not in lineage

    def lineage_after(self, lineage: Sequence[str], most: int) -> tuple[str, ...]:
        """Return the git commit IDs to save in the record of this apply, newest first and at most ``most``.

        ``lineage`` has the IDs of the commit being applied and of its known ancestors, of which a shallow
        clone has few. The IDs from the previous record are appended if ``lineage`` contains the last applied
        commit, or is empty.
        """
        earlier = self.commits if not lineage or (self.commits and self.commits[0] in lineage) else ()
        return tuple(dict.fromkeys((*lineage, *earlier)))[:most]


def fingerprints(files: Mapping[bytes, bytes | None], proposed: Iterable[KeyChange] = ()) -> dict[str, str]:
    """Return what `apply` records about its input files: a map from the hash of each key to a
    hash of its value.

    ``proposed`` has changes that were submitted for approval instead of being written. Their keys get both
    hashes, as "OLD>NEW", because the store may end up with either value.
    """
    values = {hash_of(key): _fingerprint(key, value) for key, value in files.items()}
    for each in proposed:
        values[hash_of(each.key)] = ">".join(
            _fingerprint(each.key, it) for it in (each.old_value, each.value)
        )
    return values
