"""logrotate: the rotation of log files from keys, checked by ``logrotate --debug``.

Attach it with a table ``[plugins.logrotate]``; README.md is the manual. There is no reload, because logrotate
reads its files at each run.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from etcd_agent import Problem, Resource, Staged, attached, hookimpl, syntax, tables, templates_beside

from .. import extra_lines, service
from . import model

AGENT_API = ">=1,<2"
NAME = "logrotate"
SYNTAX = syntax.Syntax(
    NAME, re.compile(r"[%*+./0-9?@A-Z_a-z-]+"), "one word of letters, digits and '%*+./?@_-'"
)
_LEVELS = ("/", "/logs/*")


@dataclass(frozen=True, slots=True)
class Settings(service.Settings):
    """``[plugins.logrotate]``: the folder of the logs, and the shell commands that keys can name."""

    folder: str
    scripts: Mapping[str, extra_lines.Lines]


def settings_of(resource: Resource) -> Settings | None:
    """The settings for a resource, or None where the plugin is not attached. Raises ConfigError."""
    table = attached(resource, NAME)
    if table is None:
        return None
    settings = Settings(
        **service.take(table, "/usr/sbin/logrotate", None, _LEVELS),
        folder=table.take("folder", tables.absolute_path, "/var/log"),
        scripts=table.take("scripts", extra_lines.named, {}),
    )
    table.finish()
    return settings


agent_register_templates = templates_beside(__file__, NAME, {"logrotate.conf.j2": SYNTAX})


@hookimpl
def agent_check_settings(resource: Resource) -> None:
    settings_of(resource)


@hookimpl
def agent_register_functions(register: Callable[[str, Callable[..., Any]], None], resource: Resource) -> None:
    if settings := settings_of(resource):
        register("logrotate_logs", lambda view: model.logs(view, settings.folder, settings.scripts))
        register("logrotate_extra", lambda view: extra_lines.Extra(view, NAME, _LEVELS).at)


@hookimpl
def agent_validate(resource: Resource, staged: Staged) -> Problem | None:
    settings = settings_of(resource)
    paths = [file.path for file in service.files_of(resource, staged, f"{NAME}:logrotate.conf.j2")]
    if settings is None or not paths:
        return None
    command = (settings.program, "--debug", "--state", "/dev/null", *paths)
    return service.check(resource, staged, command, "^error: |^warning: .*:[0-9]+ ")
