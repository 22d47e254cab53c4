"""A page for each plugin with its keys, settings, templates and functions, and the list of the plugins."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any

from etcd_agent.config.toml_table import recording
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.settings import PluginsConfig, Resource
from tools.reference import settings
from tools.reference.descriptions import ROOT, expect_same, load
from tools.reference.markup import code, codes, joined, one_line, table
from tools.reference.templates import call


def names() -> list[str]:
    """Return the names of the plugins that come with the agent."""
    return sorted(path.parent.name for path in ROOT.glob("plugins/*/README.md"))


def overview() -> str:
    """Return the table of all plugins."""
    described = {name: load(f"plugins/{name}") for name in names()}
    rows = (
        (f"[{name}](/docs/reference/plugins/{name}.md)", each["purpose"], each["observes"])
        for name, each in described.items()
    )
    return table(("plugin", "for", "what the agent observes before it reports APPLIED"), rows)


def page(name: str) -> str:
    """Return the reference of one plugin."""
    described = load(f"plugins/{name}")
    return joined(
        f"This plugin is for {one_line(described['purpose'])}. "
        f"[Its README](/plugins/{name}/README.md) has examples.",
        _keys(name, described),
        "## Settings",
        f"These go into [the table `[plugins.{name}]`](/docs/reference/plugins.md#settings) of a resource.",
        _settings(name, described["settings"]),
        _templates(name, described.get("templates", {})),
        _functions(name, described.get("functions", {})),
    )


def _resource(name: str) -> Resource:
    return Resource(name, "", "", (), (), plugins={name: {}})


def _settings(name: str, described: Mapping[str, settings.Description]) -> str:
    loaded = PluginSet(PluginsConfig(dir=os.devnull))
    with recording() as recorded:
        loaded.veto("agent_check_settings", resource=_resource(name))
    asked = {each.key: each for each in recorded if each.key and each.table == ("plugins", name)}
    expect_same(f"plugins/{name}", asked, described)
    return settings.settings_table((key, asked[key], text) for key, text in described.items())


def _templates(name: str, described: Mapping[str, str]) -> str:
    found = [path.name for path in ROOT.glob(f"plugins/{name}/templates/*.j2")]
    expect_same(f"plugins/{name}", found, described)
    rows = [(code(f"{name}:{file}"), text) for file, text in described.items()]
    return joined("## Templates", table(("`src`", "what it writes"), rows)) if rows else ""


def _functions(name: str, described: Mapping[str, str]) -> str:
    """Return the functions of a plugin that offers them to other templates than its own."""
    if not described:
        return ""
    found: dict[str, Callable[..., Any]] = {}
    import_module(f"etcd_agent_plugins.{name}").agent_register_functions(found.__setitem__, _resource(name))
    expect_same(f"plugins/{name}", found, described)
    rows = ((code(call(each, found[each], skip=1)), text) for each, text in described.items())
    return joined("## Functions", table(("function", "result"), rows))


def _keys(name: str, described: Mapping[str, Any]) -> str:
    """Return a section for each kind of key.

    The fields of nginx and HAProxy are in tables, which also have defaults and directives. The other plugins
    list theirs while they read; tests/test_reference.py compares those with the descriptions.
    """
    if "keys" not in described:
        return ""
    tables = _field_tables(name)
    blocks = ["## Keys", one_line(described["about_keys"])]
    shown: set[str] = set()
    for section in described["keys"]:
        fields = {key: field for each in section.get("tables", ()) for key, field in tables[each].items()}
        rows = {tuple(key.split(", ")): text for key, text in section["rows"].items()}
        if fields:
            # A row with a slash is a key below the section's own, and has a section itself.
            listed = {key for keys in rows for key in keys if "/" not in key}
            elsewhere = {key for each in section.get("also", ()) for key in tables[each]}
            expect_same(f"plugins/{name}", fields.keys() - elsewhere, listed)
            shown |= fields.keys()
        blocks += [
            f"### {section['title']}" if "title" in section else "",
            one_line(section.get("text", "")),
            table(("key or field", "value"), (_row(keys, text, fields) for keys, text in rows.items())),
        ]
    expect_same(f"plugins/{name}", (key for each in tables.values() for key in each), shown)
    return joined(*blocks)


def _field_tables(name: str) -> dict[str, Mapping[str, Any]]:
    """Return the tables of a plugin's `fields.py` by their names; none if it has no such module."""
    if not (ROOT / "plugins" / name / "fields.py").exists():
        return {}
    kind = import_module("etcd_agent_plugins.common.directives").Field
    values = vars(import_module(f"etcd_agent_plugins.{name}.fields"))
    return {
        each: value
        for each, value in values.items()
        if isinstance(value, dict) and any(isinstance(field, kind) for field in value.values())
    }


def _row(keys: tuple[str, ...], text: str, fields: Mapping[str, Any]) -> tuple[str, str]:
    """Return a row with what the table of fields knows: the default, and directives of another name."""
    directives: list[str] = []
    for key in (key for key in keys if key in fields):
        field, of = fields[key], f" of `{key}`" if len(keys) > 1 else ""
        if field.required:
            text += f" `{key}` is required." if of else " Required."
        elif field.default not in (None, ()):
            text += (
                f" Default{of}: `{str(field.default).lower() if field.default is True else field.default}`."
            )
        patterns = field.write.split(";") if isinstance(field.write, str) else ()
        directives += [each.partition("{}")[0].strip(" =(-") for each in patterns]
    others = [each for each in dict.fromkeys(directives) if each and each not in keys]
    return codes(keys), text + (f" Written as {codes(others)}." if others else "")
