"""Finds what runs a container, a unit or compose, and the environment files that it is created with."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_agent.containers import privileged
from etcd_agent.containers.compose.definition import Definition
from etcd_agent.containers.container import Container, option_values
from etcd_agent.containers.engine import ENGINES
from etcd_agent.errors import ReloadError
from etcd_common import unit_files

_ARGUMENTS = re.compile(r"argv\[\]=(.*?) ; ")


@dataclass(frozen=True, slots=True)
class Owner:
    """What runs a container. ``creates``: the container can be made anew, with new variables.

    ``env_files`` has the value of ``env_reader`` for each given path. ``assignments``: each ``NAME=VALUE``
    in a unit's command, as written there. Those override the files. ``definition``: that of compose.
    """

    unit: str | None = None
    creates: bool = False
    env_files: Mapping[str, str] = field(default_factory=dict)
    assignments: frozenset[str] = field(default=frozenset(), repr=False)
    definition: Definition | None = field(default=None, repr=False)

    def env_reader(self, dest: str) -> str:
        """Return who reads this file as the container's environment, or ""."""
        if self.definition:
            return self.definition.env_reader(dest)
        readers = {os.path.realpath(path): reader for path, reader in self.env_files.items()}
        return readers.get(os.path.realpath(dest), "")


_known: dict[str, tuple[str, Owner]] = {}


def owner_of(container: Container) -> Owner:
    """Return the owner, which is looked up once for each new container."""
    if _known.get(container.name, ("",))[0] != container.id:
        by_hand = Owner(env_files=_env_options(container.get("Config", "CreateCommand") or [], ""))
        _known[container.name] = container.id, _compose(container) or _unit(container) or by_hand
    return _known[container.name][1]


def _unit(container: Container) -> Owner | None:
    """Return the active unit whose command runs the container."""
    if not os.path.isdir(unit_files.RUNTIME_UNITS):
        return None
    properties = "--property=Id,ActiveState,ExecStart,ExecStartPre,EnvironmentFiles,WorkingDirectory"
    try:
        shown = os.fsdecode(privileged.output(("systemctl", "show", properties, "*.service")))
    except ReloadError:
        return None
    for text in shown.split("\n\n"):
        unit = dict(line.partition("=")[::2] for line in text.splitlines())
        words = " ".join(_ARGUMENTS.findall(text)).split()
        is_running_without = container.pid and unit.get("ActiveState") in ("inactive", "failed")
        if is_running_without or set(ENGINES).isdisjoint(map(os.path.basename, words)):
            continue
        is_labelled = unit["Id"] == container.label("PODMAN_SYSTEMD_UNIT") and "run" in words
        creates = is_labelled or container.name in option_values(words, "--name")
        if creates or ("start" in words and {container.name, container.id} & set(words)):
            of_systemd = map(os.path.normpath, re.findall(r"(?m)^EnvironmentFiles=(.*) \(", text))
            words += container.get("Config", "CreateCommand") or ()
            of_engine = _env_options(words, unit.get("WorkingDirectory") or "/")
            start = " ".join(_ARGUMENTS.findall(unit.get("ExecStart", ""))).split()
            assignments = frozenset(option_values(start, "-e") + option_values(start, "--env"))
            return Owner(unit["Id"], creates, dict.fromkeys(of_systemd, "shell") | of_engine, assignments)
    return None


def _env_options(words: list[str], folder: str) -> dict[str, str]:
    paths = (os.path.join(folder, path) for path in option_values(words, "--env-file") if "$" not in path)
    return {os.path.normpath(path): "docker" for path in paths if os.path.isabs(path)}


def _compose(container: Container) -> Owner | None:
    if not container.is_of_compose:
        return None
    definition = Definition.of(container)
    return Owner(creates=True, env_files=definition.known_files(), definition=definition)
