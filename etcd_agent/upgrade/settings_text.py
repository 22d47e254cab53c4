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
    """Whether a parsed file states the setting or table."""
    first, _, rest = name.partition(".")
    if not rest:
        return first in document
    return isinstance(document.get(first), Mapping) and has_setting(document[first], rest)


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
    *tables, key = name.split(".")
    for table in tables:
        document = document[table]
    del document[key]
