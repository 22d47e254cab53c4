"""JSON Schemas of the configuration files, made by watching the loaders.

A loader reads a minimal file while each ``Table`` records which keys it is asked for, and with which
converter. So a new setting is in the schema as soon as the loader reads it. A schema may accept more than the
loader, such as two settings that exclude each other. It accepts less only where ``confd_file`` rewrites a
file before the loader reads it: confd's other spellings are not in the schemas.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from etcd_agent.config import toml_table as tables
from etcd_agent.config.agent_file import load
from etcd_agent.config.resource_file import load_resource
from etcd_agent.config.services_file import load_service
from etcd_agent.config.toml_table import Asked, recording

Schema = dict[str, Any]
_ANY_NAME = "NAME"
"""In a minimal file: a table whose name the user chooses."""
_TEMPLATE = 'src = "a"\ndest = "/a"\n'
_UPSTREAM_CHECK = f'[health.upstreams.{_ANY_NAME}]\nhttp = "http://a/"\nenabled = false\n'
FILES: dict[str, tuple[str, Callable[[str], object], tuple[str, ...]]] = {
    "agent": ("Settings of etcd-py-agent", load, (f'[reloads.{_ANY_NAME}]\ncmd = "a"', 'backend = "etcd"')),
    "resource": (
        "A resource of etcd-py-agent: conf.d/*.toml",
        load_resource,
        (
            f'[resource]\nkeys = ["/a"]\n[[template]]\n{_TEMPLATE}{_UPSTREAM_CHECK}',
            f'[template]\nkeys = ["/a"]\n{_TEMPLATE}',
        ),
    ),
    "service": (
        "A service that etcd-py-agent registers: services.d/*.toml",
        lambda path: load_service(path, "host"),
        ('[service]\naddress = "a:1"',),
    ),
}
"""By kind of file: the title, the loader, and a minimal file for each way that the loader can take."""


def of_file(kind: str, plugins: Mapping[str, Callable[[], object]]) -> Schema:
    """The schema (draft 7, which all editors know) of a kind of file.

    ``plugins`` has, by name, a function that makes the plugin read an empty ``[plugins.NAME]``.
    """
    title, loader, texts = FILES[kind]
    forms = []
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "a.toml")
        for text in texts:
            path.write_text(text)
            with recording() as asked:
                loader(str(path))
            forms.append(_table(asked, ()))
    settings = {name: _plugin(name, read) for name, read in plugins.items()}
    if kind == "agent":
        schema = forms[0]
        schema["properties"]["backend"] = {"anyOf": [form["properties"]["backend"] for form in forms]}
        schema["properties"]["plugins"]["properties"]["config"]["properties"] = settings
    elif kind == "resource":
        plain, of_confd = forms
        plain["properties"]["plugins"]["properties"] = settings
        head = plain["properties"]["resource"]
        head["anyOf"] = [{"required": head.pop("required")}, {"required": ["layers"]}]
        schema = {"anyOf": [plain, of_confd]}
    else:
        (schema,) = forms
    return {"$schema": "http://json-schema.org/draft-07/schema#", "title": title, **schema}


def _plugin(name: str, read: Callable[[], object]) -> Schema:
    """The schema of a plugin's settings.

    No setting is required, because agent.toml and the resource file each may have a part of them.
    """
    with recording() as asked:
        read()
    schema = _table(asked, ("plugins", name))
    schema.pop("required", None)
    return schema


def _table(asked: Iterable[Asked], at: tuple[str, ...]) -> Schema:
    """The schema of the table at the path ``at``. It refuses unknown keys if the loader does."""
    here = [each for each in asked if each.table == at]
    ways = {each.way for each in here}
    properties: dict[str, Schema] = {}
    for each in here:
        if each.way in ("take", "require"):
            properties[each.key] = _value(each)
        elif each.way in ("table", "tables"):
            below = _table(asked, (*at, each.key))
            several = {"anyOf": [{"type": "array", "items": below}, below]}
            properties[each.key] = below if each.way == "table" else several
    schema: Schema = {"type": "object", "properties": properties}
    required = {each.key for each in here if each.way == "require"}
    required |= {key for key, below in properties.items() if "required" in below and key != _ANY_NAME}
    if required:
        schema["required"] = sorted(required)
    if "keys" in ways:
        schema["additionalProperties"] = properties.pop(_ANY_NAME, True)
    elif "finish" in ways:
        schema["additionalProperties"] = False
    return schema


def _value(asked: Asked) -> Schema:
    """What the converter declares, with what its error says as the description."""
    assert asked.convert is not None
    schema = tables.schema_of(asked.convert)
    if expected := _expected(asked.convert):
        schema.setdefault("description", f"{expected[0].upper()}{expected[1:]}.")
    # Other defaults depend on the host or on the file's name.
    if schema.get("anyOf") == tables.DURATION and isinstance(asked.default, float):
        schema["default"] = f"{asked.default:g}s"
    elif (
        schema.get("type") in ("boolean", "integer", "number") and asked.default is not None
    ) or asked.default in schema.get("enum", ()):
        schema["default"] = asked.default
    return schema


def _expected(convert: Callable[[Any], Any]) -> str:
    """The "..." of a converter's error "expected ..., not None"; "" if it has no such error."""
    try:
        convert(None)
    except Exception as error:  # the converter of a plugin may raise anything
        found = re.match(r"expected (.+), not None", str(error))
        return found[1] if found else ""
    return ""
