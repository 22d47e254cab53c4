"""Stores the values of ``render/last_known.py`` in a resource's state folder."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Mapping

from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import FilesError


class KnownValues:
    """The file ``last-known.json`` in ``folder``. A rollback does not restore it, so no value goes back."""

    def __init__(self, files: FileSystem, folder: str) -> None:
        self._files = files
        self._folder = folder
        self._path = f"{folder}/last-known.json"

    def read(self) -> dict[str, str]:
        """Return the values; none if the file is damaged, or closed to the user who runs ``render``."""
        with contextlib.suppress(FilesError, ValueError, TypeError):
            if state := self._files.read(self._path):
                return {name: str(value) for name, value in dict(json.loads(state.content)).items()}
        return {}

    def save(self, values: Mapping[str, str]) -> None:
        """Write the values if they have changed. Raises FilesError."""
        if values != self.read():
            self._files.make_directory(self._folder)
            self._files.write_private(self._path, json.dumps(values, sort_keys=True).encode())
