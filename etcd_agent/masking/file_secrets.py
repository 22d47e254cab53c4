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


def declared_parts(declared: Secrets, entries: Mapping[str, Entry]) -> frozenset[bytes]:
    """Return what the declarations cover of these values. Sealed text is no secret."""
    if not declared.declared:
        return frozenset()
    only_declared = Secrets(declared.declared)
    parts = (
        part for key, entry in entries.items() for part in only_declared.parts(to_bytes(key), entry.value)
    )
    return frozenset(filter(may_be_secret, parts))


def secrets_in(content: bytes, declared: Collection[bytes]) -> frozenset[bytes]:
    """Return the private keys and the passwords of URLs in a file, and those of ``declared`` that it has."""
    certain = (content[start:end] for start, end, _ in certain_places(content))
    found = {secret for secret in certain if not _VARIABLE.fullmatch(secret)}
    if declared:
        letters = _letters(content)
        found.update(secret for secret in declared if _is_in(secret, content, letters))
    return frozenset(found)


def _is_in(secret: bytes, content: bytes, letters: bytes) -> bool:
    """Whether a file has the secret in any usual encoding. ``letters`` is the file without punctuation."""
    texts, words = _sought(secret)
    return any(text in letters for text in texts) or any(word.search(content) for word in words)


@lru_cache(maxsize=_MOST_KEPT)
def _sought(secret: bytes) -> tuple[list[bytes], list[re.Pattern[bytes]]]:
    """Return the spellings of a secret: long spellings without punctuation, and short spellings as words."""
    forms = [form.encode(errors="surrogateescape") for form in spellings(secret)]
    short = (form for form in forms if len(_letters(form)) < _DISTINCT_LENGTH)
    return (
        [text for text in map(_letters, forms) if len(text) >= _DISTINCT_LENGTH],
        [re.compile(rb"(?<!\w)%b(?!\w)" % re.escape(form)) for form in short],
    )


def _letters(text: bytes) -> bytes:
    """Return the text without punctuation and white space, which each format escapes in its own way."""
    return text.translate(None, _PUNCTUATION)
