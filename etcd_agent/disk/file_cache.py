"""Remembers files, so that one whose signature has not changed is not read again.

The signature contains the ctime, which the kernel sets at every change of content, mode, owner, links or
extended attributes, and which no program can set back. See ``FileSystem.signatures``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from etcd_agent.disk.files import FileSystem, Signature
from etcd_agent.model.results import FileState


class FileCache:
    """Holds the files of its last ``read``, with their extended attributes. Safe from any thread."""

    def __init__(self, files: FileSystem) -> None:
        self._files = files
        self._known: dict[str, tuple[Signature, FileState | None]] = {}

    def read(self, signatures: Mapping[str, Signature | None]) -> dict[str, FileState | None]:
        """The files, by path. FilesError for one that cannot be read.

        The signatures are older than the reading, so a change in between shows in the next ones.
        """
        before, known, states = self._known, {}, {}
        for path, signature in signatures.items():
            entry = before.get(path)
            if entry is not None and entry[0] == signature:
                known[path], states[path] = entry, entry[1]
                continue
            state = states[path] = self._files.read(path, with_attributes=True)
            if signature is not None:
                known[path] = (signature, state)
        self._known = known
        return states

    def forget(self, paths: Iterable[str] | None = None) -> None:
        """The next ``read`` takes these files, or all, from the disk."""
        known = {} if paths is None else dict(self._known)
        for path in paths or ():
            known.pop(path, None)
        self._known = known
