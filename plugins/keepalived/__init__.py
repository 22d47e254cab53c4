"""keepalived: virtual addresses (VRRP) and virtual servers (IPVS) from keys, checked by ``--config-test``.

Attach it with a table ``[plugins.keepalived]``; README.md is the manual. The plugin keeps no state.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from etcd_agent import (
    Adapted,
    Applied,
    Problem,
    Resource,
    Staged,
    Table,
    hookimpl,
    syntax,
    tables,
    templates_beside,
    units,
)

from ..common import extra_lines, processes, service
from . import marker, model

AGENT_API = ">=1,<2"
NAME = "keepalived"
# "#" and "!" start a comment, "$" a parameter, "@" a condition and "~" a repetition.
SYNTAX = syntax.Syntax(
    NAME, re.compile(r"[%&+./0-9:=?A-Z_a-z-]+"), "one word of letters, digits and '%&+./:=?_-'"
)
_LEVELS = ("/", "/global", "/scripts/*", "/groups/*", "/instances/*", "/services/*", "/services/*/servers/*")


@dataclass(frozen=True, slots=True)
class Settings(service.Settings):
    """``[plugins.keepalived]``: the commands that keys can name."""

    scripts: Mapping[str, extra_lines.Lines]
    marker: bool = True


def _settings(table: Table) -> Settings:
    return Settings(
        **service.take(table, "/usr/sbin/keepalived", "keepalived.service", _LEVELS),
        scripts=table.take("scripts", _scripts, {}),
        marker=table.take("marker", tables.boolean, True),
    )


def _scripts(value: Any) -> dict[str, extra_lines.Lines]:
    scripts = extra_lines.named(value)
    for name, lines in scripts.items():
        if len(lines) != 1 or '"' in lines[0]:
            raise ValueError(f"{name}: expected one command without double quotes")
    return scripts


_SERVICE = service.Service(
    NAME,
    _LEVELS,
    _settings,
    lambda settings: {"keepalived": lambda view, host_id: model.build(view, host_id, settings.scripts)},
)
settings_of = _SERVICE.settings_of
agent_check_settings = _SERVICE.agent_check_settings
agent_observe = _SERVICE.agent_observe
agent_register_functions = _SERVICE.agent_register_functions
agent_register_templates = templates_beside(__file__, NAME, {"keepalived.conf.j2": SYNTAX})


@hookimpl
def agent_adapt(resource: Resource, files: Mapping[str, bytes]) -> Adapted | None:
    settings = settings_of(resource)
    if settings is None or not settings.marker:
        return None
    return Adapted({dest: marker.marked(content) for dest, content in files.items()})


@hookimpl
def agent_validate(resource: Resource, staged: Staged) -> Problem | None:
    if settings := settings_of(resource):
        for file in service.files_of(resource, staged, f"{NAME}:keepalived.conf.j2"):
            # It prints nothing about a good file.
            command = (settings.program, "--config-test", "--use-file", file.path)
            if problem := service.check(resource, staged, command, "."):
                return problem
    return None


@hookimpl
def agent_reload(resource: Resource, applied: Applied) -> str | None:
    """Reload keepalived.

    A reload keeps the state of each instance, so no address moves unless the new file requires it.
    """
    return service.reload(settings_of(resource), resource, applied, units.RELOAD)


@hookimpl
def agent_health(resource: Resource, applied: Applied) -> Problem | None:
    """The processes for the instances and the virtual servers run with the file on disk."""
    settings = settings_of(resource)
    if settings is None or not settings.marker or not processes.named(NAME):
        return None
    for path in filter(Path.exists, map(Path, applied.files)):
        for name in marker.process_names(path.read_bytes()):
            if not processes.named(name):
                remedy = "it must be keepalived's main file, or be included by that"
                return Problem(
                    f"keepalived has not loaded it: there is no process {name}; {remedy}", str(path)
                )
    return None
