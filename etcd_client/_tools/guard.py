"""The guard of writes: `refusals` tells whether a change would lose or leak something. Pure.

Every command that writes keys for a person asks it, before it shows a diff or sends a value anywhere.
`etcd_fleet.operator.guarding` reads what it needs from the store. A refusal never quotes a value.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from etcd_client._tools.named_secrets import is_secret_key, may_be_secret
from etcd_client._tools.sealed_text import KEY_FILE_MARK, has_sealed_text, parse
from etcd_client._tools.sealed_writes import CURE, Reports, lacks, replacements
from etcd_client._tools.secrets import sealing_prefix
from etcd_client.changeset import KeyChange
from etcd_client.errors import SealError
from etcd_common.display import printable
from etcd_common.overrides import Override
from etcd_common.password_files import count_removed_users, describe_removed_users
from etcd_common.whole_files import has_pem_private_key, link_target

FEW_DELETIONS = 3
"""So many keys may always be deleted."""
_NAMED_KEYS = 3
_STAND_INS = {
    "ciphertext of SOPS: decrypt its file first": re.compile(
        rb"ENC\[AES256_GCM,data:[\w+/=]*+,iv:[\w+/=]++,tag:"
    ),
    "ciphertext of ansible-vault: decrypt it first": re.compile(
        rb"\$ANSIBLE_VAULT;[0-9][./][0-9];AES256(?:;[\w.-]{1,100}+)?(?:(?:\s|\\n)++[0-9a-f]{16}|\s*+\Z)"
    ),
    "ciphertext of git-crypt: run `git-crypt unlock` first": re.compile(rb"\A\0GITCRYPT\0"),
    # Read as a .properties file, a pointer has the URL as the value of `version`.
    "a pointer of Git LFS: run `git lfs pull` first": re.compile(
        rb"\A(?:version )?https://git-lfs\.github\.com/spec/v1(?:\Z|\r?\n(?:oid|ext-))"
    ),
}


class Code(StrEnum):
    """The rule that refuses a change."""

    MASS_DELETION = "mass-deletion"
    UNREAD_FILE = "unread-file"
    LOST_USERS = "lost-users"
    OLDER_COMMIT = "older-commit"
    SHIFTED_LIST = "shifted-list"
    UNSEALED = "unsealed"
    PRIVATE_KEY = "private-key"
    STAND_IN = "stand-in"
    BAD_SEAL = "bad-seal"
    REPLACED_PAIR = "replaced-pair"
    MISSING_PAIR = "missing-pair"


OVERRIDES = {
    Code.MASS_DELETION: Override.DELETIONS,
    Code.UNREAD_FILE: Override.DELETIONS,
    Code.LOST_USERS: Override.DELETIONS,
    Code.OLDER_COMMIT: Override.OLDER_COMMIT,
    Code.SHIFTED_LIST: Override.OVERWRITE,
    Code.UNSEALED: Override.PLAIN,
    Code.PRIVATE_KEY: Override.PLAIN,
    Code.STAND_IN: Override.CIPHERTEXT,
    Code.BAD_SEAL: Override.FORCE,
    Code.REPLACED_PAIR: Override.FORCE,
    Code.MISSING_PAIR: Override.FORCE,
}
_OF_RESTORES = frozenset({Code.BAD_SEAL, Code.MISSING_PAIR})


class Refusal(NamedTuple):
    """One reason against a write. `cause` is a clause for a person, which names the key or the prefix."""

    code: Code
    key: bytes
    cause: str


@dataclass(frozen=True, slots=True)
class Write:
    """The changes that the safety checks examine, with the author's overrides and facts about where they come
    from.

    Each change must have its `old_value`.
    """

    changes: Sequence[KeyChange]
    overrides: Collection[Override] = ()
    is_restore: bool = False
    """It takes one change back. Only a value that a host cannot open is refused then."""
    commit: str = ""
    """The commit of git that is applied."""
    is_order_unknown: bool = False
    """Nothing tells whether that commit is earlier or later than the one applied last."""
    unread: Mapping[bytes, str] = field(default_factory=dict)
    """For a deleted key, the path that may still have it, but is no longer read."""
    shifted: Mapping[bytes, bytes] = field(default_factory=dict)
    """For a key that somebody else has changed, its list, if the commit moves the items of that list."""
    staying: Sequence[bytes] = ()
    """The keys in which other people's changes stay, unless the write may overwrite them."""

    @property
    def permits_deletions(self) -> bool:
        """Whether the write may delete any number of keys, because it is a restore or its author has allowed
        that.

        The hosts must then be told so: see `deletion_permits`.
        """
        return self.is_restore or Override.DELETIONS in self.overrides


