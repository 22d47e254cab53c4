"""The files as they were before each ``adopt``, in ``STATE_DIR/adopted/RESOURCE/NUMBER``, for ``--undo``.

A backup is complete before the first file is changed. The old files are plain copies below ``files/``, so
that a person can use them too.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, replace

from etcd_agent.disk.files import FileSystem, private, temporary_path
from etcd_agent.errors import FilesError, GuardError

_INDEX = "index.json"
_LINKS = "links.json"


@dataclass(frozen=True, slots=True)
class Backup:
    """The record of one ``adopt``. ``resource`` is the new text of the file ``source``.

    The three mappings have the SHA-256 of what ``adopt`` wrote, by path: for the administrator's files of the
    service, for the agent's settings, and for the files that follow keys. ``is_complete``: ``adopt`` has
    finished.
    """

    folder: str
    source: str
    resource: str
    service_files: Mapping[str, str]
    settings_files: Mapping[str, str]
    rendered_files: Mapping[str, str]
    is_complete: bool = False

    def save(self, also: Iterable[str] = ()) -> None:
        """Copy the files as they are now; ``also`` those that only a person restores. Raises FilesError."""
        files = FileSystem()
        files.remove_directory(self.folder)
        files.make_directory(self.folder)
        self._keep({path: _content(path) for path in (*self.service_files, *self.settings_files, *also)})
        self._write_index()

    def save_links(self, paths: Iterable[str]) -> None:
        """Note the targets of symbolic links that are about to become copies."""
        links = {path: os.readlink(path) for path in paths}
        FileSystem().write_private(f"{self.folder}/{_LINKS}", json.dumps(links).encode())

    def restore_links(self) -> None:
        """Make links again of the copies that are still equal to their targets."""
        for path, target in json.loads(_content(f"{self.folder}/{_LINKS}") or "{}").items():
            content = None if os.path.islink(path) else _content(path)
            if content is not None and content == _content(os.path.join(os.path.dirname(path), target)):
                os.symlink(target, temporary_path(path))
                os.replace(temporary_path(path), path)

    def complete(self, before: Backup | None) -> None:
        """Mark the ``adopt`` as finished. If the one before was killed, one ``--undo`` takes back both."""
        if before is None or before.is_complete:
            replace(self, is_complete=True)._write_index()
            return
        # Where the killed one has not come to change a file, its copy may be outdated.
        starts = {
            path: _content(self._copy(path) if path in self.service_files else path)
            for path in before.service_files
        }
        edited = {
            path: digest for path, digest in before.service_files.items() if _has_digest(starts[path], digest)
        }
        self._keep({path: _content(before._copy(path)) for path in edited})
        replace(self, service_files={**edited, **self.service_files}, is_complete=True)._write_index()
        before.remove()

    def _keep(self, contents: Mapping[str, bytes | None]) -> None:
        """Write the copies of those files that exist. They share the waits for the disk."""
        files = FileSystem()
        copies = {self._copy(path): private(each) for path, each in contents.items() if each is not None}
        for folder in sorted(set(map(os.path.dirname, copies))):
            files.make_directory(folder)
        files.prepare(copies)
        files.sync_above([files.commit(path, state) for path, state in copies.items()])

    def _write_index(self) -> None:
        FileSystem().write_private(f"{self.folder}/{_INDEX}", json.dumps(asdict(self), indent=1).encode())

    def remove(self) -> None:
        FileSystem().remove_directory(self.folder)

    def originals(self, written: Mapping[str, str]) -> dict[str, bytes | None]:
        """The old contents of those files that differ from them; None for a file that did not exist.

        Raises GuardError if one was edited since, because that edit would be lost.
        """
        found = {}
        for path, digest in written.items():
            now, original = _content(path), _content(self._copy(path))
            if now in (original, None):
                continue
            if not _has_digest(now, digest):
                raise GuardError(
                    f"{path} was edited after adopt, and --undo would lose that; nothing was changed. "
                    f"Take the edit back, or go back by hand: the old files are below {self.folder}/files"
                )
            found[path] = original
        return found

    def outdated(self) -> list[str]:
        """The files that have followed a change of their keys since."""
        contents = ((path, _content(path), digest) for path, digest in self.rendered_files.items())
        return [path for path, now, digest in contents if now is not None and not _has_digest(now, digest)]

    def _copy(self, path: str) -> str:
        return f"{self.folder}/files{path}"


def digests(contents: Mapping[str, bytes]) -> dict[str, str]:
    return {path: hashlib.sha256(content).hexdigest() for path, content in contents.items()}


def folder_of(state_dir: str) -> str:
    return f"{state_dir}/adopted"


def next_folder(state_dir: str, name: str) -> str:
    return f"{folder_of(state_dir)}/{name}/{max(_numbers(state_dir, name), default=0) + 1}"


def latest(state_dir: str, name: str) -> Backup | None:
    """The backup of the resource's last adoption. Raises FilesError."""
    for number in sorted(_numbers(state_dir, name), reverse=True):
        folder = f"{folder_of(state_dir)}/{name}/{number}"
        if (index := _content(f"{folder}/{_INDEX}")) is not None:
            try:
                return Backup(**{**json.loads(index), "folder": folder})
            except (ValueError, TypeError) as error:
                raise FilesError(f"{folder}/{_INDEX} is damaged: {error}") from error
    return None


def _numbers(state_dir: str, name: str) -> Iterable[int]:
    return map(int, filter(str.isdecimal, FileSystem().names(f"{folder_of(state_dir)}/{name}")))


def _content(path: str) -> bytes | None:
    state = FileSystem().read(path)
    return None if state is None else state.content


def _has_digest(content: bytes | None, digest: str) -> bool:
    return hashlib.sha256(content or b"").hexdigest() == digest
