"""The planned changes of a service's own files, and how they are written."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from etcd_agent.adopt import existing_file
from etcd_agent.adopt.settings_files import write
from etcd_agent.cli.samples import Sample
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import ConfigError, FilesError
from etcd_agent.model.results import FileState
from etcd_fleet.setup import SetupError, host


@dataclass(frozen=True, slots=True)
class Wiring:
    """A sample that is fitted to the host's service, and the changes that the service needs for it."""

    sample: Sample
    files: Mapping[str, FileState] = field(default_factory=dict)
    command: Sequence[str] = ()
    """Makes the service read the changed files."""
    harms: Sequence[str] = ()
    """The consequences to which a person must agree."""
    warnings: Sequence[str] = ()

    def write_files(self, confdir: str, undo: ExitStack) -> Iterator[str]:
        """Write the files, with a copy of each old content, and yield what was done. Raises FilesError."""
        for path, wanted in self.files.items():
            present = FileSystem().read(path)
            if present and present.content.strip() and present.content != wanted.content:
                yield f"copied     {path} to {existing_file.keep_copy(confdir, path, present, undo)}"
            try:
                if present is None:
                    Path(path).touch(0o600, exist_ok=False)
                    undo.callback(os.unlink, path)
                else:
                    undo.callback(_set_access, path, present)
                _set_access(path, wanted)  # before a password is in the file
            except OSError as error:
                raise FilesError(f"{path}: cannot be written: {error.strerror}") from error
            done = write(path, os.fsdecode(wanted.content), undo, force=True)
            yield done if present else f"created    {path}"

    def activate(self) -> None:
        """Run the command, if there is any. Raises ConfigError."""
        try:
            if self.command:
                host.run(*self.command)
        except SetupError as error:
            raise ConfigError(str(error)) from error


def _set_access(path: str, state: FileState) -> None:
    os.chown(path, state.uid, state.gid)
    os.chmod(path, state.mode)


def appended(content: bytes, *lines: str) -> bytes:
    """Return a file's content with more lines at its end."""
    separator = b"\n" if content and not content.endswith(b"\n") else b""
    return content + separator + os.fsencode("".join(f"{line}\n" for line in lines))
