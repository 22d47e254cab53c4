"""The audit log: one JSON line for each apply, in ``audit.jsonl`` of the state directory.

A line names the keys with their old and new mod_revision, the files with their old and new hash, the result
and the duration. The store's own audit log shows who wrote those revisions. A line never contains a value,
nor the hash of a sensitive file. The file is private (0600) and is renamed to ``audit.jsonl.1`` when it
reaches its size limit.
"""

from __future__ import annotations

import json
import logging
import os
import threading
from collections.abc import Mapping
from typing import Any

from etcd_agent.disk.manifest import Content, changed_keys
from etcd_agent.model.settings import Resource

logger = logging.getLogger("etcd_agent.apply.audit")

MAX_BYTES = 8 * 1024 * 1024


def changes(resource: Resource, before: Content, after: Content) -> dict[str, Any]:
    """The part of a line that lists the differences: keys and files."""
    keys = changed_keys(before, after)
    files, is_sensitive = {}, resource.sensitive
    others = (dest for dest, new in after.files.items() if before.files.get(dest) is not new)
    for dest in sorted([*others, *(before.files.keys() - after.files.keys())]):
        old, new = before.files.get(dest), after.files.get(dest)
        if old != new and not is_sensitive:
            files[dest] = [old.sha256 if old else None, new.sha256 if new else None]
        elif old != new:
            files[dest] = ["sensitive" if old else None, "sensitive" if new else None]
    return {
        "keys": {key: [before.keys.get(key, 0), after.keys.get(key, 0)] for key in keys},
        "files": files,
        "revisions": [before.revision, after.revision],
    }


class Audit:
    """Writes the file, and the same line at debug level to the log ``etcd_agent.apply.audit``. Safe
    from any thread.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._lock = threading.Lock()

    def write(self, line: Mapping[str, Any]) -> None:
        """Append a line. If the file cannot be written, the line is logged instead."""
        text = json.dumps(line, sort_keys=False)
        try:
            with self._lock:
                self._append(text.encode() + b"\n")
            logger.debug("%s", text)
        except OSError as error:
            logger.error("%s: cannot be written: %s; the line is: %s", self._path, error.strerror, text)

    def _append(self, line: bytes) -> None:
        descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.write(descriptor, line)
            size = os.fstat(descriptor).st_size
        finally:
            os.close(descriptor)
        if size > MAX_BYTES:
            os.replace(self._path, f"{self._path}.1")

    def lines(self, resource: str) -> list[dict[str, Any]]:
        """The recorded lines of a resource, oldest first. An incomplete last line is skipped."""
        found: list[dict[str, Any]] = []
        for path in (f"{self._path}.1", self._path):
            if not os.path.exists(path):
                continue
            with open(path, "rb") as file:
                for line in file:
                    try:
                        document = json.loads(line)
                    except ValueError:
                        continue
                    if isinstance(document, dict) and document.get("resource") == resource:
                        found.append(document)
        return found
