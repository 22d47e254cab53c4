"""Keys and fields that tools mask. It keeps them off screens; permissions keep them from users.

Each declaration is a key `/_secrets/PATTERN`. The pattern names keys and all keys below them; `*` stands for
any text without a slash, and `**` between slashes for any number of folders. The value is a JSON list of the
names of fields; any other masks the whole value. Private keys, the passwords of URLs, and what is named like
a password, a secret or a token need no declaration.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase

from etcd_client._tools import capabilities
from etcd_client._tools.capabilities import Capability
from etcd_client._tools.certain_secrets import certain_places, merged
from etcd_client._tools.named_secrets import is_secret_key, may_be_secret, named_places
from etcd_client._tools.secret_places import MASK, Fields, Place, places, whole
from etcd_client.client import Client
from etcd_client.errors import Unsupported
from etcd_client.internal_keys import LAST_GOOD, PROPOSALS, SECRETS
from etcd_client.types import KeyValue, RangeResult

__all__ = ["MASK", "PREFIX", "Secrets", "key_of", "read_secrets"]
from etcd_common.password_files import hash_spans

PREFIX = f"{SECRETS}/"
PUBLIC_KEYS = f"{SECRETS}/.public-keys".encode()
"""Is followed by a prefix with a key pair. All users may read these keys, like the declarations."""
_COPIES = (f"{LAST_GOOD}/".encode(), f"{PROPOSALS}/".encode())
"""These have values of any keys, compressed or in base64."""
_PLAN_REQUEST = re.compile(rb"/plan/(request|group/[^/]+)/[^/]*\Z")
"""Below the agents' prefix. Its value has keys and the values that are proposed for them, in base64."""
_PLAN_PART = re.compile(rb"\.part[0-9]\Z")
"""A piece of a large request does not show to which keys its values belong."""


class Secrets:
    """The declared secrets, which can mask a value.

    declared: the names of the secret fields by pattern; none: the whole value is secret.
    masks_undeclared: what needs no declaration is masked too.
    """

    def __init__(
        self, declared: Mapping[str, Sequence[str]] | None = None, *, masks_undeclared: bool = False
    ) -> None:
        self.declared = dict(declared or {})
        self.masks_undeclared = masks_undeclared
        self._patterns = [
            (re.sub(r"[?\[]", r"[\g<0>]", pattern).strip("/").split("/"), fields)
            for pattern, fields in self.declared.items()
        ]

    def including(self, keys: Mapping[bytes, bytes]) -> Secrets:
        """These secrets, with the declarations among these keys too, such as those of a file.

        It never masks less.
        """
        declared = dict(self.declared)
        for key, value in keys.items():
            if key.startswith(PREFIX.encode()):
                pattern, fields = _pattern(key), _names(value)
                known = declared.get(pattern, fields)
                declared[pattern] = sorted({*known, *fields}) if known and fields else []
        return Secrets(declared, masks_undeclared=self.masks_undeclared)

    def with_undeclared(self) -> Secrets:
        """Return a copy that also masks undeclared secrets: private keys, passwords in URLs, and names like
        "password".
        """
        return Secrets(self.declared, masks_undeclared=True)

    def masked(self, key: bytes, value: bytes) -> bytes:
        """The value as it may be shown."""
        shown: list[bytes] = []
        at = 0
        for start, end, mask in self.places(key, value):
            shown += (value[at:start], mask)
            at = end
        return b"".join((*shown, value[at:]))

    def parts(self, key: bytes, value: bytes) -> list[bytes]:
        """What `masked` hides."""
        return [value[start:end] for start, end, _ in self.places(key, value)]

    def covers(self, key: bytes) -> bool:
        """Whether a value of this key can have a secret."""
        return bool(self._declarations(key)) or (self.masks_undeclared and is_secret_key(key))

    def _declarations(self, key: bytes) -> list[Sequence[str]]:
        """The fields of each declaration that applies; none if the key itself is named like a field."""
        names = key.decode("utf-8", "surrogateescape").removeprefix("/").split("/")
        found = []
        for parts, fields in self._patterns:
            if (depth := _matched_depth(parts, names)) is not None:
                is_field = Fields(fields).are_in("/".join(names[depth:] or names[-1:]))
                found.append(() if is_field else fields)
        return found

    def places(self, key: bytes, value: bytes) -> list[Place]:
        """Return the positions of the secrets to mask in `value`, the value of `key`, in ascending order."""
        if not (value and (self._patterns or self.masks_undeclared)):
            return []
        if key.startswith(_COPIES):
            return whole(value)
        if _PLAN_REQUEST.search(key) and (_PLAN_PART.search(key) or self._proposes_secret(value)):
            return whole(value)
        found = self._declarations(key)
        if not all(found) or (self.masks_undeclared and is_secret_key(key) and may_be_secret(value)):
            return whole(value)
        declared = places(value, Fields([name for fields in found for name in fields])) if found else []
        return merged((*declared, *undeclared_places(value))) if self.masks_undeclared else declared

    def _proposes_secret(self, request: bytes) -> bool:
        with suppress(ValueError, LookupError, TypeError, AttributeError, RecursionError):
            document = json.loads(request)
            changes = document.get("changes", [document])
            return any(
                self.covers(b64decode(change["key"]))
                or (self.masks_undeclared and undeclared_places(b64decode(change.get("value") or "")))
                for change in changes
            )
        return False


