"""Converts the folder of confd: ``confd.toml``, ``conf.d/`` and the templates that its resources use.

The agent reads confd's resource files, so they keep their text and comments: only ``src`` changes, and an
``interval`` is added where a template needs one.
"""

from __future__ import annotations

import os
import posixpath
import re
from typing import Any

import tomli_w

from etcd_agent.config.toml_table import parse_toml, read_text
from etcd_agent.convert.calls import CONFD
from etcd_agent.convert.conversion import Conversion
from etcd_agent.convert.names import jinja_name, resource_name
from etcd_agent.errors import ConfigError

_DEFAULT_INTERVAL_S = 600
# confd accepts files that are not valid TOML, such as lists with two commas, so tomlkit cannot edit them.
_SRC = re.compile(r"""^([ \t]*)(src[ \t]*=[ \t]*)(?:"[^"\n]*"|'[^'\n]*')""", re.MULTILINE | re.IGNORECASE)
_PREFIX = re.compile(r"(?im)^[ \t]*prefix[ \t]*=.*\n?")
_STARTS_DAEMON = re.compile(r"(?im)^\s*reload_cmd\s*=.*(haproxy\b.* -(D|sf|st)\b|nohup |[^&>]&\s*['\"]\s*$)")
_SAME_SETTINGS = (
    "client_cakeys",
    "client_cert",
    "client_key",
    "keep_stage_file",
    "noop",
    "srv_domain",
    "srv_record",
    "sync_only",
    "username",
)
_LOG_LEVELS = {"debug": "debug", "info": "info", "warn": "warning", "warning": "warning"}


def convert(directory: str) -> Conversion:
    """Convert a folder of confd.

    Raises ConfigError if the folder has no resources, or confd.toml cannot be read.
    """
    main = os.path.join(directory, "confd.toml")
    conversion = convert_with(directory, main, _toml(main)[1] if os.path.exists(main) else {})
    conversion.notes += [
        f"{name}: its reload command starts a daemon, which would end with the agent's unit; "
        "give the daemon a unit, or use `etcd-py-agent adopt confd`"
        for name, text in conversion.files.items()
        if _STARTS_DAEMON.search(text)
    ]
    return conversion


def convert_with(
    directory: str, main: str, settings: dict[str, Any], *, joins_prefixes: bool | None = None
) -> Conversion:
    """As ``convert``, with these settings in place of those of the file ``main``.

    ``joins_prefixes``: whether a resource's prefix follows that of the settings; None if that is unknown.
    """
    conversion = Conversion()
    found = conversion.files_below(f"{directory}/conf.d")
    paths = [path for path in found if path.endswith("toml")]  # confd asks for no dot before it
    if not paths:
        raise ConfigError(f"{directory}: expected the directory of confd, with conf.d/*.toml and templates/")
    conversion.notes += [
        f"{path}: is left out; confd does not read it either" for path in found if not path.endswith("toml")
    ]
    agent = _agent_settings(conversion, main, settings)
    conversion.files["agent.toml"] = "# Converted from confd.toml.\n" + tomli_w.dumps(agent)
    for path in paths:
        stem = os.path.relpath(path, f"{directory}/conf.d").removesuffix(".toml")
        try:
            text = _resource(conversion, directory, path, agent, joins_prefixes)
        except ConfigError as error:
            conversion.problems.append(f"{error}; {os.path.basename(path)} is left out")
        else:
            conversion.files[f"conf.d/{resource_name(stem, conversion.files)}.toml"] = text
    for path in conversion.files_below(f"{directory}/templates"):
        if not conversion.is_template(path):
            conversion.notes.append(f"{path}: is left out; no converted resource uses it")
    return conversion


def _toml(path: str) -> tuple[str, dict[str, Any]]:
    text = read_text(path)
    return text, dict(parse_toml(text, path).raw)


def _agent_settings(conversion: Conversion, path: str, settings: dict[str, Any]) -> dict[str, Any]:
    left = {name.replace("-", "_"): value for name, value in settings.items()}
    agent = {name: left.pop(name) for name in _SAME_SETTINGS if left.get(name)}
    scheme, backend, nodes = left.pop("scheme", "http"), left.pop("backend", None), left.pop("nodes", None)
    if backend in (None, "etcd", "etcdv3"):
        if isinstance(nodes, list) and nodes and not agent.keys() & {"srv_domain", "srv_record"}:
            agent["nodes"] = [node if "://" in str(node) else f"{scheme}://{node}" for node in nodes]
    else:
        conversion.problems.append(
            f"{path}: copy the keys of the backend {backend} to the store, and set nodes"
        )
    if backend in (None, "etcd"):
        conversion.notes.append(
            f'{path}: the agent reads keys of the v3 API; if confd reads those of v2, set backend = "etcd"'
        )
    if prefix := str(left.pop("prefix", "")).strip("/"):
        agent["prefix"] = f"/{prefix}"
    if isinstance(left.get("interval"), int):
        agent["interval"] = f"{left.pop('interval')}s"
    if "log_level" in left:
        agent["log_level"] = _LOG_LEVELS.get(str(left.pop("log_level")).lower(), "error")
    if left.pop("password", None):
        conversion.problems.append(
            f"{path}: put the password into a file of mode 0600, and set password_file"
        )
    unknown = [name for name in left if left[name] and name not in ("confdir", "watch", "basic_auth")]
    conversion.notes += [f"{path}: {name} is left out" for name in unknown]
    return agent


def _resource(
    conversion: Conversion, directory: str, path: str, agent: dict[str, Any], joins_prefixes: bool | None
) -> str:
    text, data = _toml(path)
    table = {name.lower(): value for name, value in data.items()}.get("template")
    table = {name.lower(): value for name, value in table.items()} if isinstance(table, dict) else {}
    src, line = table.get("src"), _SRC.search(text)
    if not isinstance(src, str) or line is None:
        raise ConfigError(f'{path}: expected [template] with a line src = "FILE"')
    src = posixpath.normpath(src.lstrip("/"))
    new = line[1] + line[2] + tomli_w.dumps({"src": jinja_name(src)}).removeprefix("src = ").rstrip("\n")
    if _add_templates(conversion, directory, src) and "interval" not in table:
        interval = agent.get("interval", f"{_DEFAULT_INTERVAL_S}s")
        new = f'{line[1]}interval = "{interval}"  # the template reads more than keys\n{new}'
    text = text[: line.start()] + new + text[line.end() :]
    if joins_prefixes is not None:
        return text if joins_prefixes else _PREFIX.sub("", text)
    if "prefix" in agent and str(table.get("prefix", "")).strip("/"):
        conversion.problems.append(
            f"{path}: the agent joins its prefix and this one, as the fork of confd does; "
            "confd 0.16 ignores this one, so remove it if you run that version"
        )
    return text


def _add_templates(conversion: Conversion, directory: str, src: str) -> bool:
    """Translate a template and those that it includes. Returns whether one of them needs an interval."""
    names, needs_interval = [src], False
    for name in names:
        origin = os.path.join(directory, "templates", name)
        text = conversion.read_template(origin)
        translation = conversion.add_template(name, origin, text, CONFD, is_included=name != src)
        names += [each for each in dict.fromkeys(translation.includes) if each not in names]
        needs_interval |= translation.needs_interval
    return needs_interval
