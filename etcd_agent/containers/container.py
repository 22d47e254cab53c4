"""What an engine's answer to ``inspect`` means: mounts, command, variables and state."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import pairwise
from typing import Any, NamedTuple

from etcd_agent.disk.mounts import is_replaced, moved
from etcd_agent.model.service import DEFAULT_START_TIMEOUT_S
from etcd_agent.process import procfs
from etcd_agent.systemd.unit_state import SHORTEST_RUN_S

COMPOSE = "com.docker.compose."
"""The beginning of compose's labels."""
OF_DEPLOYMENT = (
    *(f"{COMPOSE}project.{name}" for name in ("config_files", "environment_file", "working_dir")),
    *(f"{COMPOSE}config-hash", "io.podman.compose.config-hash"),
)
KEPT = "etcd-py-agent."
"""When the agent runs compose, the labels ``OF_DEPLOYMENT`` are kept with this beginning."""
SHARED_NAMESPACES = ("NetworkMode", "IpcMode", "PidMode")
_AFTER_STOP = (128 + 9, 128 + 15)
_ONE_OFF = re.compile(r"_tmp\d+$|\.etcd-py-(?:new|old-\w+)$")


class Volume(NamedTuple):
    """The host's ``source`` is mounted at ``target``."""

    source: str
    target: str
    is_writable: bool = False