@dataclass(frozen=True, slots=True)
class Stored:
    """What the safety checks need to know of the store besides the changed keys. Unreadable parts are left
    empty.
    """

    prefixes: Mapping[bytes, Collection[bytes]] = field(default_factory=dict)
    """The keys without a lease of each prefix in which the change deletes."""
    key_pairs: Mapping[bytes, str] = field(default_factory=dict)
    """The ID of the public key of each prefix that has one."""
    hosts: Sequence[Reports] = ()
    commits: Mapping[bytes, Sequence[str]] = field(default_factory=dict)
    """For the prefix of an apply, the commit that was applied last, followed by its known ancestors."""


def refusals(write: Write, stored: Stored) -> list[Refusal]:
    """Run all safety rules on a write, and return the objections that its author has not overridden.

    Puts that leave a value as it is are not checked.
    """
    deleted = {each.key for each in write.changes if each.value is None}
    puts = [each for each in write.changes if each.value not in (None, each.old_value)]
    sealed = {each.key: each.value for each in puts if each.value and has_sealed_text(each.value)}
    found = (
        *_of_commit(write, stored),
        *_of_shifted_lists(write.shifted, write.staying),
        *_of_deletions(deleted, write.unread, stored),
        *(refusal for each in puts if each.key not in sealed for refusal in _of_plain_value(each, stored)),
        *_of_password_files(each for each in puts if each.key not in sealed),
        *_of_renamed_secrets(write.changes),
        *_of_sealed_values(sealed, stored),
    )
    return [
        each
        for each in found
        if OVERRIDES[each.code] not in write.overrides and (each.code in _OF_RESTORES or not write.is_restore)
    ]


