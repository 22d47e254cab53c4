"""How a proposal is stored, which ones are valid, and what the log says about them. Pure.

    /_proposals/FOLDER/ID    {"format":1,"note":NOTE,"changes":[[KEY,MOD_REVISION,VALUE],...]}

NOTE, KEY and VALUE are base64, and a VALUE of null deletes the key. Proposers can write any bytes there, so
`decode` trusts nothing.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from hashlib import sha256
from itertools import pairwise
from operator import attrgetter

from etcd_client.calls import MAX_NOTE_BYTES
from etcd_client.changeset import KeyChange
from etcd_client.internal_keys import PREFIXES, PROPOSALS
from etcd_client.types import KeyValue, base64_text

MAX_OPEN = 100
"""Of the proposals that a proposer may read."""
MAX_KEYS = 1000
MAX_SIZE_BYTES = 500_000
"""Of the keys and values together. In base64 that fits into the default --max-request-bytes."""
_PREFIX = PROPOSALS.encode()


class Problem(Enum):
    """Why a proposal is invalid."""

    FORMAT = "it is not in the format of a proposal"
    TOO_LARGE = f"a proposal has at most {MAX_KEYS} keys, and {MAX_SIZE_BYTES} bytes of keys and values"
    OUTSIDE = "it has a key outside its directory"
    INTERNAL = "it has a key of etcd-py itself"
    FUTURE = "it depends on a revision after its own"
    AMBIGUOUS = "several proposals have this number"


class Caveat(Enum):
    """What an approver must accept explicitly."""

    OWN = "the approver is the proposer"
    UNVERIFIED = "that is not known"


@dataclass(frozen=True, slots=True)
class Proposal:
    """A change of keys that waits for approval.

    key: where it is stored. changes: in the order of their keys, without `old_value`; none if it has a
    `problem`. digest: of its key and value.
    """

    number: int
    key: bytes
    digest: str
    note: str = ""
    changes: tuple[KeyChange, ...] = ()
    problem: Problem | None = None

    @property
    def folder(self) -> bytes:
        return folder_of([self.key.removeprefix(_PREFIX)])


def folder_of(keys: Sequence[bytes]) -> bytes:
    """The deepest folder that has all of the keys, with its slash; empty if there is none."""
    first, last = min(keys, default=b""), max(keys, default=b"")
    length = next((at for at, byte in enumerate(first) if byte != last[at]), len(first))
    return first[: first.rfind(b"/", 0, length) + 1]


def stored_prefix(prefix: bytes) -> bytes:
    """Where the proposals for the keys below `prefix` are."""
    return _PREFIX + prefix


def encode(changes: Sequence[KeyChange], note: str) -> bytes:
    rows = [
        [
            base64_text(each.key),
            str(each.mod_revision),
            None if each.value is None else base64_text(each.value),
        ]
        for each in sorted(changes, key=attrgetter("key"))
    ]
    document = {"format": 1, "note": base64_text(note.encode("utf-8", "replace")), "changes": rows}
    return json.dumps(document, separators=(",", ":")).encode()


def decode(kv: KeyValue, *, is_ambiguous: bool = False) -> Proposal:
    """Read the proposal that a key holds.

    is_ambiguous: another proposal was written by the same transaction.
    """
    number, digest = kv.mod_revision, sha256(b"%d:%b%b" % (len(kv.key), kv.key, kv.value)).hexdigest()[:16]
    note, changes = _parsed(kv.value)
    problem = problem_of(changes, Proposal(number, kv.key, digest).folder)
    if problem is None and any(each.mod_revision >= number for each in changes):
        problem = Problem.FUTURE
    if is_ambiguous:
        problem = Problem.AMBIGUOUS
    return Proposal(number, kv.key, digest, note, () if problem else changes, problem)


def _parsed(value: bytes) -> tuple[str, tuple[KeyChange, ...]]:
    """The note and the changes in a stored value.

    Only the bytes that `encode` writes are accepted, so no two parsers can read different changes.
    """
    with suppress(ValueError, LookupError, TypeError, OverflowError, RecursionError):
        document = json.loads(value)
        note = b64decode(document["note"])
        changes = tuple(
            KeyChange(b64decode(key), None if new is None else b64decode(new), int(revision))
            for key, revision, new in document["changes"]
        )
        if len(note) <= MAX_NOTE_BYTES and encode(changes, note.decode()) == value:
            return note.decode(), changes
    return "", ()


def problem_of(changes: Sequence[KeyChange], folder: bytes) -> Problem | None:
    keys = sorted(each.key for each in changes)
    has_duplicate = any(one == other for one, other in pairwise(keys))
    # Only a key that exists can be deleted.
    has_bad_revision = any(each.mod_revision < (1 if each.value is None else 0) for each in changes)
    if not keys or has_duplicate or has_bad_revision:
        return Problem.FORMAT
    if len(keys) > MAX_KEYS or size_bytes(changes) > MAX_SIZE_BYTES:
        return Problem.TOO_LARGE
    if not all(key.startswith(folder or b"/") for key in keys):
        return Problem.OUTSIDE
    return Problem.INTERNAL if any(key.startswith(PREFIXES) for key in keys) else None


def size_bytes(changes: Sequence[KeyChange]) -> int:
    return sum(len(each.key) + len(each.value or b"") for each in changes)


def caveat_of(proposer: str, user: str | None) -> Caveat | None:
    """What this user should know before approving, if anything.

    proposer: empty if it is not known. user: empty without authentication, None if it is not known.
    """
    if user == "":
        return None
    if not proposer or user is None:
        return Caveat.UNVERIFIED
    return Caveat.OWN if proposer == user else None


def closing_note(verb: str, proposal: Proposal, proposer: str, user: str | None, comment: str = "") -> str:
    """The note of the change by which `user` closes a proposal. proposer: empty if it is not verified."""
    if not proposer:
        text = f"{verb} proposal {proposal.number} of an unverified proposer"
    elif proposer == user:
        text = f"{verb} own proposal {proposal.number}"
    else:
        text = f"{verb} proposal {proposal.number} of {proposer}"
    text += (f" ({comment})" if comment else "") + (f": {proposal.note}" if proposal.note else "")
    return text.encode("utf-8", "replace")[:MAX_NOTE_BYTES].decode("utf-8", "ignore")
