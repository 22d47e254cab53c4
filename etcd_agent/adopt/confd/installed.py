"""Finds the host's confd and its settings: from its process, or else from its unit."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import socket
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from etcd_agent.adopt.confd import command_line
from etcd_agent.config.toml_table import read_toml
from etcd_agent.errors import ConfigError
from etcd_agent.process import procfs
from etcd_common import unit_files
from etcd_fleet.setup import host

_USUAL_FILE = "/etc/confd/confd.toml"
_PROGRAM = re.compile(r"confd(-[0-9v].*)?")
_OF_HOST = re.compile(r"[\w./:-]*%H[\w./:-]*")
_PATHS = ("confdir", "client_cakeys", "client_cert", "client_key")


@dataclass(frozen=True, slots=True)
class Confd:
    """``settings`` have the names of confd.toml. ``pid`` is 0 if it does not run, and ``unit`` may be "".

    ``program`` is the path of its executable, or "" if only its files are known.
    """

    file: str
    settings: Mapping[str, Any]
    environment: Mapping[str, str]
    pid: int = 0
    unit: str = ""
    program: str = ""

    @property
    def backends(self) -> tuple[str, ...]:
        """The agent's backends that it may mean. ``etcd`` is the v2 API in confd 0.16, and v3 later."""
        if self.settings.get("backend", "etcd") != "etcd":
            return ("etcdv3",)
        with contextlib.suppress(OSError):  # The code of each API names its path or its package.
            code = Path(self.program).read_bytes()
            if b"/v2/keys" in code:
                return ("etcd",)
            if b"etcdserverpb" in code:
                return ("etcdv3",)
        return ("etcd", "etcdv3")

    @property
    def folder(self) -> str:
        """The folder with conf.d and templates."""
        return str(self.settings.get("confdir", os.path.dirname(_USUAL_FILE)))


def find(file: str | None) -> Confd:
    """Return the confd with this confd.toml, or else the only confd. Raises ConfigError."""
    for search in (running, _of_unit):
        found = [each for each in search() if not file or Path(each.file).resolve() == Path(file).resolve()]
        if len(found) > 1:
            files = ", ".join(f"{each.file} (pid {each.pid})" for each in found)
            raise ConfigError(f"confd runs several times: choose one file with --conf, of {files}")
        if found:
            return found[0]
    return _confd(["-config-file", file, "-confdir", os.path.dirname(file)] if file else [], {}, "/")


def running() -> Iterator[Confd]:
    """Yield each process of confd that an administrator has started: as root, or by a unit of its own."""
    for pid in procfs.pids():
        if not _PROGRAM.fullmatch(procfs.name(pid)) or procfs.is_in_container(pid):
            continue
        with contextlib.suppress(OSError):  # It has ended, or belongs to another user.
            words, variables = (_words(f"/proc/{pid}/{name}") for name in ("cmdline", "environ"))
            user, unit = procfs.credentials(pid), _unit_of(pid)
            if words and (unit or (user and user.uid in (0, os.geteuid()))):
                folder = os.readlink(f"/proc/{pid}/cwd")
                found = _confd(_arguments(words), _assignments(variables), folder, pid, unit)
                yield replace(found, program=f"/proc/{pid}/exe")


def _unit_of(pid: int) -> str:
    """Return the unit that is there for this process; "" if the process only belongs to a supervisor."""
    found = re.search(
        r":/system\.slice/(?:.*/)?(.+\.service)$", Path(f"/proc/{pid}/cgroup").read_text(), re.M
    )
    is_own = found and ("confd" in found[1] or host.unit_property(found[1], "MainPID") == str(pid))
    return found[1] if found and is_own else ""


def host_assignments(unit: str) -> dict[str, str]:
    """Return the variables that the unit derives from the host's name, as the unit writes them."""
    with contextlib.suppress(OSError, ValueError):
        if unit and (fragment := host.unit_property(unit, "FragmentPath")):
            lines = unit_files.settings_at_next_start(unit.removesuffix(".service"), fragment, (), {})
            written = _assignments(shlex.split(" ".join(unit_files.values_of(lines, "Environment"))))
            return {name: value for name, value in written.items() if _OF_HOST.fullmatch(value)}
    return {}


def _of_unit() -> Iterator[Confd]:
    """Yield the confd that confd.service would start, if there is such a unit."""
    fragment = host.unit_property("confd", "FragmentPath") if os.path.isdir("/run/systemd/system") else ""
    if not fragment:
        return
    try:
        lines = unit_files.settings_at_next_start("confd", fragment, (), {})
        paths = (Path(each.lstrip("-")) for each in unit_files.values_of(lines, "EnvironmentFile"))
        environment = _assignments(shlex.split(" ".join(unit_files.values_of(lines, "Environment"))))
        environment = {name: value.replace("%H", socket.gethostname()) for name, value in environment.items()}
        for path in filter(Path.exists, paths):
            for name, value in re.findall(r"(?m)^\s*(\w+)=(.*)", path.read_text()):
                environment[name] = " ".join(shlex.split(value))
        words = []
        for word in shlex.split(" ".join(unit_files.values_of(lines, "ExecStart")[-1:])):
            if re.fullmatch(r"\$\w+", word):
                words += shlex.split(environment.get(word[1:], ""))
            else:
                words.append(re.sub(r"\$\{(\w+)\}", lambda name: environment.get(name[1], ""), word))
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"{fragment}: {error}; start confd, whose process then shows its settings"
        ) from None
    program = next((word.lstrip("-@+!:") for word in words if _PROGRAM.fullmatch(os.path.basename(word))), "")
    yield replace(_confd(_arguments(words), environment, "/", unit="confd.service"), program=program)


def _confd(
    arguments: Sequence[str], environment: Mapping[str, str], folder: str, pid: int = 0, unit: str = ""
) -> Confd:
    """Combine a command line with the file that it names. ``folder`` is the working directory."""
    given = command_line.parse(arguments, environment)
    file = os.path.join(folder, given.with_file({}).get("config_file", _USUAL_FILE))
    settings = given.with_file(read_toml(file).raw if os.path.exists(file) else {})
    settings |= {name: os.path.join(folder, str(settings[name])) for name in _PATHS if settings.get(name)}
    settings.pop("config_file", None)
    return Confd(file, settings, environment, pid, unit)


def _arguments(words: Sequence[str]) -> Sequence[str]:
    """Return the words after confd's program."""
    places = (index for index, word in enumerate(words) if _PROGRAM.fullmatch(os.path.basename(word)))
    return words[next(places, len(words)) + 1 :]


def _words(path: str) -> list[str]:
    return os.fsdecode(Path(path).read_bytes()).split("\0")[:-1]


def _assignments(words: Sequence[str]) -> dict[str, str]:
    return {name: value for name, _, value in (word.partition("=") for word in words)}
