"""What the agent remembers of a deployment, so that later edits of its files change nothing.

Each resource has a private file in the folder ``containers`` of the state directory. The file has no value
of a key, and without it the agent starts from what the compose files say now.
"""

from __future__ import annotations

import contextlib
import json
import os
import threading
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace

from etcd_agent.containers.compose.definition import Service, text_in
from etcd_agent.containers.compose.variables import digest
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import FilesError

_MOST_VALUES = 8


@dataclass(frozen=True, slots=True)
class Deployment:
    """``key`` tells deployments apart, and ``service`` is the definition when the agent first saw this one.

    ``settings``: the digest of each setting with which the containers were created. ``names``: the variables
    that the agent has set in each file. ``earlier``: the digests of their latest values. ``shared``: the
    files in which the agent has marked its lines; it writes each other file whole.
    """

    key: str = ""
    service: Service = field(default_factory=dict, repr=False)
    settings: dict[str, str] = field(default_factory=dict)
    names: dict[str, list[str]] = field(default_factory=dict)
    earlier: dict[str, list[str]] = field(default_factory=dict)
    shared: list[str] = field(default_factory=list)

    def with_values(self, values: Mapping[str, str]) -> Deployment:
        """Return the deployment after a file has had these values."""
        earlier = dict(self.earlier)
        for name, value in values.items():
            others = [each for each in earlier.get(name, ()) if each != digest(value)]
            earlier[name] = [*others, digest(value)][-_MOST_VALUES:]
        return replace(self, earlier=earlier)


class Deployments:
    """The deployment of each resource. Safe from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._folder = ""
        self._known: dict[str, Deployment] = {}
        self._stored: dict[str, Deployment] = {}

    def keep_in(self, state_dir: str) -> None:
        """Use this state directory from now on."""
        with self._lock:
            if self._folder != (folder := os.path.join(state_dir, "containers")):
                self._folder, self._known, self._stored = folder, {}, {}

    def get(self, resource: str) -> Deployment:
        with self._lock:
            if resource not in self._known:
                self._known[resource] = Deployment()
                with contextlib.suppress(ValueError, TypeError):  # It is missing, or of another release.
                    stored = Deployment(**json.loads(text_in(self._path(resource))))
                    self._known[resource] = self._stored[resource] = stored
            return self._known[resource]

    def put(self, resource: str, deployment: Deployment, *, is_stored: bool) -> None:
        """Remember a deployment; with ``is_stored``, also for the next process."""
        with self._lock:
            self._known[resource] = deployment
            if is_stored and self._folder and self._stored.get(resource) != deployment:
                with contextlib.suppress(FilesError):  # The pass reports a state directory that is full.
                    FileSystem().make_directory(self._folder)
                    FileSystem().write_private(self._path(resource), json.dumps(asdict(deployment)).encode())
                    self._stored[resource] = deployment

    def _path(self, resource: str) -> str:
        return self._folder and f"{self._folder}/{resource}.json"


deployments = Deployments()
