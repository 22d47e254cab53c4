"""``versions/HASH``: the templates and values behind a resource's files, its generations and its hold.

With them, a rollback renders the old settings with the present urgent keys. The keys that a host holds by
itself take their values from them. Without its file, a rollback restores the saved files, and a failure holds
back the whole resource.
"""

from __future__ import annotations

import contextlib
import json
from collections import deque

from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.manifest import Content, Manifest
from etcd_agent.disk.record import Hold
from etcd_agent.errors import FilesError
from etcd_agent.model.definitions import definition_of, with_definition
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion, json_with_versions


class SavedVersions:
    """The versions of one resource, by the hash of their files."""

    def __init__(
        self, files: FileSystem, directory: str, resource: Resource, *, most: int, keeps_values: bool
    ) -> None:
        """Read the folder. ``most``: the number of generations. Only saves with ``keeps_values``."""
        self._files, self._directory, self._keeps_values = files, directory, keeps_values
        self._versions: dict[str, HostVersion] = {}
        self._stored: set[str] = set()
        self._outdated: set[str] = set()
        with contextlib.suppress(FilesError):
            self._stored.update(files.names(directory))
        for name in filter(str.isalnum, self._stored):  # Not the temporary file that a kill has left.
            with contextlib.suppress(FilesError, ValueError, KeyError, TypeError, AttributeError):
                state = files.read(f"{directory}/{name}")
                saved = json.loads(state.content if state else b"")
                self._versions[name] = HostVersion.from_document(
                    saved["version"], with_definition(resource, saved["definition"])
                )
        oldest_first = sorted(self._versions, key=lambda name: self._versions[name].revision)
        self._of_generations = deque(oldest_first, maxlen=2 * most + 2)  # A rollback renews its generation.

    def of(self, content: Content | Hold) -> HostVersion | None:
        """Return the version that these files were last rendered from; None if it is not known."""
        return self._versions.get(content.hash)

    def note(self, content: Content, version: HostVersion) -> None:
        """Remember the version of planned files, at least until ``save``."""
        known = self._versions.get(content.hash)
        if known is not None and not known.has_same_staged_writes(version):
            self._outdated.add(content.hash)
        self._versions[content.hash] = version

    def keep(self, content: Content) -> None:
        """Keep the version of files that a generation has."""
        if content.hash not in self._of_generations:
            self._of_generations.append(content.hash)

    def save(self, manifest: Manifest, hold: Hold | None = None) -> None:
        """Forget what neither the files, a generation nor the hold needs, and bring the folder up to date."""
        needed = {manifest.current.hash, manifest.on_disk.hash, *self._of_generations, hold and hold.hash}
        self._versions = {name: version for name, version in self._versions.items() if name in needed}
        wanted = set(self._versions if self._keeps_values else ())
        with contextlib.suppress(FilesError):  # The next pass tries again.
            for name in self._stored - wanted:
                self._files.remove(f"{self._directory}/{name}")
            for name in wanted - (self._stored - self._outdated):
                version = self._versions[name]
                content = json_with_versions(
                    {"definition": definition_of(version.resource)}, {"version": version}
                )
                self._files.make_directory(self._directory)
                self._files.write_private(f"{self._directory}/{name}", content)
            self._stored, self._outdated = wanted, set()
