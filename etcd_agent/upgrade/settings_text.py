"""Finds and removes a setting or a whole table, such as "health.upstreams", in a TOML file. Pure."""

from __future__ import annotations

import contextlib
import tomllib
from collections.abc import Mapping
from typing import Any

import tomli_w
import tomlkit
from tomlkit.exceptions import TOMLKitError


def has_setting(document: Mapping[str, Any], name: str) -> bool:
    """Whether a parsed file states the setting or table; in an array of tables, in any of them."""
    first, _, rest = name.partition(".")
    if not rest:
        return first in document
    return any(has_setting(table, rest) for table in _tables_in(document.get(first)))


def without_setting(text: str, name: str) -> str:
    """Return the text without a setting or table that it has. With a rare layout, the comments are lost."""
    wanted = tomllib.loads(text)
    _remove(wanted, name)
    with contextlib.suppress(ValueError, KeyError, TOMLKitError):
        document = tomlkit.parse(text)
        _remove(document, name)
        changed = document.as_string()
        # A table that had no header of its own vanishes with its last setting.
        for draft in (changed, f"{changed}\n[{name.rpartition('.')[0]}]\n"):
            if tomllib.loads(draft) == wanted:
                return draft
    return tomli_w.dumps(wanted)


def _remove(document: Any, name: str) -> None:
    first, _, rest = name.partition(".")
    if rest:
        for table in _tables_in(document.get(first)):
            _remove(table, rest)
    elif first in document:
        del document[first]


def _tables_in(value: object) -> list[Mapping[str, Any]]:
    """Return the value if it is a table, or the tables of an array such as [[template]]."""
    return [each for each in (value if isinstance(value, list) else [value]) if isinstance(each, Mapping)]
