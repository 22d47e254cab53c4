"""How an nginx was started: its program, its arguments and its user, and the defaults of its build."""

from __future__ import annotations

import os
import re
import shutil
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from etcd_agent import commands, procfs

MASTER = "nginx: master process"
PROGRAMS = ("nginx", "openresty")
# The master's title has its arguments without quotes, so a value ends where the next option begins.
_OPTION = re.compile(r" -q?([cegp]) ?(.*?)(?= -[a-zA-Z]|\Z)", re.DOTALL)
_SYSTEMD_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
_ASK_LIMIT_S = 30.0


@dataclass(frozen=True, slots=True)
class Invocation:
    """The way to run an nginx. ``prefix`` is its ``-p`` and ``directives`` its ``-g``, or "".

    ``user`` is that of the master, and None if no master is known.
    """

    binary: str
    prefix: str = ""
    directives: str = ""
    user: procfs.ProcessUser | None = None

    def path(self, word: str) -> str:
        """Return the absolute path of a log, a pid file or a folder, which may be relative to the prefix."""
        if os.path.isabs(word):
            return word
        return os.path.join(self.prefix or built_prefix(self.binary), word)


def option(pid: int, letter: str) -> str | None:
    """Return the value of an option on a process's command line."""
    options: dict[str, str] = dict(_OPTION.findall(procfs.title(pid)))
    return options.get(letter)


def program(pid: int) -> str | None:
    """Return the path of a process's program: by its title where /proc hides it, as in the agent's unit."""
    if executable := procfs.executable(pid):
        return executable
    name = procfs.title(pid).removeprefix(MASTER).partition(" -")[0].strip()
    if "/" in name and not os.path.isabs(name):
        return None
    return shutil.which(name, path=_SYSTEMD_PATH)


def trusted_program(pid: int) -> str | None:
    """Return the real path of a process's program if it is an nginx that no other user can have put there.

    Anyone can start a process that looks like a master, and the agent must not run that user's file.
    """
    path = Path(os.path.realpath(program(pid) or "/"))
    try:
        owners = {part.stat().st_uid for part in (path, *path.parents)}
    except OSError:
        return None
    return str(path) if path.name.startswith(PROGRAMS) and owners <= {0, os.geteuid()} else None


def built_prefix(binary: str) -> str:
    """Return the prefix that applies without ``-p``."""
    return built_with(binary, "prefix") or "/usr/local/nginx"


def built_with(binary: str, name: str) -> str | None:
    """Return the value of an option of the build; "" if it takes none, and None if it was not given."""
    found = re.search(rf" --{name}(?:='?([^\s']*)|\s)", _build(binary))
    return (found[1] or "") if found else None


def has_error_log_option(binary: str) -> bool:
    """Whether the program knows ``-e``, which came with nginx 1.19.5."""
    found = re.search(r"nginx version: \w+/(\d+)\.(\d+)\.(\d+)", _build(binary))
    return found is not None and tuple(map(int, found.groups())) >= (1, 19, 5)


def _build(binary: str) -> str:
    try:
        return _asked(binary, os.stat(binary).st_ctime_ns)
    except OSError:
        return ""


@lru_cache(maxsize=16)
def _asked(binary: str, changed_ns: int) -> str:
    return commands.run((binary, "-V"), timeout_s=_ASK_LIMIT_S).output
