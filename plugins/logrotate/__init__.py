"""logrotate: the rotation of log files from keys, checked by ``logrotate --debug``.

Attach it with a table ``[plugins.logrotate]``; README.md is the manual. There is no reload, because logrotate
reads its files at each run.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from etcd_agent import Problem, Resource, Staged, Table, hookimpl, syntax, tables, templates_beside

from ..common import extra_lines, service
from . import main_file, model

AGENT_API = ">=1,<2"
NAME = "logrotate"
SYNTAX = syntax.Syntax(
    NAME, re.compile(r"[%*+./0-9?@A-Z_a-z-]+"), "one word of letters, digits and '%*+./?@_-'"
)
_LEVELS = ("/", "/logs/*")
_CONF = "/etc/logrotate.conf"
_COMPLAINT = "^error: |^warning: .*:[0-9]+ "
_DUPLICATE = "duplicate log entry"


@dataclass(frozen=True, slots=True)
class Settings(service.Settings):
    """``[plugins.logrotate]``: the folder of the logs, and the shell commands that keys can name."""

    folder: str
    scripts: Mapping[str, extra_lines.Lines]
    conf: str = _CONF


def _settings(table: Table) -> Settings:
    return Settings(
        **service.take(table, "/usr/sbin/logrotate", None, _LEVELS),
        folder=table.take("folder", tables.absolute_path, "/var/log"),
        scripts=table.take("scripts", extra_lines.named, {}),
        conf=table.take("conf", tables.absolute_path, _CONF),
    )


_SERVICE = service.Service(
    NAME,
    _LEVELS,
    _settings,
    lambda settings: {"logrotate_logs": lambda view: model.logs(view, settings.folder, settings.scripts)},
)
settings_of = _SERVICE.settings_of
agent_check_settings = _SERVICE.agent_check_settings
agent_register_functions = _SERVICE.agent_register_functions
agent_register_templates = templates_beside(__file__, NAME, {"logrotate.conf.j2": SYNTAX})


@hookimpl
def agent_validate(resource: Resource, staged: Staged) -> Problem | None:
    settings = settings_of(resource)
    files = service.files_of(resource, staged, f"{NAME}:logrotate.conf.j2")
    if settings is None or not files:
        return None
    paths = [file.path for file in files]
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", prefix="logrotate.conf-") as defaults:
        defaults.write(main_file.global_directives(settings.conf, files[0].dest))
        defaults.flush()
        problem = _check(settings, resource, staged, [defaults.name, *paths])
        duplicate = _check_duplicates(settings, resource, staged, defaults.name)
    # The agent's unit may not permit the host's `su`. Most entries can be checked without it.
    if problem and "error switching e" in problem.message and not _check(settings, resource, staged, paths):
        return duplicate
    return problem or duplicate


def _check_duplicates(
    settings: Settings, resource: Resource, staged: Staged, defaults: str
) -> Problem | None:
    """Refuse a log that another included file names. Other errors of those files are ignored."""
    files = service.files_of(resource, staged, f"{NAME}:logrotate.conf.j2")
    paths = [file.path for file in files]
    replaced = {
        Path(path).resolve() for path in (*paths, *staged.removed, *(file.dest for file in staged.files))
    }
    included = main_file.included_beside(settings.conf, files[0].dest)
    others = [path for path in included if path.resolve() not in replaced]
    if not others or any(b"ignoreduplicates" in Path(path).read_bytes() for path in paths):
        return None
    # In a folder logrotate skips names such as *.rpmsave. It reports a duplicate at the later entry.
    with tempfile.TemporaryDirectory(prefix="logrotate.d-") as folder:
        for other in others:
            Path(folder, other.name).symlink_to(other)
        own = "|".join(re.sub(r"[^\w/]", ".", path) for path in paths)
        problem = _check(
            settings, resource, staged, [defaults, folder, *paths], f"^error: ({own}):[0-9]+ {_DUPLICATE}"
        )
    return problem if problem and _DUPLICATE in problem.message else None


def _check(
    settings: Settings, resource: Resource, staged: Staged, paths: list[str], complaint: str = _COMPLAINT
) -> Problem | None:
    command = (settings.program, "--debug", "--state", "/dev/null", *paths)
    return service.check(resource, staged, command, complaint)
