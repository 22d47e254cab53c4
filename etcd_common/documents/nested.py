"""Nested documents as keys, and keys as nested documents: `db: {host: x}` is the key `db/host`. Pure.

A key holds only text. A *literal* (a number, a boolean, null, a date, {} or []) that survives parsing is
stored as it is written, and is written back without quotes. `literals` has that rule, and the record for the
others. A string that looks like such a literal needs a choice: see `Quotes`. `nested_formats` has the syntax
of each format.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from etcd_common import literals
from etcd_common.display import printable
from etcd_common.documents import placeholders
from etcd_common.limits import MAX_DEPTH, MAX_KEYS, MAX_TOTAL_BYTES, TOO_DEEP, TOO_MANY_KEYS
from etcd_common.textfiles import TextError

EMPTY = ("{}", "[]")
RUBY_SYMBOL = re.compile(r":[A-Za-z_]\w*[?!]?")
_NAMED_LINES = 10
_INDEX = re.compile(rb"0|[1-9][0-9]{0,5}")
_ITEM_IN_BRACKETS = re.compile(rb"\[0\]")
_END_OF_NAME = re.compile(rb"/|\[[0-9]+\]|\Z")
# Escaping only what looks like an escape keeps other percent signs as they are, and is still reversible.
_SLASH = re.compile(r"/|%((?:25)*2F)")
_ESCAPED_SLASH = re.compile(r"%2F|%25((?:25)*2F)")


class Literal(str):
    """Text that stands in a document without quotes, and is no string there."""


class ForeignQuotesError(TextError):
    """The quotes of `key` may be data, or may have been kept for another format."""

    def __init__(self, key: str) -> None:
        super().__init__(
            f"{key} has quotes that this format does not need; give --quotes drop if `apply` "
            "has kept them for another format, or --quotes keep if they are a part of the text"
        )
        self.key = key


class Node(NamedTuple):
    """A part of a document: a string or a Literal, the items of a list, or the pairs of a map."""

    content: str | list[Node] | tuple[tuple[Node, Node], ...]
    line: int


class Entry(NamedTuple):
    """A value, and the names that lead to it."""

    path: tuple[str, ...]
    value: str
    line: int


@dataclass
class Quotes:
    """What becomes of strings such as "8080", which look like a literal of the format.

    choice: "keep" stores them with their quotes, "drop" without; None refuses them. For an export it is about
    the quotes that only another format has needed: see `is_foreign`. Strings such as ":name" matter only to
    Ruby, so without a choice they lose their quotes, and are listed in `symbols`. The same holds for
    values with a placeholder, which are listed in `templated`. Names lose those quotes even with "keep".

    A literal such as 1.10 would come back as a string. As a value it gets a record, except with "drop"; a
    record in a name would rename the key. `fragile` lists those that the choice has not settled.
    """

    is_literal: Callable[[str], bool]
    choice: str | None = None
    is_literal_elsewhere: Callable[[str], bool] = lambda text: False
    undecided: list[Entry] = field(default_factory=list)
    symbols: list[Entry] = field(default_factory=list)
    templated: list[Entry] = field(default_factory=list)
    fragile: list[Entry] = field(default_factory=list)

    def stored_value(self, text: str, place: Entry) -> str:
        """As `stored`, but with the records of a literal and of quotes. `paths_of` restores them."""
        if self._is_fragile(text):
            if self.choice is None:
                self.fragile.append(place)
            return literals.stored(text)
        if placeholders.restored(text) != text:  # the text itself looks like such a record
            return placeholders.stored(placeholders.Quoted(text))
        if isinstance(text, placeholders.Quoted) and self.choice == "keep":
            return placeholders.stored(text)
        if isinstance(text, placeholders.Quoted) and self.choice is None:
            self.templated.append(place)
        return self.stored(text, place)

    def stored_name(self, text: str, place: Entry) -> str:
        """As `stored`, but also list a quoted placeholder. A record of its quotes would rename the key."""
        if self._is_fragile(text):
            self.fragile.append(place)
        if isinstance(text, placeholders.Quoted) and self.choice != "drop":
            self.templated.append(place)
        return self.stored(text, place)

    def stored(self, text: str, place: Entry) -> str:
        if isinstance(text, Literal) or not self._is_doubtful(text):
            return str(text)
        if self.choice is None and RUBY_SYMBOL.fullmatch(text):
            self.symbols.append(place)
            return text
        if self.choice is None:
            self.undecided.append(place)
        return text if self.choice == "drop" else f'"{text}"'

    def written(self, text: str) -> str:
        """The inverse of `stored`."""
        if self._is_typed(text) or (isinstance(text, literals.Plain) and self.is_literal(text)):
            return Literal(text)
        is_dropped = self.choice == "drop" and self.is_foreign(text)
        return text[1:-1] if is_dropped or self._has_kept_quotes(text) else text

    def is_foreign(self, text: str) -> bool:
        """Whether the quotes of a text may be data, or may have been kept for another format."""
        inner = _unquoted(text)
        return inner != text and not self.is_literal(inner) and self.is_literal_elsewhere(inner)

    def _is_doubtful(self, text: str) -> bool:
        """Whether a key with this text would be written as something else than this string."""
        return self._is_typed(text) or self._has_kept_quotes(text) or literals.restored(text) != text

    def _has_kept_quotes(self, text: str) -> bool:
        """Whether the text is a quoted literal, such as `"8080"`, or a quoted `!!plain` value. Quotes may be
        nested.
        """
        inner = _unquoted(text)
        return inner != text and (self.is_literal(inner) or literals.restored(inner) != inner)

    def _is_typed(self, text: str) -> bool:
        """Whether a key's value is a number, a boolean or another literal that is written to a file without
        quotes.
        """
        is_exact = text in EMPTY or literals.survives(text) or RUBY_SYMBOL.fullmatch(text)
        return bool(is_exact) and self.is_literal(text)

    def _is_fragile(self, text: str) -> bool:
        """Whether a literal from a file, such as the number 1.10, would come back from its key as a string.

        It is always false if the user has chosen to drop the types.
        """
        return isinstance(text, Literal) and self.choice != "drop" and not self._is_typed(text)


def _unquoted(text: str) -> str:
    pairs = min(len(text) - len(text.lstrip('"')), len(text) - len(text.rstrip('"')), len(text) // 2)
    return text[pairs : len(text) - pairs]


def entries_of(root: Node, values: Quotes, names: Quotes) -> Iterator[Entry]:
    """The values of a document, each with its path. Raises TextError."""

    def below(node: Node, path: tuple[str, ...]) -> Iterator[Entry]:
        content, place = node.content, Entry(path, "", node.line)
        if len(path) > MAX_DEPTH:
            raise TextError(TOO_DEEP, node.line)
        if isinstance(content, str):
            yield place._replace(value=values.stored_value(content, place))
        elif not content and path:
            yield place._replace(value="[]" if isinstance(content, list) else "{}")
        elif isinstance(content, list):
            for index, item in enumerate(content):
                yield from below(item, (*path, str(index)))
        else:
            children = _by_name(content, path, names)
            if path and _is_list(children):
                reason = "the names of this map are 0, 1, ..., so `export` would write a list; make it one"
                raise TextError(f"{shown(path)}: {reason}", node.line)
            for name, child in children.items():
                yield from below(child, (*path, name))

    if not isinstance(root.content, tuple):
        raise TextError("expected names with their values, not a list or a single value", root.line)
    yield from below(root, ())
    if undecided := sorted([*values.undecided, *names.undecided], key=lambda each: each.line):
        raise _needs_choice(undecided)


def _by_name(pairs: Iterable[tuple[Node, Node]], path: tuple[str, ...], names: Quotes) -> dict[str, Node]:
    children: dict[str, Node] = {}
    for key, child in pairs:
        if not isinstance(key.content, str):
            raise TextError("expected a name, not a list or a map; put [ and { in quotes", key.line)
        name = names.stored_name(key.content, Entry((*path, key.content), "", key.line))
        if name in children:
            raise TextError(f"{shown((*path, name))} is there twice", key.line)
        children[name] = child
    return children


def further_lines(numbers: Iterable[int]) -> str:
    """Name the lines after the first, for the end of a message."""
    lines = [str(line) for line in dict.fromkeys(numbers)][1:]
    more = ", ..." if len(lines) > _NAMED_LINES else ""
    return f" (also in line {', '.join(lines[:_NAMED_LINES])}{more})" if lines else ""


def _needs_choice(places: Sequence[Entry]) -> TextError:
    also = further_lines(place.line for place in places)
    return TextError(
        f"{shown(places[0].path)} is a string that would be a number, boolean, null, {{}} or [] "
        f"without its quotes{also}; give --quotes drop to store it without them, which changes its type "
        "in an export, or --quotes keep to store the quotes too",
        places[0].line,
    )


def keys_of(entries: Iterable[Entry]) -> dict[bytes, bytes]:
    """Turn entries into keys, without a prefix. Raises TextError."""
    keys: dict[bytes, bytes] = {}
    size_bytes = 0
    for path, text, line in entries:
        if len(path) > MAX_DEPTH:
            raise TextError(TOO_DEEP, line)
        try:
            key, value = _key(path).encode(), text.encode()
        except UnicodeEncodeError:
            raise TextError("an escape from \\ud800 to \\udfff is no character", line) from None
        if keys.get(key, value) != value:
            raise TextError(f"{shown(path)} is there twice", line)
        keys[key] = value
        size_bytes += len(key) + len(value)
        if len(keys) > MAX_KEYS or size_bytes > MAX_TOTAL_BYTES:
            raise TextError(f"{TOO_MANY_KEYS} in a file", line)
    return keys


def text_of(value: str) -> str:
    """Decode a key's stored value: return its text without the marker that it may have, such as `!!plain`.

    The class of the result, a subclass of `str`, tells which marker it had.
    """
    return literals.restored(value) if value.startswith(literals.RECORD) else placeholders.restored(value)


def paths_of(keys: Mapping[bytes, bytes]) -> Iterator[Entry]:
    """The inverse of `keys_of`. Raises TextError."""
    for key, value in keys.items():
        try:
            names, text = key.decode().split("/"), value.decode()
        except UnicodeDecodeError:
            raise TextError(f"{printable(key)}: the key or its value is not UTF-8 text") from None
        if len(names) > MAX_DEPTH:
            raise TextError(f"{printable(key)}: expected at most {MAX_DEPTH} levels")
        path = tuple(_ESCAPED_SLASH.sub(_unescaped, name) for name in names)
        yield Entry(path, text_of(text), 0)


def refuse_foreign_quotes(entries: Iterable[Entry], values: Quotes, names: Quotes) -> None:
    """Raises TextError."""
    for path, value, _ in entries:
        if values.is_foreign(value) or any(map(names.is_foreign, path)):
            raise ForeignQuotesError(shown(path))


def lists_of(keys: Mapping[bytes, bytes]) -> set[bytes]:
    """Return the names of all lists, including empty ones, in a document that is stored as these keys.

    `hosts` is a list if there are the keys hosts/0, hosts/1 and so on, or hosts[0], hosts[1] as in a
    .properties file, or if its value is `[]`.
    """
    children: dict[bytes, set[str]] = {}
    for key in keys:
        while b"/" in key:
            key, _, name = key.rpartition(b"/")
            children.setdefault(key, set()).add(name.decode(errors="replace"))
    return {
        *(key for key, value in keys.items() if value == b"[]"),
        *(folder for folder, names in children.items() if _is_list(dict.fromkeys(names))),
        *(key[: found.start()] for key in keys for found in _ITEM_IN_BRACKETS.finditer(key)),
    }


def list_around(key: bytes, lists: Container[bytes]) -> bytes | None:
    """Return the name of the outermost of `lists` that is the key itself or contains it; None if there is
    none.
    """
    names = (key[: found.start()] for found in _END_OF_NAME.finditer(key))
    return next((name for name in names if name in lists), None)


def lists_with_gaps(keys: Iterable[bytes]) -> list[bytes]:
    """The folders that look like lists from which an item was deleted. Larger numbers are ports or codes."""
    children: dict[bytes, set[bytes]] = {}
    for key in keys:
        while b"/" in key:
            key, _, name = key.rpartition(b"/")
            children.setdefault(key, set()).add(name)
    return sorted(
        folder
        for folder, names in children.items()
        if all(_INDEX.fullmatch(name) for name in names)
        and len(names) <= max(map(int, names)) <= 2 * len(names)
    )


def document_of(entries: Iterable[Entry], values: Quotes, names: Quotes) -> dict[str, Any]:
    """The inverse of `entries_of`: dicts, lists, strings and Literals. Raises TextError."""
    root: dict[str, Any] = {}
    for path, value, _ in sorted(entries):  # a key comes before the keys below it
        folder = root
        for depth, name in enumerate(path[:-1], 1):
            folder = folder.setdefault(name, {})
            if not isinstance(folder, dict):
                reason = f"has a value, and also the key {shown(path)} below it"
                raise TextError(f"{shown(path[:depth])} {reason}; only the format properties can nest that")
        folder[path[-1]] = value

    def pairs(folder: Mapping[str, Any]) -> dict[str, Any]:
        found = {names.written(name): written(child) for name, child in folder.items()}
        if len(found) < len(folder):
            name = next(name for name in folder if name != names.written(name) in folder)
            raise TextError(f"the name {shown((name,))} is in one directory with and without quotes")
        return found

    def written(child: Any) -> Any:
        if isinstance(child, str):
            return values.written(child)
        return [written(child[str(at)]) for at in range(len(child))] if _is_list(child) else pairs(child)

    return pairs(root)


def _is_list(children: Mapping[str, object]) -> bool:
    return all(str(index) in children for index in range(len(children)))


def _key(path: Sequence[str]) -> str:
    return "/".join(_SLASH.sub(_escaped, name) for name in path)


def _escaped(found: re.Match[str]) -> str:
    return f"%25{found[1]}" if found[1] else "%2F"


def _unescaped(found: re.Match[str]) -> str:
    return f"%{found[1]}" if found[1] else "/"


def shown(path: Sequence[str]) -> str:
    return printable(_key(path).encode("utf-8", "backslashreplace"))
