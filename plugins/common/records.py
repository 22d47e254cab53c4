"""Reads a record by a table of converters, from a JSON object, one key for each field, or both. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from .key_reader import Reader, matching, shown

Fields = Mapping[str, Callable[[Any], Any]]
Record = dict[str, Any]


class Records(Reader):
    """A record has the fields that its keys give, converted, in the order of the table."""

    def record(
        self, key: str, fields: Fields, required: Sequence[str] = (), below: Sequence[str] = ()
    ) -> Record:
        """The record at ``key``. ``below`` names keys below it that are no fields; the caller reads them.

        RenderError for an unknown, missing or wrong field.
        """
        given = self.fields(key, None) if self.exists(key) else {}
        leaves = {name for name in self.children(key) if name not in below}
        if self.exists(key):  # the list has the key's own name then
            leaves = {name for name in leaves if self.exists(f"{key}/{name}")}
        self.names(key, {**given, **dict.fromkeys(leaves)}, list(fields))
        found = {}
        for name, convert in fields.items():
            if name in leaves:
                self.leaf(f"{key}/{name}")
                found[name] = self.text(f"{key}/{name}", _text_or_json(convert), None)
            elif name in given or name in required:
                found[name] = self.field(key, given, name, convert)
        return found

    def all(
        self, top: str, fields: Fields, required: Sequence[str] = (), below: Sequence[str] = ()
    ) -> dict[str, Record]:
        """The records directly below ``top``, by name."""
        return {name: self.record(f"{top}/{name}", fields, required, below) for name in self.children(top)}


def _text_or_json(convert: Callable[[Any], Any]) -> Callable[[str], Any]:
    """Make a converter accept the text of a key.

    A key has no type: its value is a text if the field takes that text, and otherwise JSON.
    """

    def convert_text(text: str) -> Any:
        try:
            return convert(text)
        except ValueError as refusal:
            try:
                value = json.loads(text)
            except (ValueError, RecursionError):
                raise refusal from None
        return convert(value)

    return convert_text


def pattern(expression: str, expected: str) -> Callable[[Any], str]:
    """The converter of a text that matches the regular expression."""
    return matching(re.compile(expression), expected)


def path_below(folder: str, more: str = "") -> Callable[[Any], str]:
    """The converter of a relative path to one below ``folder``. ``more`` matches other parts of a name.

    No name starts with a dot, so neither the path nor a wildcard in it can leave the folder.
    """
    name = rf"(?!\.)(?:[A-Za-z0-9_.+@-]{'|' if more else ''}{more})+"
    relative = pattern(rf"{name}(?:/{name})*", f"a relative path, which is below {folder}")
    return lambda value: f"{folder.rstrip('/')}/{relative(value)}"


def script(scripts: Mapping[str, Any]) -> Callable[[Any], Any]:
    """The converter of a name in the plugin's setting ``scripts`` to its command: keys give no commands."""

    def convert(value: Any) -> Any:
        if not isinstance(value, str) or value not in scripts:
            known = ", ".join(scripts) or "none"
            raise ValueError(f"expected a name in the plugin's setting scripts ({known}), not {shown(value)}")
        return scripts[value]

    return convert
