"""Lets a renamed resource keep its state: holds, generations and pending work.

A resource without a manifest takes over the folder of one that is no longer configured, if it writes that
one's files from the same keys. A configuration is loaded whole or not at all, so a resource whose file is
broken never counts as removed. A resource that gets only some files of another learns of that one's hold.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import threading
from collections.abc import Iterable

from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.generations import Generations
from etcd_agent.disk.manifest import Manifest
from etcd_agent.disk.record import Hold
from etcd_agent.disk.record_file import read_manifest, read_service
from etcd_agent.errors import FilesError
from etcd_agent.model.settings import Resource

logger = logging.getLogger(__name__)


class Renames:
    """The former names of all ``resources`` of a configuration. Safe from any thread."""

    def __init__(self, files: FileSystem, state_dir: str, resources: Iterable[Resource]) -> None:
        self._files = files
        self._top = f"{state_dir}/resources"
        self._resources = {resource.name: resource for resource in resources}
        self._lock = threading.Lock()
        self._former: dict[str, str] | None = None
        self._held: list[tuple[str, set[str], Hold]] = []  # folder, files and hold

    def folder_of(self, name: str) -> str:
        """Return the name of the folder that has the resource's state now. It changes nothing."""
        with self._lock:
            return self._former_name(name) or name

    def take_over(self, name: str) -> None:
        """Give the folder of a renamed resource its new name. Needs the lock of the state directory.

        Raises FilesError.
        """
        with self._lock:
            if former := self._former_name(name):
                self._files.remove_directory(f"{self._top}/{name}")  # without a manifest it has no state
                self._files.rename_directory(f"{self._top}/{former}", f"{self._top}/{name}")
                logger.info("%s: continues with the state of the former resource %s", name, former)

    def holds_of_others(self, name: str, dests: Iterable[str]) -> list[Hold]:
        """Return the holds that other resources had when the configuration was loaded, if on these files."""
        with self._lock:
            self._former_name(name)  # the first call reads the folders
            wanted = set(dests) if self._held else set()
            return [hold for folder, own, hold in self._held if folder != name and own & wanted]

    def _former_name(self, name: str) -> str | None:
        """Return the name under which the resource's state still lies; the running agent may move it."""
        if self._former is None:
            self._former = self._survey()
        former = self._former.get(name)
        if former is not None and (self._has_manifest(name) or not self._has_manifest(former)):
            del self._former[name]
            return None
        return former

    def _survey(self) -> dict[str, str]:
        """Note all holds, before any pass can end one, and return the former name of each renamed resource.

        The latest apply wins, then the most files.
        """
        candidates = []
        with contextlib.suppress(FilesError):  # reading the manifest reports it
            for folder in self._files.names(self._top):
                with contextlib.suppress(FilesError, ValueError):  # damaged, or not a resource's folder
                    manifest, hold = self._read(folder)
                    if hold is not None:
                        self._held.append((folder, set(manifest.owned), hold))
                    if folder not in self._resources:
                        candidates += self._successors(folder, manifest, hold)
        former: dict[str, str] = {}
        for *_, name, folder in sorted(candidates, reverse=True):
            if name not in former and folder not in former.values():
                former[name] = folder
        return former

    def _read(self, folder: str) -> tuple[Manifest, Hold | None]:
        """Return the manifest and the hold in a folder. Raises FilesError or ValueError."""
        stored = self._files.read(f"{self._top}/{folder}/manifest.json")
        manifest, record = read_manifest(stored.content if stored else b"")
        if record.hold is not None and (stored := self._files.read(f"{self._top}/{folder}/service.json")):
            with contextlib.suppress(ValueError):  # the manifest's part of the hold is enough
                record = read_service(json.loads(stored.content), manifest, record)
        return manifest, record.hold

    def _successors(
        self, folder: str, manifest: Manifest, hold: Hold | None
    ) -> list[tuple[float, int, str, str]]:
        """Return each possible successor: time of the last apply, shared files, name and folder."""
        new = {name: each for name, each in self._resources.items() if not self._has_manifest(name)}
        dests, keys = self._files_of(folder, manifest) if new else set(), manifest.on_disk.keys
        found = []
        for name, resource in new.items():
            shared = sum(resource.template_of(dest) is not None for dest in dests)
            has_its_keys = _reads_any(resource, keys)
            is_successor = (shared and (has_its_keys or not keys)) or (
                has_its_keys and _prunes_beside(resource, dests)
            )
            # A rollback has left no file, and the hold keeps an edited `dest` from getting one.
            if is_successor or (not keys and hold is not None and hold.ranges == set(resource.ranges)):
                found.append((manifest.applied_at, shared, name, folder))
        return found

    def _files_of(self, folder: str, manifest: Manifest) -> set[str]:
        """Return the files of a folder's resource, with those that a rollback has deleted."""
        generations = Generations(self._files, f"{self._top}/{folder}/generations")
        dests = {*manifest.owned, *manifest.changed}
        for number in generations.numbers():
            with contextlib.suppress(FilesError):  # a damaged one must not cost the hold
                dests.update(generations.read(number).states)
        return dests

    def _has_manifest(self, folder: str) -> bool:
        return "manifest.json" in self._files.names(f"{self._top}/{folder}")


def _prunes_beside(resource: Resource, dests: Iterable[str]) -> bool:
    """Whether the resource prunes in the folder of one of these files, as after an edit of its pattern."""
    folders = {os.path.dirname(template.dest) for template in resource.templates if template.prune}
    return any(os.path.dirname(dest) in folders for dest in dests)


def _reads_any(resource: Resource, keys: Iterable[str]) -> bool:
    """Whether one of these absolute keys is the resource's."""
    tops = tuple(f"{top}/" for top in resource.ranges)
    return any(f"{key}/".startswith(tops) for key in keys)
