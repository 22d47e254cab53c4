"""rsyslog: inputs, filters, log files and forwarding from keys, checked by ``rsyslogd -N1``.

Attach it with a table ``[plugins.rsyslog]``; README.md is the manual. The plugin keeps no state.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from etcd_agent import (
    Applied,
    Problem,
    Resource,
    Staged,
    Table,
    hookimpl,
    refuse_change,
    syntax,
    tables,
    templates_beside,
    units,
)

from ..common import service
from . import main_file, model, ports

AGENT_API = ">=1,<2"
NAME = "rsyslog"
_CONF = "/etc/rsyslog.conf"
_LEVELS = ("/", "/inputs/*", "/files/*", "/rules/*", "/rules/*/file", "/rules/*/forward")


def _escaped(text: str) -> str:
    """Escape a text for a string of rsyslog.

    The template has the quotes. Octal escapes are the only ones that all of rsyslog's strings have.
    """
    return re.sub(r"""["'$\\]""", lambda found: f"\\{ord(found[0]):03o}", text)


SYNTAX = syntax.Syntax(
    NAME, re.compile(r"[!%*+,./0-9:;=?@A-Z_a-z-]+"), "letters, digits and '!%*+,./:;=?@_-'", _escaped
)


@dataclass(frozen=True, slots=True)
class Settings(service.Settings):
    """``[plugins.rsyslog]``: the folder of the files that keys can name."""

    folder: str
    conf: str = _CONF


def _settings(table: Table) -> Settings:
    return Settings(
        **service.take(table, "/usr/sbin/rsyslogd", "rsyslog.service", _LEVELS),
        folder=table.take("folder", tables.absolute_path, "/var/log"),
        conf=table.take("conf", tables.absolute_path, _CONF),
    )


_SERVICE = service.Service(
    NAME,
    _LEVELS,
    _settings,
    lambda settings: {
        "rsyslog": lambda view: model.build(view, settings.folder),
        "rsyslog_file_parameters": lambda view, extra: main_file.file_parameters(settings.conf, extra),
    },
)
settings_of = _SERVICE.settings_of
agent_check_settings = _SERVICE.agent_check_settings
agent_observe = _SERVICE.agent_observe
agent_register_functions = _SERVICE.agent_register_functions
agent_register_templates = templates_beside(__file__, NAME, {"rsyslog.conf.j2": SYNTAX})


@hookimpl
def agent_adapt(resource: Resource, files: Mapping[str, bytes], previous: Mapping[str, bytes]) -> None:
    """Refuse a change that adds an rsyslog input on a port which is in use on this host.

    The check is skipped for rsyslog in a container, which has ports of its own.
    """
    if settings_of(resource) is None or resource.reload.container:
        return
    for port in ports.taken(b"\n".join(files.values()), b"\n".join(previous.values())):
        refuse_change(
            f"{port} is in use on this host, so rsyslogd could not receive there; if rsyslogd itself has it "
            "from another file, remove that input and restart rsyslog"
        )


@hookimpl
def agent_validate(resource: Resource, staged: Staged) -> Problem | None:
    """The files are included by a minimal main file, because rsyslogd needs a work folder and an action."""
    settings = settings_of(resource)
    files = service.files_of(resource, staged, f"{NAME}:rsyslog.conf.j2")
    if settings is None or not files:
        return None
    with tempfile.TemporaryDirectory(prefix="rsyslog-check-") as folder:
        included = "".join(f'include(file="{_escaped(file.path)}")\n' for file in files)
        main = Path(folder, "rsyslog.conf")
        main.write_text(f'$WorkDirectory {folder}\n{included}action(type="omfile" file="/dev/null")\n')
        return service.check(resource, staged, (settings.program, "-N1", "-f", str(main)), "rsyslog.com/e/")


@hookimpl
def agent_reload(resource: Resource, applied: Applied) -> str | None:
    """Restart rsyslog.

    rsyslogd reads its configuration only at its start; SIGHUP only reopens the log files.
    """
    return service.reload(settings_of(resource), resource, applied, units.RESTART)