def undeclared_places(value: bytes) -> list[Place]:
    """Return the positions of the secrets in a value that are recognized without a declaration, in order.

    These are private keys, passwords in URLs and password files, and fields that are named like a secret.
    """
    hashes = (Place(*span) for span in hash_spans(value))
    return merged((*certain_places(value), *hashes, *named_places(value)))


def _matched_depth(parts: Sequence[str], names: Sequence[str]) -> int | None:
    """The fewest first names of a key that the parts of a pattern match; None if it is not below it."""
    depths = [0]
    for part in parts:
        if part == "**":
            depths = list(range(depths[0], len(names) + 1))
        else:
            depths = [at + 1 for at in depths if at < len(names) and fnmatchcase(names[at], part)]
        if not depths:
            return None
    return depths[0]


def key_of(pattern: str) -> str:
    """The key that declares a pattern."""
    return PREFIX + pattern.strip("/")


def read_secrets(client: Client) -> Secrets:
    """The store's declarations. etcd raises PermissionDenied for a user who may not read PREFIX."""
    kvs = (kv for kv in read_declarations(client) if not kv.key.startswith(PUBLIC_KEYS))
    return Secrets({_pattern(kv.key): _names(kv.value) for kv in kvs})


def read_public_keys(client: Client) -> dict[bytes, bytes]:
    """Return the text of each public key, by its prefix. Raises EtcdError."""
    kvs = (kv for kv in read_declarations(client) if kv.key.startswith(PUBLIC_KEYS + b"/"))
    return {kv.key[len(PUBLIC_KEYS) :]: kv.value for kv in kvs}


def sealing_prefix(key: bytes, prefixes: Iterable[bytes]) -> bytes | None:
    """Return the prefix whose public key seals the key: the longest."""
    return max((prefix for prefix in prefixes if key.startswith(prefix)), key=len, default=None)


def read_declarations(client: Client) -> Sequence[KeyValue]:
    """Return the keys below PREFIX, with the public keys. Raises as `read_secrets` does."""
    try:
        return capabilities.call(client, Capability.SECRETS, {}, RangeResult.from_json).kvs
    except Unsupported:
        return client.get_prefix(PREFIX).kvs


def _pattern(key: bytes) -> str:
    return key.decode("utf-8", "surrogateescape")[len(PREFIX) - 1 :]


def _names(value: bytes) -> list[str]:
    with suppress(ValueError, RecursionError):
        if isinstance(names := json.loads(value), list) and all(isinstance(name, str) for name in names):
            return names
    return []
