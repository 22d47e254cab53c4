"""Finds the values that messages about a resource must not contain; ``redact.py`` masks them."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator

from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.manifest import Manifest
from etcd_agent.masking.redact import Index, Secrets
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import Resource, minimal_ranges
from etcd_agent.render.sealed import Opener
from etcd_agent.store.keyspace import in_subtree


class SensitiveKeys:
    """The keys of all sensitive resources of a configuration, and the secrets of its sealed values."""

    def __init__(
        self,
        resources: Iterable[Resource],
        files: FileSystem,
        manifest_of: Callable[[Resource], Manifest],
        opener: Opener,
    ) -> None:
        self._files = files
        self._manifest_of = manifest_of
        self._tops = minimal_ranges(
            top for each in resources if each.has_sensitive_template for top in each.ranges
        )
        self._opener = opener
        self._indexes: dict[str, Index] = {}
        self._seen: dict[str, Snapshot] = {}

    def concern(self, resource: Resource) -> bool:
        """Whether the resource is sensitive, or shares keys with one that is."""
        return resource.sensitive or any(
            in_subtree(top, mine) or in_subtree(mine, top) for top in self._tops for mine in resource.ranges
        )

    def secrets(self, resource: Resource, snapshot: Snapshot | None) -> Secrets | None:
        """The values that the resource shares with a sensitive one, now and in the previous pass, or None.

        If neither is known, the contents of its files are used.
        Sealed text in the snapshot makes the resource sensitive, before any of it is opened.
        """
        if snapshot is not None and not resource.secrecy.is_on and self._opener.has_secrets(snapshot):
            resource.secrecy.switch_on()
        if not self.concern(resource):
            return None
        tops = resource.ranges if resource.has_sensitive_template else self._tops
        seen = [each for each in (snapshot, self._seen.get(resource.name)) if each is not None]
        if snapshot is not None:
            self._seen[resource.name] = snapshot

        def values() -> Iterator[bytes]:
            for each in map(self._opener.partly_opened, seen):
                yield from [
                    entry.value
                    for key, entry in each.entries.items()
                    if key in each.opened or any(in_subtree(key, top) for top in tops)
                ]
            if not seen and resource.sensitive:
                files = map(self._files.read, self._manifest_of(resource).owned)
                yield from (state.content for state in files if state is not None)

        def public() -> Iterator[str]:
            yield from (resource.name, resource.source, *self._manifest_of(resource).owned)
            for name in (name for each in resource.templates for name in (each.src, each.dest)):
                # A file is often named after its program, and the program's user may have the same name.
                yield from (name, *re.findall(r"\w+", os.path.basename(name)))
            for key in {key for each in seen for key in each.entries}:
                yield from map(key.removeprefix, ("", *resource.prefixes))

        # Each pass logs a line. Without an index that lasts, that would cost more with each sealed value.
        index = self._indexes.setdefault(resource.name, Index()) if resource.secrecy.is_on and seen else None
        return Secrets(values, public, index, spares_public=True)
