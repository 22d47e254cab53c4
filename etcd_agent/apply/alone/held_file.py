"""``held.json``: the writes to a resource that this host holds by itself. It has no values."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import FilesError
from etcd_fleet.protocol.codec import dump, load
from etcd_fleet.protocol.records import HeldPart


@dataclass(frozen=True, slots=True)
class EarlierHold:
    """A hold in format 1, which 0.6.0 has written. Its report does not say which keys are deleted."""

    report: HeldPart = field(default_factory=HeldPart)
    is_urgent: bool = False
    is_certain: bool = True


@dataclass(frozen=True, slots=True)
class Held:
    """The content of the file."""

    parts: tuple[HeldPart, ...] = ()
    values: Mapping[str, str] = field(default_factory=dict)
    """The digests of ``HeldValues``."""
    definition: str = ""
    """The name of the administrator's templates and settings at the latest pass."""
    holds: tuple[EarlierHold, ...] = ()


class HeldFile:
    """The file of one resource, which exists only while a write is held. A damaged file holds nothing."""

    def __init__(self, files: FileSystem, folder: str) -> None:
        self._files, self._path = files, f"{folder}/held.json"
        self.held = Held()
        with contextlib.suppress(FilesError):
            if state := files.read(self._path):
                self.held = load(Held, state.content)
        self._stored = self.held

    def save(self, held: Held) -> None:
        """Replace the content. On a full disk it stays in memory, and the next call writes it."""
        self.held = held if held.parts else Held()
        if self.held == self._stored:
            return
        with contextlib.suppress(FilesError):
            if held.parts:
                self._files.write_private(self._path, dump(held).encode())
            else:
                self._files.remove(self._path)
            self._stored = self.held
