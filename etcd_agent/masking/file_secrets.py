"""Finds the plain secrets in a rendered file: declared secrets, private keys and the passwords of URLs. Pure.

The name of a key or a field is no evidence here, because closing a file can lock its service out.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from functools import lru_cache

from etcd_agent.masking.redact import spellings
from etcd_agent.model.results import Entry
from etcd_client._tools.certain_secrets import certain_places
from etcd_client._tools.named_secrets import may_be_secret
from etcd_client._tools.secrets import Secrets
from etcd_client.types import to_bytes

_PUNCTUATION = bytes(byte for byte in range(128) if not chr(byte).isalnum())
_DISTINCT_LENGTH = 6
"""A shorter secret counts only as a whole word, because it would be found within other words by chance."""
_VARIABLE = re.compile(rb"\$\{?\w+\}?|%\(\w+\)s|\{\{?[\w. ]+\}\}?|<[\w -]+>")
_MOST_KEPT = 4096


class SecretFinder:
    """Finds plain-text secrets in the rendered files of one resource. Results are cached for
    unchanged files.
    """

    def __init__(self) -> None:
        self._declarations = Secrets()
        self._parts: Mapping[str, tuple[bytes, list[bytes]]] = {}
        """The value of each key, and what the declarations cover of it."""
        self._declared: frozenset[bytes] = frozenset()
        self._found: Mapping[str, tuple[bytes, frozenset[bytes], frozenset[bytes]]] = {}
        """The content of each file, with the certain and the declared secrets in it."""

    def declare(self, declarations: Secrets) -> None:
        """Set the declarations of which keys and fields are secret, for later searches."""
        if declarations.declared != self._declarations.declared:
            self._declarations, self._parts = Secrets(declarations.declared), {}

    def search(
        self, entries: Mapping[str, Entry], contents: Mapping[str, bytes]
    ) -> dict[str, frozenset[bytes]]:
        """Return the secrets found in each rendered file, by path.

        ``contents`` has the files, and ``entries`` the keys and values from which they were rendered.
        """
        declared = self._declared_parts(entries)
        added, found = declared - self._declared, {}
        for dest, content in contents.items():
            searched, certain, known = self._found.get(dest, (None, frozenset(), frozenset()))
            if searched == content:
                found[dest] = content, certain, known & declared | _among(added, content)
            else:
                found[dest] = content, _certain(content), _among(declared, content)
        self._declared, self._found = declared, found
        return {dest: certain | known for dest, (_, certain, known) in found.items()}

    def secrets_in(self, content: bytes) -> frozenset[bytes]:
        """Return the secrets in a file's content: private keys, passwords in URLs, and declared secret
        values.

        The declared values are those of the latest call of ``search``.
        """
        return _certain(content) | _among(self._declared, content)

    def _declared_parts(self, entries: Mapping[str, Entry]) -> frozenset[bytes]:
        """Return the values, or fields of values, that are declared as secret. Encrypted (sealed) ones are
        left out.
        """
        parts = {}
        for key, entry in entries.items() if self._declarations.declared else ():
            value, covered = self._parts.get(key, (None, []))
            if value != entry.value:
                covered = list(filter(may_be_secret, self._declarations.parts(to_bytes(key), entry.value)))
            parts[key] = entry.value, covered
        self._parts = parts
        return frozenset(part for _, covered in parts.values() for part in covered)


def _certain(content: bytes) -> frozenset[bytes]:
    """Return the private keys and the passwords of URLs in a file."""
    found = (content[start:end] for start, end, _ in certain_places(content))
    return frozenset(secret for secret in found if not _VARIABLE.fullmatch(secret))


def _among(secrets: Collection[bytes], content: bytes) -> frozenset[bytes]:
    """Return those of the secrets that a file has."""
    letters = _letters(content) if secrets else b""
    return frozenset(secret for secret in secrets if _is_in(secret, content, letters))


def _is_in(secret: bytes, content: bytes, letters: bytes) -> bool:
    """Whether a file has the secret in any usual encoding. ``letters`` is the file without punctuation."""
    texts, words = _sought(secret)
    return any(text in letters for text in texts) or any(word.search(content) for word in words)


@lru_cache(maxsize=_MOST_KEPT)
def _sought(secret: bytes) -> tuple[list[bytes], list[re.Pattern[bytes]]]:
    """Return what to search a file for to find a secret in any usual encoding, as two lists.

    The first has its long encodings without punctuation. The second has patterns that match its short
    encodings as whole words.
    """
    forms = [form.encode(errors="surrogateescape") for form in spellings(secret)]
    short = (form for form in forms if len(_letters(form)) < _DISTINCT_LENGTH)
    return (
        [text for text in map(_letters, forms) if len(text) >= _DISTINCT_LENGTH],
        [re.compile(rb"(?<!\w)%b(?!\w)" % re.escape(form)) for form in short],
    )


def _letters(text: bytes) -> bytes:
    """Return the text without punctuation and white space, which each format escapes in its own way."""
    return text.translate(None, _PUNCTUATION)
