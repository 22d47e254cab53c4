"""``version.json``: a host's own record of the version that it runs, which outlasts the agent."""

from __future__ import annotations

import json
import logging
import os
from typing import Any, Protocol

from etcd_agent.disk.files import FileSystem
from etcd_agent.model.definitions import Definition, definition_of, with_definition
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion, json_with_versions
from etcd_fleet.protocol.template_names import shaping_name

logger = logging.getLogger(__name__)

_KEPT_DEFINITIONS = 16


class StateFile(Protocol):
    """Where the record is kept. Both methods raise FilesError."""

    def read(self) -> bytes:
        """Return the content; nothing if there is no file."""

    def write(self, content: bytes) -> None:
        """Replace the content durably."""


class StateFileOnDisk:
    """Implements ``StateFile`` in the agent's state directory."""

    def __init__(self, state_dir: str, resource: str) -> None:
        self._files = FileSystem()
        self._path = f"{state_dir}/resources/{resource}/version.json"

    def read(self) -> bytes:
        """Return the content; nothing if there is no file."""
        found = self._files.read(self._path)
        return found.content if found else b""

    def write(self, content: bytes) -> None:
        """Replace the file with one that only the agent's user can read, because it has values of keys."""
        self._files.make_directory(os.path.dirname(self._path))
        self._files.write_private(self._path, content)


class VersionFile:
    """The content of the record. Callers set the attributes, and then call ``save``."""

    def __init__(self, file: StateFile, resource: Resource, *, keeps_values: bool) -> None:
        """Read the file. Without ``keeps_values``, ``current`` and ``target`` are kept only in memory."""
        self.current: HostVersion | None = None
        """The version of the applied files; None if it is not known."""
        self.files_hash = ""
        """The hash of those files."""
        self.target: HostVersion | None = None
        """The version of a step that has begun and is not finished."""
        self.held = ""
        """Names the version that an operator has rolled back on this host."""
        self.retried = 0
        """The revision of the latest request for a retry that the host has carried out."""
        self.stable_templates: list[str] = []
        """The names of the templates that the host has had in stable bundles, the latest first."""
        self._definitions: dict[str, Definition] = {}
        """The definitions that the host has run, by name; the one that was last used comes last."""
        self._file = file
        self._keeps_values = keeps_values
        self._written = file.read()
        self._at_rest: tuple[dict[str, Any], HostVersion] | None = None
        """What ``save`` has last written beside ``current``, and that version; None if there was a target."""
        try:
            self._parse(json.loads(self._written or b"{}"), resource)
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            logger.warning(
                "%s: the record of its version is damaged, and begins anew: %r", resource.name, error
            )
            self.current = self.target = None
            self._definitions = {}

    def _parse(self, document: Any, present: Resource) -> None:
        """Set the attributes from the file's JSON."""
        self.held = document.get("held", "")
        self.retried = int(document.get("retried", 0))
        self.files_hash = document.get("hash", "")
        self._definitions = document.get("definitions", {})
        self.stable_templates = list(document.get("stable", self.templates))
        self.current = self._parse_version(document.get("current"), present)
        self.target = self._parse_version(document.get("target"), present)

    def _parse_version(self, saved: Any, present: Resource) -> HostVersion | None:
        """Return a saved version, with the other settings of the present resource."""
        if not saved:
            return None
        return HostVersion.from_document(
            saved, with_definition(present, self._definitions[saved["template"]])
        )

    @property
    def templates(self) -> list[str]:
        """The names of the templates that the host has run, the latest first."""
        return list(dict.fromkeys(map(shaping_name, reversed(self._definitions))))

    def resource_with(self, template: str, present: Resource) -> Resource | None:
        """Return the present resource with the saved definition of this name; None if there is none."""
        definitions = (each for name, each in self._definitions.items() if shaping_name(name) == template)
        return with_definition(present, found) if (found := next(definitions, None)) else None

    def note_stable(self, version: HostVersion) -> None:
        """Remember the templates of ``version`` as those of the last good state. The next ``save`` writes
        them to disk.
        """
        name = shaping_name(version.template)
        if self.stable_templates[:1] != [name]:
            self.stable_templates = list(dict.fromkeys([name, *self.stable_templates]))[:_KEPT_DEFINITIONS]
            self._definitions.setdefault(version.template, definition_of(version.resource))

    def save(self) -> None:
        """Write the file if more than heartbeats has changed. Raises FilesError.

        After a restart, the first pass takes those from the store again.
        """
        document: dict[str, Any] = {"hash": self.files_hash, "held": self.held}
        document |= {"retried": self.retried, "stable": self.stable_templates}
        versions = {}
        for name, version in (("current", self.current), ("target", self.target)):
            if version is None:
                continue
            known = self._definitions.pop(version.template, {})  # It moves to the end.
            self._definitions[version.template] = known or definition_of(version.resource)
            if self._keeps_values:
                versions[name] = version
        self._definitions = dict(list(self._definitions.items())[-_KEPT_DEFINITIONS:])
        document["definitions"] = dict(self._definitions)
        if self._lacks_only_heartbeats(document):
            return
        content = json_with_versions(document, versions)
        if content != self._written:
            self._file.write(content)
            self._written = content
        self._at_rest = (document, self.current) if self.current and self.target is None else None

    def _lacks_only_heartbeats(self, document: dict[str, Any]) -> bool:
        """Whether the file has these fields, no target, and the current version of an earlier heartbeat."""
        if self._at_rest is None or self.current is None or self.target is not None:
            return False
        fields, version = self._at_rest
        return document == fields and self.current.follows_by_heartbeats(version)
