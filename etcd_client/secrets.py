"""Keys and JSON fields that tools mask. It keeps them off screens; permissions keep them from users.

Each declaration is a key `/_secrets/PATTERN`. The pattern names keys and all keys below them; `*` stands for
any text without a slash. The value is a JSON list of the names of fields; any other masks the whole value.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase

from etcd_client.client import Client
from etcd_client.errors import Unsupported
from etcd_client.types import RangeResult

PREFIX = "/_secrets/"
MASK = b"***"
_STRING = re.compile(r'("(?:[^"\\]|\\.)*+")(\s*:\s*)?')
_DECODER = json.JSONDecoder()


class Secrets:
    """declared: the names of the secret fields by pattern; none: the whole value is secret."""

    def __init__(self, declared: Mapping[str, Sequence[str]] | None = None) -> None:
        self.declared = dict(declared or {})
        self._patterns = [
            (re.sub(r"[?\[]", r"[\g<0>]", pattern).strip("/").split("/"), fields)
            for pattern, fields in self.declared.items()
        ]

    def masked(self, key: bytes, value: bytes) -> bytes:
        """The value as it may be shown."""
        shown: list[bytes] = []
        at = 0
        for start, end, mask in self._places(key, value):
            shown += (value[at:start], mask)
            at = end
        return b"".join((*shown, value[at:]))

    def parts(self, key: bytes, value: bytes) -> list[bytes]:
        """What `masked` hides."""
        return [value[start:end] for start, end, _ in self._places(key, value)]

    def covers(self, key: bytes) -> bool:
        """Whether a value of this key can have a secret."""
        return bool(self._declarations(key))

    def _declarations(self, key: bytes) -> list[Sequence[str]]:
        names = key.decode("utf-8", "surrogateescape").removeprefix("/").split("/")
        return [
            fields
            for parts, fields in self._patterns
            if len(parts) <= len(names) and all(map(fnmatchcase, names, parts))
        ]

    def _places(self, key: bytes, value: bytes) -> list[tuple[int, int, bytes]]:
        found = self._declarations(key)
        if not (found and value):
            return []
        if all(found):
            wanted = {name for fields in found for name in fields}
            with suppress(ValueError, RecursionError):
                json.loads(value.decode())
                return [(start, end, b'"%s"' % MASK) for start, end in _fields(value, wanted)]
            # A document with a slip still has its secret.
            if not any(name.encode("utf-8", "replace") in value for name in wanted):
                return []
        return [(0, len(value), MASK)]


def _fields(document: bytes, names: set[str]) -> Iterator[tuple[int, int]]:
    """Where the values of these fields are in valid JSON, at any depth."""
    text, at = document.decode("latin-1"), 0  # one character for each byte
    while found := _STRING.search(text, at):
        at = found.end()
        if found[2] and json.loads(found[1].encode("latin-1")) in names:
            at = _DECODER.raw_decode(text, at)[1]
            yield found.end(), at


def key_of(pattern: str) -> str:
    """The key that declares a pattern."""
    return PREFIX + pattern.strip("/")


def read_secrets(client: Client) -> Secrets:
    """The store's declarations. etcd raises PermissionDenied for a user who may not read PREFIX."""
    try:
        found = client._call("/v3/history/secrets", {}, RangeResult.from_json, repeatable=True)
    except Unsupported:
        found = client.get_prefix(PREFIX)
    patterns = (kv.key.decode("utf-8", "surrogateescape")[len(PREFIX) - 1 :] for kv in found.kvs)
    return Secrets({pattern: _names(kv.value) for pattern, kv in zip(patterns, found.kvs, strict=True)})


def _names(value: bytes) -> list[str]:
    with suppress(ValueError, RecursionError):
        if isinstance(names := json.loads(value), list) and all(isinstance(name, str) for name in names):
            return names
    return []
