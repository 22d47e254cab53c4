"""What confd and its maintained fork (abtreece/confd) accept, rewritten as the agent's loaders read it.

confd ignores the case of names, takes an empty string as a missing setting, and cleans paths. A setting that
cannot have confd's meaning here is an error if it would change which keys are read, or how; otherwise it is
left out with a warning.
"""

from __future__ import annotations

import logging
import os
import posixpath
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from etcd_agent.config import converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.toml_table import Table

logger = logging.getLogger(__name__)

# A setting of confd.toml, and the path of the one in agent.toml with the same meaning.
_RENAMED = {
    "log-level": "log_level",
    "log-format": "log_format",
    "sync-only": "sync_only",
    "etcd_nodes": "nodes",
    "debounce": "wait.min",
    "check_cmd_timeout": "commands.check_timeout",
    "reload_cmd_timeout": "commands.reload_timeout",
    "dial_timeout": "backend.dial_timeout",
    "backend_timeout": "backend.request_timeout",
    "retry_base_delay": "backend.retry.backoff",
    "retry_max_delay": "backend.retry.max_backoff",
}
_WITHOUT_EFFECT = (
    "basic_auth",
    "batch_interval",
    "debug",
    "failure_mode",
    "metrics_addr",
    "onetime",
    "preflight_timeout",
    "quiet",
    "read_timeout",
    "retry_max_attempts",
    "shutdown_timeout",
    "stat_cache_ttl",
    "systemd_notify",
    "template_cache",
    "verbose",
    "watch_error_backoff",
    "watchdog_interval",
    "write_timeout",
)
_REFUSED = {
    "password": "put it into a file of mode 0600, and set password_file",
    "auth_token": "set username and password_file",
    "client_insecure": "certificates are always verified; set client_cakeys",
}
_UNSET_IF_EMPTY = ("client_cakeys", "client_cert", "client_key", "srv_domain", "srv_record", "username")
_LOG_LEVELS = {"warn": "warning", "fatal": "error", "panic": "error"}
_TIMES = ("check_cmd_timeout", "reload_cmd_timeout", "min_reload_interval", "debounce")


def settings(root: Table) -> Table:
    """agent.toml, with those of its settings translated that are written as in confd.toml."""
    data = dict(root.raw)
    if isinstance(data.get("confd"), Mapping):  # the first versions had this header
        data = {**data.pop("confd"), **data}
    for name, advice in _REFUSED.items():
        if data.pop(name, None):
            raise root.error(f"confd's {name} is not supported: {advice}", name)
    for name in _WITHOUT_EFFECT:
        if data.pop(name, None):
            logger.warning("%s", root.error(f"confd's {name} has no effect here", name))
    for name, path in _RENAMED.items():
        if (value := data.pop(name, "")) != "" and not _put(data, path.split("."), value):
            raise root.error(f"{name} is confd's name for {path}: expected one of them", name)
    data = {name: value for name, value in data.items() if value != "" or name not in _UNSET_IF_EMPTY}
    scheme = root.holding(data).take("scheme", tables.choice("http", "https"), None)
    data.pop("scheme", None)
    if scheme and isinstance(data.get("nodes"), list):
        data["nodes"] = _with_scheme(data["nodes"], scheme)
    if isinstance(level := data.get("log_level"), str):
        data["log_level"] = _LOG_LEVELS.get(level.lower(), level.lower())
    if isinstance(data.get("prefix"), str):
        data["prefix"] = _clean(data["prefix"])
    return root.holding(data)


def _put(data: dict[str, Any], path: Sequence[str], value: Any) -> bool:
    """Set a value below tables. False if it is set already."""
    name, *rest = path
    if not rest:
        return name not in data and data.setdefault(name, value) is value
    below = data.get(name, {})
    if name == "backend" and isinstance(below, str):
        below = {"type": below}
    if not isinstance(below, Mapping):
        return False
    data[name] = dict(below)
    return _put(data[name], rest, value)


def _with_scheme(nodes: Iterable[Any], scheme: str) -> list[Any]:
    return [f"{scheme}://{node}" if isinstance(node, str) and "://" not in node else node for node in nodes]


def _clean(key: str) -> str:
    """Normalise a key as Go's ``path.Join("/", key)``."""
    return posixpath.normpath("/" + key.lstrip("/"))


def is_resource(root: Table) -> bool:
    """Whether the file has confd's form: a single ``[template]``, and no ``[resource]``."""
    return "resource" not in root and isinstance(_lowered(root.raw).get("template"), dict)


def _lowered(data: Mapping[str, Any]) -> dict[str, Any]:
    return {name.lower(): value for name, value in data.items()}


def resource_name(path: str) -> str:
    """A name for the resource in a file, from its path below conf.d; confd allows any."""
    stem = path.rpartition("/conf.d/")[2] if "/conf.d/" in path else os.path.basename(path)
    return re.sub(r"[^A-Za-z0-9._-]", "-", stem.removesuffix(".toml")).lstrip("._-")[:100] or "resource"


def resource(root: Table) -> Table:
    """A resource file with the values of its ``[template]`` in the agent's forms."""
    data = _lowered(root.raw)
    template = {
        name: value
        for name, value in _lowered(data["template"]).items()
        if (value != "" or name == "contents")
        and not (name in ("uid", "gid") and value == -1)
        and not (name in _TIMES and value == "0")
    }
    for name, rewrite in (
        ("prefix", _clean),
        ("src", lambda src: posixpath.normpath(src.lstrip("/"))),
        ("mode", lambda mode: re.sub(r"^0[oO]?0*(?=[0-7]{3})", "0", mode)),
        ("output_format", lambda name: "yaml" if name == "yml" else name),
    ):
        if isinstance(template.get(name), str):
            template[name] = rewrite(template[name])
    if isinstance(dest := template.get("dest"), str):
        template["dest"] = _clean(os.path.abspath(dest))
        if not dest.startswith("/"):
            message = f"dest is relative to the working directory: now {template['dest']}"
            logger.warning("%s", root.table("template").error(message, "dest"))
    return root.holding({**data, "template": template})


def split_keys(prefix: str, keys: Iterable[str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The keys below the prefix, relative to it; and those that leave it by ``..``, absolute."""
    inside: dict[str, None] = {}
    outside: dict[str, None] = {}
    for key in keys:
        absolute = _clean(f"{prefix}/{key}").rstrip("/")
        if f"{absolute}/".startswith(f"{prefix}/"):
            inside[absolute.removeprefix(prefix)] = None
        else:
            outside[absolute] = None
    return tuple(inside), tuple(outside)


def check_backend(table: Table, nodes: Sequence[str]) -> None:
    """Refuse a resource that names another store.

    The fork's ``[backend]`` of a resource must be the agent's store, whose members are ``nodes``.

    Revisions, rollouts and reports all refer to one store. Raises ConfigError.
    """
    kind = table.take("backend", tables.string, "")
    scheme = table.take("scheme", tables.string, "") or "http"
    if not kind:
        return  # the fork ignores such a table
    if kind not in ("etcd", "etcdv3"):
        raise table.error(f"the agent reads only etcd: copy the keys of {kind} to its store", "backend")
    table = table.holding({"nodes": _with_scheme(table.take("nodes", tables.strings, ()), scheme)})
    if table.raw["nodes"] and set(table.require("nodes", converters.endpoints)).isdisjoint(nodes):
        raise table.error(
            "an agent follows one store: expected one of the nodes of agent.toml; "
            "for another store, move this resource to an agent of its own (--instance)",
            "nodes",
        )
