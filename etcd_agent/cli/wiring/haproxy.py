"""Plans how the distribution's HAProxy reads the agent's folder, and gets a socket of the level admin."""

from __future__ import annotations

import os
import re
from dataclasses import replace

from etcd_agent.cli.samples import Sample
from etcd_agent.cli.wiring.plan import Wiring, appended
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import ConfigError, ReloadError
from etcd_agent.model.results import FileState
from etcd_agent.process import procfs
from etcd_agent.systemd import units

FOLDER = "/etc/haproxy/conf.d"
_MAIN = "/etc/haproxy/haproxy.cfg"
_UNIT = "haproxy.service"
_VARIABLES = ("/etc/default/haproxy", "/etc/sysconfig/haproxy")
_SOCKET = "    stats socket /var/lib/haproxy/admin.sock mode 660 level admin expose-fd listeners"
_ADMIN_SOCKET = re.compile(rb"""(?m)^\s*stats\s+socket\s+["']?(?:unix@)?/[^#\n]*\blevel\s+admin""")
_GLOBAL = re.compile(rb"(?m)^[ \t]*global\b.*\n")
_LISTENER = re.compile(rb"(?m)^\s*(?:frontend|listen)\s")
_ASK_LIMIT_S = 30.0


def plan(sample: Sample, *, starts: bool) -> Wiring:
    """Plan the changes for a target in FOLDER. ``starts``: init runs the command. Raises AgentError."""
    if (main := FileSystem().read(_MAIN)) is None:
        raise ConfigError(f"{_MAIN} does not exist: install HAProxy first")
    try:
        unit = units.show("systemctl", _UNIT, ("ExecStart", "Environment", "MainPID"), _ASK_LIMIT_S)
    except ReloadError as error:
        raise ConfigError(f"cannot find out which files HAProxy reads: {error}") from error
    files = _with_folder(unit.get("ExecStart", ""), unit.get("Environment", ""))
    if not _ADMIN_SOCKET.search(main.content):
        content, count = _GLOBAL.subn(rf"\g<0>{_SOCKET}\n".encode(), main.content, count=1)
        files[_MAIN] = replace(main, content=content if count else appended(content, "global", _SOCKET))
    pid = int(unit.get("MainPID") or 0)
    if not pid or FOLDER in procfs.title(pid):
        return Wiring(sample, files, ("systemctl", "try-reload-or-restart", _UNIT))
    harm = f"HAProxy must restart once to read {FOLDER}, which ends its connections"
    harms = [harm] if starts and _LISTENER.search(main.content) else []
    return Wiring(sample, files, ("systemctl", "try-restart", _UNIT), harms)


def _with_folder(command: str, environment: str) -> dict[str, FileState]:
    """Return the changed file of the unit's variables; nothing if HAProxy gets FOLDER. Raises ConfigError."""
    present = {path: state for path in _VARIABLES if (state := FileSystem().read(path))}
    variables = re.sub(r"(?m)^\s*#.*", "", "\n".join(os.fsdecode(each.content) for each in present.values()))
    if FOLDER in f"{command} {environment} {variables}":
        return {}
    is_stock = (
        "$CONFIG" in command and f"CONFIG={_MAIN}" in environment.split() and "CONFIG=" not in variables
    )
    if not present or not is_stock:
        raise ConfigError(f"{_UNIT} has a command line of your own: add `-f {FOLDER}`, and run init again")
    path, state = present.popitem()
    return {path: replace(state, content=appended(state.content, f'CONFIG="{_MAIN} -f {FOLDER}"'))}
