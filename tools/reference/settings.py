"""The settings of the agent's files and of its plugins. Names, defaults and limits are those that the loaders
ask for, as for the JSON Schemas.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from etcd_agent.config import json_schema, toml_table
from etcd_agent.config.toml_table import Asked, recording
from tools.reference.descriptions import expect_same, load
from tools.reference.markup import code, codes, joined, table

_FOLDER = "etcd_agent/config"
Description = str | Mapping[str, str]
"""A text; or `text` and `default`, for a default that depends on something."""


def of_agent() -> str:
    """Return the settings of agent.toml."""
    return _sections(_read("agent", 0), load(_FOLDER)["agent"], "agent.toml")


def of_resources() -> str:
    """Return the settings of a resource file."""
    return _sections(_read("resource", 0), load(_FOLDER)["resource"], "A resource")


def of_confd() -> str:
    """Return the settings that only a resource file of confd has."""
    ours, described = _read("resource", 0), load(_FOLDER)["confd"]
    asked = {name: each for name, each in _read("resource", 1).items() if name not in ours}
    expect_same(_FOLDER, asked, described)
    return settings_table((name, asked[name], text) for name, text in described.items())


def of_services() -> str:
    """Return the settings of a service file."""
    return _sections(_read("service", 0), load(_FOLDER)["service"], "A service")


def by_name(asked: Iterable[Asked]) -> dict[str, Asked]:
    """Return the settings among what a loader has asked for, by their dotted names."""
    return {".".join((*each.table, each.key)): each for each in asked if each.way in ("take", "require")}


def _read(kind: str, form: int) -> dict[str, Asked]:
    """Return the settings that the loader asks for in one of the minimal files of a kind."""
    _, loader, texts = json_schema.FILES[kind]
    with tempfile.TemporaryDirectory() as folder, recording() as asked:
        path = Path(folder, "a.toml")
        path.write_text(texts[form])
        loader(str(path))
    return by_name(asked)


def _sections(asked: Mapping[str, Asked], described: Mapping[str, Description], title: str) -> str:
    """Return a section for each table of a file, in the order of the descriptions."""
    expect_same(_FOLDER, asked, described)
    sections: dict[str, list[tuple[str, Asked, Description]]] = {}
    for name, description in described.items():
        head, _, rest = name.partition(".")
        heading = f"{title}: `[{head}]`" if rest else f"{title}: the top level"
        sections.setdefault(heading, []).append((rest or head, asked[name], description))
    return joined(*(joined(f"### {heading}", settings_table(rows)) for heading, rows in sections.items()))


def settings_table(settings: Iterable[tuple[str, Asked, Description]]) -> str:
    """Return the table of some settings, each with its name as it is shown."""
    rows = []
    for name, asked, description in settings:
        schema = toml_table.schema_of(asked.convert) if asked.convert else {}
        if isinstance(description, str):
            description = {"text": description, "default": _default(asked, schema)}
        rows.append((code(name), description["default"], description["text"] + _limits(schema)))
    return table(("setting", "default", "meaning"), rows)


def _default(asked: Asked, schema: Mapping[str, Any]) -> str:
    """Return the default as one writes it in the file; nothing for an empty one."""
    value = asked.default
    if asked.way == "require":
        return "required"
    if value in (None, "", (), {}):
        return ""
    if isinstance(value, float) and schema.get("type") != "number":
        value = _duration(value)
    elif asked.convert is toml_table.size:
        value = f"{value // 2**20}MiB"
    return code(json.dumps(value))


def _duration(seconds: float) -> str:
    if 0 < seconds < 1:
        return f"{seconds * 1000:g}ms"
    return f"{seconds / 60:g}m" if seconds and seconds % 60 == 0 else f"{seconds:g}s"


def _limits(schema: Mapping[str, Any]) -> str:
    if len(choices := [str(each) for each in schema.get("enum", ()) if each]) > 1:
        return f" One of {codes(choices)}."
    if "minimum" in schema and "maximum" in schema:
        return f" From {schema['minimum']:,} to {schema['maximum']:,}."
    return ""