@dataclass(frozen=True, slots=True)
class Container:
    """A container at one moment. ``engine`` is the program that has described it."""

    engine: str
    document: Mapping[str, Any] = field(repr=False)

    def get(self, *path: str) -> Any:
        """Return a field of the description; None if this engine or version lacks it."""
        value: Any = self.document
        for name in path:
            value = (value or {}).get(name)
        return value

    @property
    def id(self) -> str:
        return str(self.get("Id"))

    @property
    def name(self) -> str:
        return str(self.get("Name")).lstrip("/")

    @property
    def status(self) -> str:
        return str(self.get("State", "Status"))

    @property
    def pid(self) -> int:
        """The host's ID of its first process; 0 unless it runs."""
        return int(self.get("State", "Pid")) if self.status == "running" else 0

    @property
    def restarts(self) -> int:
        return int(self.get("RestartCount") or 0)

    @property
    def command(self) -> list[str]:
        """The words of its command, also those within a script for ``sh -c``."""
        return " ".join([self.get("Path") or "", *(self.get("Args") or ())]).split()

    @property
    def variables(self) -> dict[str, str]:
        """The environment with which its first process is started."""
        return dict(entry.partition("=")[::2] for entry in self.get("Config", "Env") or ())

    @property
    def has_host_network(self) -> bool:
        return bool(self.get("HostConfig", "NetworkMode") == "host")

    @property
    def health_command(self) -> list[str]:
        """Its own health check; empty if it has none."""
        match self.get("Config", "Healthcheck", "Test"):
            case ["CMD", *words]:
                return words
            case ["CMD-SHELL", *words]:
                return ["/bin/sh", "-c", " ".join(words)]
        return []

    @property
    def start_period_s(self) -> float:
        """The time that its health check allows for its start; 0 if the check states none."""
        period_ns = self.get("Config", "Healthcheck", "StartPeriod") if self.health_command else 0
        return float(period_ns or 0) / 1e9

    @property
    def start_timeout_s(self) -> float:
        """How long it may take to start, even if the engine never calls it unhealthy."""
        return self.start_period_s + DEFAULT_START_TIMEOUT_S

    @property
    def has_failed_to_start(self) -> bool:
        """Whether the engine calls it unhealthy after the start period that its health check states."""
        verdict = self.get("State", "Health", "Status") or self.get("State", "Healthcheck", "Status")
        return verdict == "unhealthy" and 0 < self.start_period_s <= time.time() - self.time_s("StartedAt")

    @property
    def image_name(self) -> str:
        """The name of its image when it was created."""
        return str(self.get("Config", "Image") or "")

    @property
    def addresses(self) -> dict[str, str]:
        """Its address in each network."""
        networks = self.get("NetworkSettings", "Networks") or {}
        return {name: each.get("IPAddress", "") for name, each in networks.items()}

    @property
    def is_meant_to_run(self) -> bool:
        return self.status in ("running", "restarting", "paused")

    @property
    def is_of_podman(self) -> bool:
        """Whether podman runs it, even if Docker's client has described it."""
        return self.engine == "podman" or self.variables.get("container") == "podman"

    @property
    def is_of_compose(self) -> bool:
        return bool(self.label(f"{COMPOSE}service") and self.label(f"{COMPOSE}project.config_files"))

    @property
    def is_of_podman_compose(self) -> bool:
        return bool(self.label("io.podman.compose.project"))

    @property
    def is_one_off(self) -> bool:
        """Whether it has the labels of a service, but is no replica: as of ``compose run``."""
        return self.label(f"{COMPOSE}oneoff") == "True" or bool(_ONE_OFF.search(self.name))

    @property
    def is_task_of_swarm(self) -> bool:
        return bool(self.label("com.docker.swarm.task.id"))

    def shares_a_namespace_of(self, other: Container) -> bool:
        modes = {self.get("HostConfig", name) for name in SHARED_NAMESPACES}
        return not modes.isdisjoint((f"container:{other.id}", f"container:{other.name}"))

    def needs(self, other: Container) -> bool:
        """Whether it cannot outlive the other container."""
        return other.id in (self.get("Dependencies") or ()) or self.shares_a_namespace_of(other)

    def label(self, name: str) -> str:
        """Return a label as the deployment has set it; "" if there is none."""
        labels = self.get("Config", "Labels") or {}
        return str(labels.get(KEPT + name, labels.get(name)) or "")

    def time_s(self, name: str) -> float:
        """Return StartedAt or FinishedAt in seconds since the epoch; 0 for never."""
        text = self.get("State", name)
        return max(0.0, datetime.fromisoformat(text).timestamp()) if text else 0.0

    @property
    def created_s(self) -> float:
        """When it got its variables, in seconds since the epoch; 0 if that is not known."""
        return datetime.fromisoformat(text).timestamp() if (text := self.get("Created")) else 0.0

    @property
    def ran_s(self) -> float:
        return max(0.0, self.time_s("FinishedAt") - self.time_s("StartedAt"))

    @property
    def may_have_crashed(self) -> bool:
        """Whether it has ended in another way than a stop usually ends it."""
        if self.status == "restarting":
            return True
        if self.status not in ("exited", "stopped", "dead") or self.get("State", "StoppedByUser"):
            return False
        status = self.get("State", "ExitCode")
        if self.status == "exited" and self.is_restarted_after_a_crash:
            return False  # Only a stop keeps the engine from restarting it.
        if status == 0:
            return self.ran_s < SHORTEST_RUN_S
        return status not in _AFTER_STOP or bool(self.get("State", "OOMKilled"))

    @property
    def is_restarted_after_a_crash(self) -> bool:
        policy = self.get("HostConfig", "RestartPolicy") or {}
        if policy.get("Name") == "on-failure" and not self.get("State", "ExitCode"):
            return False
        most = policy.get("MaximumRetryCount")
        return policy.get("Name") not in (None, "", "no") and not (most and self.restarts >= most)

    @property
    def volumes(self) -> list[Volume]:
        """Its mounts from the host, the deepest first, with their real sources."""
        return [each._replace(source=os.path.realpath(each.source)) for each in self._given_volumes]

    @property
    def _given_volumes(self) -> list[Volume]:
        found = (
            Volume(
                os.path.normpath(f"{each['Source']}/{self._subpath(each)}"),
                os.path.normpath(each["Destination"]),
                each["RW"],
            )
            for each in self.get("Mounts") or ()
            if each.get("Type") in ("bind", "volume")
        )
        return sorted(found, key=lambda volume: -len(volume.target))

    def _subpath(self, mount: Mapping[str, Any]) -> str:
        """Return the part of a volume that is mounted. An engine names the whole volume as the source."""
        target, found = os.path.normpath(mount["Destination"]), mount.get("SubPath")
        for given in self.get("HostConfig", "Mounts") or ():
            if os.path.normpath(given["Target"]) == target:
                found = (given.get("VolumeOptions") or {}).get("Subpath")
        for text in option_values(self.get("Config", "CreateCommand") or (), "--mount"):  # podman before 5.3
            options = dict(option.partition("=")[::2] for option in text.split(","))
            if target in (
                os.path.normpath(options.get(name, "")) for name in ("target", "destination", "dst")
            ):
                found = found or options.get("subpath") or options.get("volume-subpath")
        return str(found or "")

    def on_host(self, path: str) -> str | None:
        """Return the host's path for a path of the container; None if it is not mounted."""
        return _source_of(path, self.volumes)

    def as_mounted(self, path: str) -> str | None:
        """Like ``on_host``, but keep the links in the mount's source, which the next release may move."""
        return _source_of(path, self._given_volumes)

    def inside(self, dest: str) -> str | None:
        """Return the container's path for a path of the host; None if it is not mounted."""
        real = os.path.realpath(dest)
        paths = (moved(real, each.source, each.target) for each in self.volumes)
        return next((path for path in paths if path and self.on_host(path) == real), None)

    def replaced_mount(self, dest: str) -> str | None:
        """Return the mounted file or folder of a host's path, if the container still has its predecessor."""
        if not self.pid or (path := self.inside(dest)) is None:
            return None
        volume = next(each for each in self.volumes if moved(path, each.target, each.source))
        return volume.source if is_replaced(self.pid, volume.source, volume.target) else None

    def command_of(self, program: str) -> list[str]:
        """Return the words with which a program runs, or else those of the container's command."""
        pid = self.process(program)
        return procfs.title(pid).split() if pid else self.command

    def process(self, *programs: str) -> int | None:
        """Return the topmost process of these programs, which may be the child of a script or an init."""
        level = [self.pid] if self.pid else []
        while level:
            if found := [pid for pid in level if procfs.name(pid).startswith(programs)]:
                return found[0]
            level = [child for pid in level for child in procfs.children(pid)]
        return None


def _source_of(path: str, volumes: Sequence[Volume]) -> str | None:
    return next(filter(None, (moved(path, each.target, each.source) for each in volumes)), None)


def option_values(words: Sequence[str], option: str) -> list[str]:
    """Return the values of an option on a command line, given as one word or as two."""
    split = (part for word in words for part in (word.split("=", 1) if word.startswith("--") else [word]))
    return [value for name, value in pairwise(split) if name == option]
