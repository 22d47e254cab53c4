"""The folder in which checks find all files of a resource as they would be.

Whatever it holds before, ``fill`` leaves exactly the wanted files, each private and with a single link. It
writes only those that differ, so a stage that is kept costs a look at each file, and a check that has edited
or littered it does no harm. Nothing in it is synced, and nothing is installed from it without a hash.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Collection, Sequence
from functools import lru_cache

from etcd_agent.disk.files import FileSystem, Signature
from etcd_agent.model.results import RenderedFile, StagedFile

MANY_FILES = 64
"""A stage with more files is kept for the next apply. A smaller one is written again in milliseconds."""


def stage_path(directory: str, dest: str) -> str:
    """The path where a destination is staged: under its file name, with its neighbours."""
    above, name = os.path.split(dest)
    return f"{directory}/{_folder_name(above)}/{name}"


@lru_cache(maxsize=1024)
def _folder_name(above: str) -> str:
    return hashlib.sha256(os.fsencode(above)).hexdigest()[:16]


class Stage:
    def __init__(self, files: FileSystem, directory: str) -> None:
        self.directory = directory
        self._files = files
        # By destination: the files of the last ``fill``, as they are named while they do not change.
        self._staged: dict[str, StagedFile] = {}
        # By path: the content that was read back, and the signature that the file had then.
        self._verified: dict[str, tuple[Signature, bytes]] = {}
        self._written: dict[str, bytes] = {}

    def fill(self, files: Sequence[RenderedFile], changed: Collection[str]) -> tuple[StagedFile, ...]:
        """Stage the files. ``changed``: the destinations that they would change. Raises FilesError."""
        before, directory = self._staged, self.directory
        self._staged = staged = {
            file.dest: before.get(file.dest) or StagedFile(file.dest, stage_path(directory, file.dest), False)
            for file in files
        }
        present = self._clean([each.path for each in staged.values()])
        earlier, self._verified, self._written = self._verified, {}, {}
        for file in files:
            path = staged[file.dest].path
            signature, known = present.get(path), earlier.get(path)
            if known is not None and known[0] == signature and known[1] == file.content:
                self._verified[path] = known
            elif file.dest in changed or not self._verify(path, signature, file.content):
                self._files.write_unsynced(path, file.content)
                self._written[path] = file.content
        return tuple(
            [StagedFile(dest, each.path, True) if dest in changed else each for dest, each in staged.items()]
        )

    def verify_written(self) -> None:
        """Read back the files that the last ``fill`` has written, so that the next one need not."""
        for path, signature in self._files.signatures(self._written).items():
            self._verify(path, signature, self._written[path])

    def remove(self) -> None:
        self._staged, self._verified, self._written = {}, {}, {}
        self._files.remove_directory(self.directory)

    def _verify(self, path: str, signature: Signature | None, content: bytes) -> bool:
        """Whether the file is private and has this content, which then holds while its signature does."""
        state = self._files.read(path) if self._files.is_private_file(path) else None
        if state is None or state.content != content:
            return False
        if signature is not None:
            self._verified[path] = (signature, content)
        return True

    def _clean(self, paths: Sequence[str]) -> dict[str, Signature | None]:
        """Make the folders of the paths, and remove all else. Returns the signatures of those that exist."""
        self._files.make_directory(os.path.dirname(self.directory))  # durably: the manifest will be here
        wanted = set(paths)
        folders = {path.rpartition("/")[0] for path in paths}
        self._keep_only(self.directory, folders)
        present = [path for folder in sorted(folders) for path in self._keep_only(folder, wanted)]
        return self._files.signatures(present)

    def _keep_only(self, folder: str, wanted: set[str]) -> set[str]:
        """Make ``folder`` a private one with no other entries than ``wanted``. Returns those that it has."""
        if not self._files.is_private_directory(folder):
            self._files.remove_directory(folder)
            self._files.make_directory(folder, durable=False)
        present = {f"{folder}/{name}" for name in self._files.names(folder)}
        for path in sorted(present - wanted):
            self._files.remove_directory(path)
        return present & wanted
