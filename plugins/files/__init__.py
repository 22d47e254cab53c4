"""Files from a prefix: the keys below it as JSON, YAML, TOML, .properties, INI or environment file.

Attach it with a table ``[plugins.files]``; README.md is the manual. The plugin reloads nothing.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

from etcd_agent import (
    Problem,
    ReloadError,
    Resource,
    Snapshot,
    View,
    attached,
    hookimpl,
    refuse_change,
    tables,
    templates_beside,
    units,
)
from etcd_common.display import printable

from ..common import envfile
from . import formats, model

AGENT_API = ">=1,<2"
NAME = "files"
_PREFIX = re.compile(r"(?:[A-Za-z_][A-Za-z0-9_]*)?")
_SECRET = re.compile(
    r"PASS|PWD|(?<![A-Z])PW(?![A-Z])|SECRET|TOKEN|CREDENTIAL|KEY(?![A-Z])|DSN|DATABASE_URL", re.IGNORECASE
)
_WRITERS = {"json": formats.to_json, "yaml": formats.to_yaml, "toml": formats.to_toml}
_NUMBERED = re.compile(r"/[0-9]+(?:/|\Z)")


@dataclass(frozen=True, slots=True)
class Settings:
    """``[plugins.files]``."""

    top: str
    types: str
    lists: bool
    section: str
    env_prefix: str
    env_case: str
    env_reader: str = envfile.UNSTATED
    mapping: str = ""
    quotes: str = ""
    layer_lists: str = ""
    layer_names: str = ""
    exclude: tuple[str, ...] = ()


def settings_of(resource: Resource) -> Settings | None:
    """The settings for a resource, or None where the plugin is not attached. Raises ConfigError."""
    table = attached(resource, NAME)
    if table is None:
        return None
    settings = Settings(
        top=table.take("top", tables.key_path, ""),
        types=table.take("types", tables.choice("json", "text"), "json"),
        lists=table.take("lists", tables.boolean, False),
        section=table.take("section", tables.string, ""),
        env_prefix=table.take("env_prefix", _env_prefix, ""),
        env_case=table.take("env_case", tables.choice("upper", "keep"), "upper"),
        env_reader=table.take("env_reader", envfile.READER, envfile.UNSTATED),
        mapping=table.take("mapping", tables.choice("nested", "json"), ""),
        quotes=table.take("quotes", tables.choice("drop", "keep"), ""),
        layer_lists=table.take("layer_lists", tables.choice("replace", "merge"), ""),
        layer_names=table.take("layer_names", tables.choice("relaxed", "exact"), ""),
        exclude=table.take("exclude", _excluded, ()),
    )
    table.finish()
    return settings


def _env_prefix(value: Any) -> str:
    if not _PREFIX.fullmatch(tables.string(value)):
        raise ValueError(f"expected the beginning of a variable's name, not {tables.describe(value)}")
    return str(value)


@tables.accepts(type="array", items={"type": "string"})
def _excluded(value: Any) -> tuple[str, ...]:
    keys = tuple(map(tables.key_path, tables.strings(value)))
    if "" in keys:
        raise ValueError('expected keys below the prefix, such as "/databases", not "/"')
    return keys


agent_register_templates = templates_beside(__file__, NAME)


@hookimpl
def agent_register_functions(register: Callable[[str, Callable[..., Any]], None], resource: Resource) -> None:
    settings = settings_of(resource)
    if settings is not None:
        for name, function in _functions(settings).items():
            register(name, function)


def _functions(settings: Settings) -> Mapping[str, Callable[..., Any]]:
    """The template functions. ``top`` None means the setting ``top``."""
    from . import documents  # slow to import

    is_nested = settings.mapping == "nested"

    def start(top: str | None) -> str:
        return settings.top if top is None else top

    def own(view: View) -> View:
        return view.without(settings.exclude) if settings.exclude else view

    def document(view: View, top: str | None, form: str) -> str:
        if is_nested or form == "properties":
            return documents.text(
                own(view),
                start(top),
                form,
                quotes=settings.quotes,
                layer_lists=settings.layer_lists,
                layer_names=settings.layer_names,
            )
        data = tree(view, top)
        if not settings.mapping and settings.types == "json":
            documents.refuse_differences(own(view), start(top), form, data)
        return _WRITERS[form](data)

    def tree(view: View, top: str | None = None) -> dict[str, Any]:
        if is_nested:
            return dict(json.loads(document(view, top, "json")))
        return model.tree(own(view), start(top), typed=settings.types == "json", lists=settings.lists)

    def leaves(view: View, top: str | None = None) -> list[tuple[tuple[str, ...], str]]:
        if is_nested:
            return documents.leaves(own(view), start(top), settings.layer_lists, settings.layer_names)
        return list(model.leaves(own(view), start(top)))

    def environment(view: View, top: str | None = None) -> str:
        """Write the keys below ``top`` as an environment file."""
        upper, is_exact = settings.env_case == "upper", partial(_is_secret, view.resource)
        return formats.to_env(
            leaves(view, top), settings.env_prefix, upper=upper, is_exact=is_exact, reader=settings.env_reader
        )

    return {
        "tree": tree,
        "tree_json": lambda view, top=None: document(view, top, "json"),
        "tree_yaml": lambda view, top=None: document(view, top, "yaml"),
        "tree_toml": lambda view, top=None: document(view, top, "toml"),
        "tree_properties": lambda view, top=None: document(view, top, "properties"),
        "tree_ini": lambda view, top=None: formats.to_ini(leaves(view, top), settings.section),
        "tree_env": environment,
    }


def _is_secret(resource: Resource, variable: str) -> bool:
    """Whether an environment variable counts as a secret: by its name, or because a template is marked as
    sensitive.

    dotenv must read a secret unchanged. In other values, replacing ${NAME} may be intended.
    """
    is_sensitive = any(each.sensitive and not each.src.startswith("database:") for each in resource.templates)
    return is_sensitive or bool(_SECRET.search(variable))


@hookimpl
def agent_adapt(
    resource: Resource, files: Mapping[str, bytes], previous: Mapping[str, bytes], snapshot: Snapshot
) -> None:
    """Refuse a change whose files the application would misread. It changes no file.

    That concerns secrets that dotenv would read differently, and lists with a missing number, such as the
    keys ``0`` and ``2`` without ``1``, which would be written as maps.
    """
    if (settings := settings_of(resource)) is None:
        return
    if settings.env_reader == envfile.UNSTATED:
        _refuse_escapes(resource, files)
    _refuse_gaps(settings, resource, files, previous, snapshot)


def _refuse_escapes(resource: Resource, files: Mapping[str, bytes]) -> None:
    """Refuse an environment file in which a secret has an escaped ``$`` or backquote, which dotenv would
    misread.

    The file is accepted if systemd reads it. The template function ``tree_env`` cannot decide that: it does
    not know the file's path, and a unit can change without any key changing.
    """
    sources = {each.dest: each.src for each in resource.templates}
    for dest, content in files.items():
        is_own = sources.get(dest) == f"{NAME}:env.j2"
        may_call_tree_env = is_own or ":" not in sources.get(dest, "")
        if not may_call_tree_env or (b"\\$" not in content and b"\\`" not in content):
            continue
        names = envfile.names_with_escapes(os.fsdecode(content))
        secret = next((name for name in names if _is_secret(resource, name)), None)
        if secret and not _is_read_by_systemd(resource, dest):
            refuse_change(
                f"{dest}: dotenv libraries would read another value of {secret if is_own else 'a secret'}, "
                "because of a $ or a backquote; change the value, name the file in EnvironmentFile= of the "
                'unit in [reload], or set env_reader = "shell" if only a shell or systemd reads the file',
                is_public=True,  # Only in the plugin's own template is the name surely that of a key.
            )


def _is_read_by_systemd(resource: Resource, dest: str) -> bool:
    """Whether ``[reload]`` names units, and each has the file as an ``EnvironmentFile=``."""
    name, command = resource.reload.unit, resource.reload.cmd
    named = [units.Unit(name, resource)] if name else units.Unit.within(command, resource)
    try:
        states = [state for unit in named for state in unit.states(["EnvironmentFiles"])]
    except ReloadError:  # no systemd
        return False
    return bool(states) and all(f" {dest} (" in f" {state.text('EnvironmentFiles')}" for state in states)


def _refuse_gaps(
    settings: Settings,
    resource: Resource,
    files: Mapping[str, bytes],
    previous: Mapping[str, bytes],
    snapshot: Snapshot,
) -> None:
    """Refuse a change that would turn a list in the present file into a map, because an item's number is
    missing.
    """
    changed = [dest for dest in files if dest in previous and files[dest] != previous[dest]]
    if not changed or not any(map(_NUMBERED.search, snapshot.entries)):
        return
    from . import lists  # slow to import

    view, sources = View(resource, snapshot), {each.dest: each.src for each in resource.templates}
    for dest in changed:
        is_own = sources.get(dest, "").startswith(f"{NAME}:")
        name = sources[dest].removeprefix(f"{NAME}:").removesuffix(".j2") if is_own else dest
        if (form := name.rpartition(".")[2].replace("yml", "yaml")) not in _WRITERS:
            continue
        for path, missing in lists.gaps(form, previous[dest], files[dest]):
            where = view.absolute(settings.top + path) if is_own else path
            refuse_change(
                f"the list {printable(where.encode(errors='replace'))} has no item {missing}, so {dest} "
                "would get a map; number the items from 0 without a gap, as `etcd-pyctl apply --nested` does",
                is_public=is_own,  # It names only keys.
            )


@hookimpl
def agent_check_settings(resource: Resource) -> Problem | None:
    settings = settings_of(resource)
    if settings and settings.mapping == "nested" and settings.types == "text":
        return Problem('plugins.files.types = "text" needs mapping = "json"')
    if (
        settings
        and settings.mapping != "nested"
        and (settings.quotes or settings.layer_lists or settings.layer_names)
    ):
        return Problem('plugins.files.quotes, layer_names and layer_lists need mapping = "nested"')
    return None
