"""Converts the configuration of consul-template, in HCL or JSON: each ``template`` block becomes a resource.

consul-template watches whatever a template reads; the agent needs ``keys``. They are derived from the
constant parts of the keys in the template.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from typing import Any

import tomli_w

from etcd_agent.config.toml_table import read_text
from etcd_agent.convert import hcl
from etcd_agent.convert.calls import CONSUL_TEMPLATE
from etcd_agent.convert.conversion import Conversion
from etcd_agent.convert.go_lexer import DELIMITERS, SourceError
from etcd_agent.convert.names import jinja_name, resource_name
from etcd_agent.errors import ConfigError
from etcd_agent.model.settings import minimal_ranges
from etcd_common import textfiles

_INTERVAL = "10m"
_OWNERS = {"user": "owner", "uid": "owner", "group": "group", "gid": "group"}


def convert(path: str) -> Conversion:
    """Convert a configuration of consul-template.

    ``path`` is a file, or a folder whose files are all read, whatever their names. Raises ConfigError.
    """
    conversion = Conversion()
    agent: dict[str, Any] = {}
    files = _configurations(conversion, path)
    delimiters: dict[str, Any] = {}
    for settings in files.values():  # they apply to the templates of all files
        for block in _blocks(settings.pop("default_delimiters", [])):
            delimiters |= block
    destinations: set[str] = set()
    for file, settings in files.items():
        for block in _blocks(settings.pop("template", [])):
            try:
                if (dest := str(block.get("destination"))) in destinations:
                    raise ConfigError(f"{file}: an earlier template writes {dest} too")
                _add_resource(conversion, file, block, delimiters)
                destinations.add(dest)
            except ConfigError as error:
                conversion.problems.append(f"{error}; the resource is left out")
        if "wait" in settings:
            agent["wait"] = _wait(settings.pop("wait"))
        if settings.pop("exec", None):
            conversion.problems.append(f"{file}: exec is not converted; run that program as a service")
        conversion.notes += [f"{file}: {name} is left out" for name in settings]
    if not conversion.files and not conversion.problems:
        raise ConfigError(f"{path}: expected a configuration of consul-template with template blocks")
    conversion.files["agent.toml"] = '# nodes = ["http://127.0.0.1:2379"]\n' + tomli_w.dumps(agent)
    return conversion


def _configurations(conversion: Conversion, path: str) -> dict[str, dict[str, Any]]:
    """The settings of each file. The others are templates, or are named as left out. Raises ConfigError."""
    if not os.path.isdir(path):
        return {path: _settings(path)}
    found: dict[str, dict[str, Any]] = {}
    errors: dict[str, ConfigError] = {}
    for file in conversion.files_below(path):
        try:
            if os.path.exists(file) and not os.path.isfile(file):  # reading a pipe would never end
                conversion.notes.append(f"{file}: not a regular file; it is left out")
            else:
                found[file] = _settings(file)
        except ConfigError as error:
            errors[file] = error
    sources = {
        os.path.realpath(_source_path(file, block["source"]))
        for file, settings in found.items()
        for block in _blocks(settings.get("template", []))
        if isinstance(block.get("source"), str)
    }
    for file, reason in errors.items():
        if os.path.realpath(file) in sources:
            continue
        if file.endswith((".hcl", ".json")):
            raise reason
        is_configuration = file.endswith((".cfg", ".conf", ".config")) or _has_template_block(file)
        (conversion.problems if is_configuration else conversion.notes).append(
            f"{reason}; the file is left out"
        )
    return {file: settings for file, settings in found.items() if os.path.realpath(file) not in sources}


def _has_template_block(path: str) -> bool:
    """Whether the file has a ``template`` block. True also if that is not known."""
    try:
        return bool(re.search(r"""^[\s{]*"?template"?\s*[{=:]""", read_text(path), re.MULTILINE))
    except ConfigError:
        return True


def _settings(path: str) -> dict[str, Any]:
    text = read_text(path)
    try:
        return dict(textfiles.parse_json(text)) if text.lstrip().startswith("{") else hcl.parse(text)
    except textfiles.TextError as error:
        raise ConfigError(error.located(path)) from error
    except SourceError as error:
        raise ConfigError(f"{path}:{error.line}: not HCL: {error}") from error


def _blocks(value: Any) -> Iterator[dict[str, Any]]:
    """JSON can have one block without a list. Its null means that a setting is not set."""
    for block in value if isinstance(value, list) else [value]:
        if isinstance(block, dict):
            yield {name: each for name, each in block.items() if each is not None}


def _wait(value: Any) -> dict[str, str]:
    """Read the limits of ``wait`` from a block, or from "MIN:MAX"."""
    if isinstance(value, str):
        return dict(zip(("min", "max"), value.split(":"), strict=False))
    return {name: str(block[name]) for block in _blocks(value) for name in ("min", "max") if name in block}


def _add_resource(
    conversion: Conversion, file: str, block: dict[str, Any], delimiters: dict[str, Any]
) -> None:
    dest, source, contents = (block.pop(name, None) for name in ("destination", "source", "contents"))
    if not isinstance(dest, str) or not isinstance(source or contents, str):
        raise ConfigError(f"{file}: expected destination, and source or contents, in each template block")
    name = resource_name(os.path.basename(dest), conversion.files)
    origin = _source_path(file, source) if source else f"{file}: contents for {dest}"
    left, right = (
        str(block.pop(f"{side}_delimiter", "") or delimiters.get(side) or default)
        for side, default in zip(("left", "right"), DELIMITERS, strict=True)
    )
    text = conversion.read_template(origin) if source else contents
    translation = conversion.add_template(name, origin, text, CONSUL_TEMPLATE, (left, right))
    head: dict[str, Any] = {
        "keys": [key or "/" for key in minimal_ranges(each.rstrip("/") for each in translation.keys)]
    }
    if translation.needs_interval:
        head["interval"] = _INTERVAL
    if "wait" in block:
        head["wait"] = _wait(block.pop("wait"))
    template = {"src": jinja_name(name), "dest": os.path.abspath(dest)}
    template |= {ours: block.pop(theirs) for theirs, ours in _OWNERS.items() if theirs in block}
    if (mode := block.pop("perms", None)) is not None:
        template["mode"] = f"{mode:04o}" if isinstance(mode, int) else mode
    directories = {"make_directories": True} if block.pop("create_dest_dirs", True) else {}
    tables = [("[resource]", head), ("[[template]]", template | directories), ("[reload]", _reload(block))]
    conversion.files[f"conf.d/{name}.toml"] = "\n".join(
        f"{title}\n{tomli_w.dumps(table).replace('[wait]', '[resource.wait]')}"
        for title, table in tables
        if table
    )
    if not os.path.isabs(dest):
        conversion.notes.append(f"{file}: {dest} is taken as {template['dest']}")
    conversion.notes += [f"{file}: {setting} for {dest} is left out" for setting in block]


def _source_path(file: str, source: str) -> str:
    """Find the file of a template.

    consul-template looks in its working directory; a copied configuration has its templates beside it.
    """
    parts = source.split("/")
    places = [source, *(os.path.join(os.path.dirname(file), *parts[at:]) for at in range(len(parts)))]
    return next(filter(os.path.exists, places), source)


def _reload(block: dict[str, Any]) -> dict[str, Any]:
    found = {"cmd": block.pop("command", None), "timeout": block.pop("command_timeout", None)}
    for inner in _blocks(block.pop("exec", [])):
        found |= {
            "cmd": inner.pop("command", found["cmd"]),
            "timeout": inner.pop("timeout", found["timeout"]),
        }
        block |= {f"exec.{name}": value for name, value in inner.items()}
    if isinstance(found["cmd"], list) and len(found["cmd"]) == 1:  # a single word is given to the shell
        found["cmd"] = found["cmd"][0]
    return {name: value for name, value in found.items() if value} if found["cmd"] else {}
