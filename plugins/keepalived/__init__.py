"""keepalived: virtual addresses (VRRP) and virtual servers (IPVS) from keys, checked by ``--config-test``.

Attach it with a table ``[plugins.keepalived]``; README.md is the manual. The plugin keeps no state.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from etcd_agent import (
    Applied,
    Problem,
    Resource,
    Staged,
    attached,
    hookimpl,
    syntax,
    templates_beside,
)

from .. import extra_lines, service, units
from . import model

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


def settings_of(resource: Resource) -> Settings | None:
    """The settings for a resource, or None where the plugin is not attached. Raises ConfigError."""
    table = attached(resource, NAME)
    if table is None:
        return None
    settings = Settings(
        **service.take(table, "/usr/sbin/keepalived", "keepalived.service", _LEVELS),
        scripts=table.take("scripts", _scripts, {}),
    )
    table.finish()
    return settings


def _scripts(value: Any) -> dict[str, extra_lines.Lines]:
    scripts = extra_lines.named(value)
    for name, lines in scripts.items():
        if len(lines) != 1 or '"' in lines[0]:
            raise ValueError(f"{name}: expected one command without double quotes")
    return scripts


agent_register_templates = templates_beside(__file__, NAME, {"keepalived.conf.j2": SYNTAX})


@hookimpl
def agent_check_settings(resource: Resource) -> None:
    settings_of(resource)


@hookimpl
def agent_register_functions(register: Callable[[str, Callable[..., Any]], None], resource: Resource) -> None:
    if settings := settings_of(resource):
        register("keepalived", lambda view, host_id: model.build(view, host_id, settings.scripts))
        register("keepalived_extra", lambda view: extra_lines.Extra(view, NAME, _LEVELS).at)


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
    """A reload keeps the state of each instance, so no address moves unless the new file requires it."""
    return service.reload(settings_of(resource), resource, applied, units.RELOAD)
