"""Changes settings in the text of a TOML file, and keeps its comments and its layout. Pure.

tomlkit makes the change. Our files show defaults and whole tables as comments, and tomlkit would append a new
setting below them, where it ends up in another table as soon as someone uncomments a header. So a new setting
first gets its line: that of its commented default, or one after the last setting of its table.
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import tomli_w
import tomlkit
from tomlkit.exceptions import TOMLKitError

from etcd_agent.errors import ConfigError


def literal(value: Any) -> str:
    """Return a value as TOML, on one line."""
    if isinstance(value, list):
        return f"[{', '.join(map(literal, value))}]"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{literal(key)} = {literal(item)}" for key, item in value.items()) + "}"
    # tomlkit would write the escapes of TOML 1.1, which tomllib does not read.
    return tomli_w.dumps({"value": value}).removeprefix("value = ").rstrip("\n")


def with_settings(text: str, settings: Mapping[str, Any], path: str) -> str:
    """Return the text with settings, such as "nodes" or "report.enabled", changed. None removes one.

    Raises ConfigError, which names ``path``, if the text is not TOML or a table is another kind of value.
    """
    for name, value in settings.items():
        *table, key = name.split(".")
        try:
            text = _with_setting(text, table, key, value)
        except (ValueError, TOMLKitError):
            remedy = f"remove {name}" if value is None else f"set {name} = {literal(value)}"
            raise ConfigError(f"{path}: cannot be changed; {remedy} with an editor") from None
    return text


def _with_setting(text: str, table: Sequence[str], key: str, value: Any) -> str:
    wanted = tomllib.loads(text)
    present = _table_in(wanted, table).get(key)
    if present == value and type(present) is type(value):
        return text
    _set(wanted, table, key, value)
    drafts = list(_with_line_for(text, table, key)) if present is None else []
    for draft in (*drafts, text):
        try:
            document = tomlkit.parse(draft)
            _set(document, table, key, None if value is None else tomlkit.value(literal(value)))
            changed = document.as_string()
            if tomllib.loads(changed) == wanted:
                return changed
        except (ValueError, TOMLKitError):
            continue  # the line was in the wrong place, such as inside a list
    raise ValueError("the change would affect other settings")


def _table_in(document: dict[str, Any], names: Sequence[str]) -> dict[str, Any]:
    """Return a nested table, and create it if it is missing. Raises ValueError."""
    for name in names:
        document = document.setdefault(name, {})
        if not isinstance(document, dict):
            raise ValueError(f"{name} is not a table")
    return document


def _set(document: dict[str, Any], table: Sequence[str], key: str, value: Any) -> None:
    if value is None:
        del _table_in(document, table)[key]
    else:
        _table_in(document, table)[key] = value


def _with_line_for(text: str, table: Sequence[str], key: str) -> Iterator[str]:
    """Yield versions of the text that have a line for a new setting, the best first."""
    lines = text.split("\n")
    start = 0
    if table:
        header = f"[{'.'.join(table)}]"
        written = header if header in lines else f"#{header}"
        if written not in lines:
            return
        start = lines.index(written) + 1
        lines[start - 1] = header
    after_settings = start
    for number, line in enumerate(lines[start:], start):
        if line.startswith(("[", "#[")):
            break
        if line.partition("=")[0].rstrip() == f"#{key}":
            yield "\n".join([*lines[:number], line[1:], *lines[number + 1 :]])
        elif line.strip() and not line.startswith("#"):
            after_settings = number + 1
    yield "\n".join([*lines[:after_settings], f'{key} = ""', *lines[after_settings:]])
