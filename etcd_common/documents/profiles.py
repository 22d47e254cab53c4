"""Makes one document of a file with several, by the profiles of Spring Boot. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import NamedTuple

from etcd_common import literals
from etcd_common.display import printable
from etcd_common.documents.merging import Keys, merged, numbered_names, respelled, without_replaced_lists
from etcd_common.textfiles import TextError

_DEFAULT = "default"
_CONDITION = r"spring\.(profiles|config\.activate\.on[-_]?[pP]rofile)"
_OTHER_CONDITION = r"spring\.config\.activate\.on[-_]?[cC]loud.*"
_NAME = re.compile(r"[^\s!&|()]+")


class Document(NamedTuple):
    """The keys of a document, and the line where it begins."""

    keys: dict[bytes, bytes]
    line: int


def combined(documents: Sequence[Document], profiles: Collection[str], form: str) -> dict[bytes, bytes]:
    """Return the keys that an application with these active profiles reads. Raises TextError.

    Without profiles, the documents must have no conditions, and must not override each other.
    """
    documents = [document for document in documents if document.keys]
    if len(documents) == 1 and not profiles:
        return documents[0].keys
    active = _active(documents, profiles)
    keys: dict[bytes, bytes] = {}
    for document in documents:
        if not _applies(document, active):
            continue
        condition = _setting(document.keys, _CONDITION)
        own = {key: value for key, value in document.keys.items() if key not in condition}
        result = merged(without_replaced_lists(keys, own), own, form)
        if form == "properties":
            result |= numbered_names(keys, own)
        for key in respelled(keys, own) & result.keys():
            del result[key]
        if not profiles and (overridden := keys.items() - result.items()):
            raise TextError(
                f"this document overrides {printable(min(overridden)[0])} of an earlier one; give "
                f"--spring-profile {_DEFAULT} to let the later one win, or split the file",
                document.line,
            )
        keys = result
    return keys


def _active(documents: Sequence[Document], profiles: Collection[str]) -> set[str]:
    """Return the profiles with the members of their groups. Raises TextError for a wrong choice."""
    conditional = [document for document in documents if _words([document], _CONDITION)]
    known = {_DEFAULT, *_NAME.findall(" ".join(_words(conditional, _CONDITION)))}
    choices = printable(", ".join(sorted(known)).encode())
    if conditional and not profiles:
        raise TextError(
            f"this document is for a profile; choose with --spring-profile: {choices}", conditional[0].line
        )

    def members(group: str) -> list[str]:
        return _words(documents, rf"spring\.profiles\.group\.{re.escape(group)}")

    for name in profiles:
        if name not in known and not members(name):
            raise TextError(
                f"no document is for the profile {name!r}; expected one of {choices}. "
                f"If it has a file of its own, give {_DEFAULT} here, and import that file as a layer"
            )
    active = set(profiles)
    while True:
        chosen = [document for document in documents if _applies(document, active)]
        implied = set(_words(chosen, r"spring\.profiles\.include")).union(*map(members, active))
        if implied <= active:
            return active
        active |= implied


def _applies(document: Document, active: Collection[str]) -> bool:
    expression = "|".join(_words([document], _CONDITION))
    if "(" in expression or _setting(document.keys, _OTHER_CONDITION):
        raise TextError("expected a condition of profiles with !, & or |; split the file", document.line)

    def holds(term: str) -> bool:
        return term[1:].strip() not in active if term.startswith("!") else term in active

    return not expression or any(
        all(holds(term.strip()) for term in choice.split("&")) for choice in expression.split("|")
    )


def _setting(keys: Keys, name_pattern: str) -> Keys:
    """Return the keys of a setting, which is one value or a list."""
    pattern = re.compile(rf"{name_pattern}(\.[0-9]+|\[[0-9]+\])?")
    return {key: value for key, value in keys.items() if pattern.fullmatch(_dotted(key))}


def _words(documents: Sequence[Document], name_pattern: str) -> list[str]:
    values = (value for document in documents for value in _setting(document.keys, name_pattern).values())
    texts = (literals.restored(value.decode()) for value in values)
    return [word.strip(' "') for text in texts for word in text.split(",") if word.strip(' "')]


def _dotted(key: bytes) -> str:
    return key.decode().replace("/", ".")
