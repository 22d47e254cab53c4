"""Ensures that one resource writes a file, whatever path leads to it.

Two resources that write one file would overwrite each other in every pass, and reload each time. So a pass
first claims its destinations. A destination without ``for_each`` belongs to its resource from the start; any
other belongs to the resource that wrote it first, until that resource no longer needs it. Symbolic links,
hard links and case-insensitive file systems can give one file several paths.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Collection, Iterable, Mapping

from etcd_agent.disk import paths
from etcd_agent.disk.files import Signature
from etcd_agent.errors import FilesError
from etcd_agent.model.settings import Resource


class Owners:
    """The claims of one configuration, by the real path of each file. Safe from any thread.

    ``written`` names the files that a resource has written before; it is called at the first claim.
    """

    def __init__(self, resources: Iterable[Resource], written: Callable[[Resource], Iterable[str]]) -> None:
        self._lock = threading.Lock()
        self._written = written
        self._heirs: list[Resource] = []
        self._real: dict[str, str] = {}
        self._owners: dict[str, str] = {}
        self._files: dict[str, set[str]] = {}
        # Real paths that differ only in upper and lower case.
        self._alike: dict[str, set[str]] = {}
        # By resource: the destinations of its last claim, as they were then.
        self._tested: dict[str, Mapping[str, Signature | None]] = {}
        for resource in resources:
            self._take(resource.name, (each.dest for each in resource.templates if each.for_each is None))
            if any(each.for_each is not None for each in resource.templates):
                self._heirs.append(resource)

    def claim(self, resource: str, destinations: Mapping[str, Signature | None]) -> None:
        """Register the destinations as all files of the resource.

        Raises FilesError if another resource owns one of them, or if two of them are the same file. One
        that is unchanged since the last claim needs no test: a new path to it is found from that path.
        """
        with self._lock:
            while self._heirs:
                heir = self._heirs.pop()
                self._take(heir.name, self._written(heir))
            claimed: dict[str, str] = {}
            tested, untested = self._tested.pop(resource, {}), []
            for dest, signature in destinations.items():
                if signature is not None and signature == tested.get(dest):
                    claimed[self._real[dest]] = dest
                else:
                    untested.append(dest)
            for dest in untested:
                real = self._real[dest] = paths.real(dest)
                for same in (real, *self._other_names(real, claimed)):
                    if same in claimed:
                        raise FilesError(f"{dest} and {claimed[same]} are one file")
                    owner = self._owners.get(same, resource)
                    if owner != resource:
                        name = "" if same == dest else f" (as {same})"
                        raise FilesError(f"{dest} is written by the resource {owner}, too{name}")
                claimed[real] = dest
            for real in self._files.get(resource, set()) - claimed.keys():
                self._remove(resource, real)
            for real in claimed.keys() - self._files.get(resource, set()):
                self._add(resource, real)
            self._tested[resource] = destinations

    def of_others(self, resource: str, destinations: Collection[str]) -> set[str]:
        """The destinations that another resource writes. This resource neither restores nor removes them."""
        with self._lock:
            if self._files.get(resource, set()).issuperset(map(self._real.get, destinations)):
                return set()  # the usual case; a pass asks several times
            return {
                dest for dest in destinations if self._owners.get(self._resolved(dest), resource) != resource
            }

    def _take(self, resource: str, destinations: Iterable[str]) -> None:
        """Claim the destinations; those of another resource stay with it."""
        for dest in destinations:
            real = self._resolved(dest)
            if real not in self._owners:
                self._add(resource, real)

    def _other_names(self, real: str, claimed: Iterable[str]) -> list[str]:
        """Other claims of the same file: hard links, or names that differ only in case."""
        try:
            status = os.lstat(real)
        except OSError:
            return []
        known = {*self._owners, *claimed} if status.st_nlink > 1 else self._alike.get(real.casefold(), set())
        return [other for other in known if other != real and _is_same(other, status)]

    def _resolved(self, dest: str) -> str:
        if dest not in self._real:
            self._real[dest] = paths.real(dest)
        return self._real[dest]

    def _add(self, resource: str, real: str) -> None:
        self._owners[real] = resource
        self._files.setdefault(resource, set()).add(real)
        self._alike.setdefault(real.casefold(), set()).add(real)

    def _remove(self, resource: str, real: str) -> None:
        del self._owners[real]
        self._files[resource].discard(real)
        self._alike[real.casefold()].discard(real)


def _is_same(path: str, status: os.stat_result) -> bool:
    try:
        return os.path.samestat(os.lstat(path), status)
    except OSError:
        return False
