"""The file in which a live configuration keeps its last values, for a start while the store is down.

It is JSON, has mode 0600, and is replaced atomically, so that several processes can share it.
"""

from __future__ import annotations

import json
import logging
import os
import stat
import tempfile
from collections.abc import Mapping
from pathlib import Path

logger = logging.getLogger("etcd_client.live")

_FORMAT = "etcd-py live configuration 1"


class LocalCopy:
    """The copy of the keys of `source`, which names the prefix or the layers. Failures are logged."""

    def __init__(self, path: str | os.PathLike[str], source: str) -> None:
        """Raises ValueError if `path` is a folder or a device."""
        self.path = Path(path).absolute()  # A daemon changes its folder.
        self._source = source
        self._saved: Mapping[str, str] | None = None
        self._has_warned = False
        if os.path.exists(self.path) and not os.path.isfile(self.path):
            raise ValueError(f"cache_file {self.path}: expected a regular file")

    def load(self) -> tuple[int, dict[str, str]] | None:
        """Returns the revision and the values; None if there is no usable copy."""
        try:
            with self.path.open("rb") as file:
                status = os.fstat(file.fileno())
                if status.st_uid not in (0, os.geteuid()) or status.st_mode & stat.S_IWOTH:
                    raise ValueError("another user can write to it")
                return self._parse(file.read())
        except (OSError, ValueError) as error:
            logger.warning("the local copy %s cannot be used: %s", self.path, error)
            return None

    def save(self, revision: int, values: Mapping[str, str]) -> None:
        """Writes the copy, unless this process has written the same values already."""
        if values == self._saved:
            return
        document = {"format": _FORMAT, "source": self._source, "revision": revision, "values": dict(values)}
        try:
            if self._saved is None:
                self._keep_other_content()
            self._replace(json.dumps(document, indent=1))
        except OSError as error:
            if not self._has_warned:
                logger.warning("the local copy %s cannot be written: %s", self.path, error)
            self._has_warned = True
        else:
            self._saved, self._has_warned = values, False

    def _parse(self, content: bytes) -> tuple[int, dict[str, str]]:
        match json.loads(content):
            case {"format": kind, "source": source, "revision": int(revision), "values": dict(values)}:
                if source != self._source:
                    raise ValueError(f"it has the keys of {source!r}, expected those of {self._source!r}")
                if kind == _FORMAT and all(isinstance(value, str) for value in values.values()):
                    return revision, values
        raise ValueError("expected a file that LiveConfig has written")

    def _keep_other_content(self) -> None:
        """Renames a file that is not this copy: its path may have been given by mistake."""
        try:
            if content := self.path.read_bytes():
                self._parse(content)
        except FileNotFoundError:
            return
        except ValueError as error:
            kept = self.path.replace(f"{self.path}.replaced")
            logger.warning("the local copy %s cannot be used: %s; renamed to %s", self.path, error, kept.name)

    def _replace(self, text: str) -> None:
        self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor, temporary = tempfile.mkstemp(dir=self.path.parent, prefix=f".{self.path.name}.")
        try:
            with open(descriptor, "w", encoding="ascii") as file:
                file.write(text)
                file.flush()
                os.fsync(descriptor)
            os.replace(temporary, self.path)
        except OSError:
            os.unlink(temporary)
            raise
