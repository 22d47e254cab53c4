"""Files from a prefix: the keys below it as JSON, YAML, TOML, .properties, INI or environment file.

Attach it with a table ``[plugins.files]``; README.md is the manual. The plugin reloads nothing.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from etcd_agent import (
    Problem,
    Resource,
    Snapshot,
    View,
    attached,
    hookimpl,
    refuse_change,
    tables,
    templates_beside,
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
        """Write the keys below ``top`` as an environment file.

        Only secrets must be exact: in another value, ${NAME} may be meant for dotenv to replace.
        """
        templates = view.resource.templates
        is_sensitive = any(each.sensitive and not each.src.startswith("database:") for each in templates)

        def is_exact(name: str) -> bool:
            return is_sensitive or bool(_SECRET.search(name))

        upper = settings.env_case == "upper"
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


@hookimpl
def agent_adapt(
    resource: Resource, files: Mapping[str, bytes], previous: Mapping[str, bytes], snapshot: Snapshot
) -> None:
    """Refuse keys that would turn a list of the file in force into a map. It changes no file."""
    settings = settings_of(resource)
    changed = [dest for dest in files if dest in previous and files[dest] != previous[dest]]
    if settings is None or not changed or not any(map(_NUMBERED.search, snapshot.entries)):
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