def is_mass_deletion(deleted: int, total: int) -> bool:
    """Whether deleting `deleted` of a prefix's `total` keys is too many: more than half, and more than a few.

    By default, the hosts use the same rule.
    """
    return deleted > max(FEW_DELETIONS, total // 2)


def _of_commit(write: Write, stored: Stored) -> Iterator[Refusal]:
    for prefix, commits in stored.commits.items():
        if write.commit in commits[1:]:
            order = f"is later than {write.commit}"
        elif write.is_order_unknown:
            order = f"has the same time as {write.commit}, and may be later: run `git fetch --unshallow`"
        else:
            continue
        cause = f"{printable(prefix)} has the commit {commits[0]} already, which {order}"
        yield Refusal(Code.OLDER_COMMIT, prefix, cause)


def _of_shifted_lists(shifted: Mapping[bytes, bytes], staying: Sequence[bytes]) -> Iterator[Refusal]:
    others = ", ".join(printable(key) for key in staying if key not in shifted)
    caveat = f" (the override would also take back their change of {others})" if others else ""
    for key, name in shifted.items():
        cause = (
            f"{printable(key)} was changed by someone else since the last apply, and that could be lost, "
            f"because the files add, remove or move items of {printable(name)}: commit that change too"
        )
        yield Refusal(Code.SHIFTED_LIST, key, cause + caveat)


def _of_deletions(deleted: set[bytes], unread: Mapping[bytes, str], stored: Stored) -> Iterator[Refusal]:
    for prefix, keys in stored.prefixes.items():
        lost = sorted(deleted.intersection(keys))
        if is_mass_deletion(len(lost), len(keys)):
            names = ", ".join(map(printable, lost[:_NAMED_KEYS]))
            cause = f"{len(lost)} of the {len(keys)} keys of {printable(prefix)} would be deleted"
            yield Refusal(Code.MASS_DELETION, prefix, f"{cause}, such as {names}")
    for key in sorted(deleted.intersection(unread)):
        cause = f"{printable(key)} would be deleted, but may be in {unread[key]}, which is not read"
        yield Refusal(Code.UNREAD_FILE, key, cause)


def _of_password_files(puts: Iterable[KeyChange]) -> Iterator[Refusal]:
    """Yield a refusal for each password file that loses all or most of its users, as by `htpasswd -c`."""
    for each in puts:
        removed, total = count_removed_users(each.old_value or b"", each.value or b"")
        if 0 < removed == total or is_mass_deletion(removed, total):
            users = describe_removed_users(removed, total)
            cause = f"the password file {printable(each.key)} would lose {users}"
            yield Refusal(Code.LOST_USERS, each.key, cause)


def _of_plain_value(change: KeyChange, stored: Stored) -> Iterator[Refusal]:
    key, name, value, old = change.key, printable(change.key), change.value or b"", change.old_value or b""
    cure = f"seal it with `etcd-pyctl put --seal`, or for a file with `etcd-pyctl secret seal {name}`"
    if has_sealed_text(old) and link_target(value) is None:
        fate = "plain text" if value.strip() else "empty"
        yield Refusal(Code.UNSEALED, key, f"{name} is sealed, and would become {fate}: {cure}")
    elif has_pem_private_key(value) and KEY_FILE_MARK.encode() in value:
        cause = f"{name} would have the private half of a key pair, which no member may get"
        yield Refusal(Code.PRIVATE_KEY, key, cause)
    elif has_pem_private_key(value) and sealing_prefix(key, stored.key_pairs):
        yield Refusal(Code.PRIVATE_KEY, key, f"{name} has a private key that is not sealed: {cure}")
    for what, pattern in _STAND_INS.items():
        # A key that has such text already has it on purpose. A .properties file makes a name of a header.
        if (pattern.search(value) or pattern.search(key)) and not pattern.search(old):
            yield Refusal(Code.STAND_IN, key, f"{name} would be {what}")


def _of_renamed_secrets(changes: Sequence[KeyChange]) -> Iterator[Refusal]:
    """Yield a refusal for each new plain-text key that seems to replace a deleted sealed (encrypted) key.

    It seems so if both have the same last path segment, or if the new key is named like a secret.
    """
    gone = [each.key for each in changes if each.value is None and has_sealed_text(each.old_value or b"")]
    by_name = {last: key for key in gone if not (last := key.rpartition(b"/")[2]).isdigit()}
    for each in changes if gone else ():
        value = each.value or b""
        if each.old_value is not None or not may_be_secret(value) or link_target(value) is not None:
            continue
        former = by_name.get(each.key.rpartition(b"/")[2]) or (is_secret_key(each.key) and gone[0])
        if former and not has_sealed_text(value):
            name = printable(each.key)
            cause = f"{name} would be plain text, and the sealed {printable(former)} would be deleted"
            yield Refusal(Code.UNSEALED, each.key, f"{cause}: seal it with `etcd-pyctl secret seal {name}`")


def _of_sealed_values(values: Mapping[bytes, bytes], stored: Stored) -> Iterator[Refusal]:
    successors = replacements(stored.hosts)
    pairs = {}
    for key, value in values.items():
        try:
            pair = pairs[key.decode("utf-8", "surrogateescape")] = parse(key, value).key_pair
        except SealError as error:
            yield Refusal(Code.BAD_SEAL, key, str(error))
            continue
        if reason := _why_outdated(key, pair, stored.key_pairs, successors):
            cause = f"{printable(key)} is sealed for the key pair {pair}, {reason}"
            yield Refusal(Code.REPLACED_PAIR, key, cause)
    for lack in lacks(pairs, stored.hosts):
        stopped = [host.name for host in stored.hosts if not host.is_alive and host.name in lack.hosts]
        gone = f"; {stopped[0]} is stopped: start it, or `etcd-pyctl fleet --forget` it" if stopped else ""
        yield Refusal(Code.MISSING_PAIR, lack.key.encode("utf-8", "surrogateescape"), f"{lack}: {CURE}{gone}")


def _why_outdated(
    key: bytes, pair: str, published: Mapping[bytes, str], successors: Mapping[str, str]
) -> str:
    """Return why the value of `key` must no longer be encrypted for the key pair with the ID `pair`; "" if it
    may be.

    `published` has the store's pair for each prefix. `successors` maps each replaced pair to its replacement,
    as the hosts report it. The hosts count more, because a restore can bring an old public key back into the
    store.
    """
    present = {each for prefix, each in published.items() if key.startswith(prefix)}
    prefix = sealing_prefix(key, published)
    if pair in successors:
        cure = "seal it again"
        if prefix and published[prefix] in successors:
            command = f"etcd-pyctl secret keygen {printable(prefix)} --replace"
            cure = f"the store has an old public key, as after a restore, so run `{command}`"
        return f"which {successors[pair]} has replaced: {cure}"
    for _ in successors:
        present |= {successors[each] for each in present if each in successors}
    if prefix is None or pair in present:
        return ""
    return f"but {printable(prefix)} has {published[prefix]} now: seal it again"
