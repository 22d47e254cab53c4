"""``held.json``: the parts of a resource that a host without a group holds. It has no values."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass, field

from etcd_agent.apply.alone.batches import Batch, Ties
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import FilesError
from etcd_fleet.protocol.codec import dump, load
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.records import HeldPart


@dataclass(frozen=True, slots=True)
class PartHold:
    """Keeps a batch out of the files until one of the ``blamed`` parts is written again."""

    report: HeldPart = field(default_factory=HeldPart)
    blamed: tuple[str, ...] = ()
    is_urgent: bool = False
    mark: str = ""
    """Of the blamed parts, when they failed."""
    error: str = ""
    """The cause, as it is shown on this host."""
    is_certain: bool = True
    """False after a first rollback that may have had another cause."""
    tried: str = ""
    """The digest of all keys of the rolled back files, while the service's record knows those files."""

    @property
    def is_refusal(self) -> bool:
        """Whether the batch has never reached the service, so that a dry run can clear it."""
        return self.report.state != State.ROLLED_BACK

    def covers(self, batch: Batch) -> bool:
        """Whether the batch has a blamed part."""
        return batch.is_urgent == self.is_urgent and not batch.parts.isdisjoint(self.blamed)


@dataclass(frozen=True, slots=True)
class Held:
    """The content of the file."""

    holds: tuple[PartHold, ...] = ()
    ties: Ties = field(default_factory=Ties)


class HeldFile:
    """The file of one resource, which exists only while a part is held. A damaged file holds nothing."""

    def __init__(self, files: FileSystem, folder: str) -> None:
        self._files, self._path = files, f"{folder}/held.json"
        self.held = Held()
        with contextlib.suppress(FilesError):
            if state := files.read(self._path):
                self.held = load(Held, state.content)
        self._stored = self.held

    def save(self, held: Held) -> None:
        """Replace the content. On a full disk it stays in memory, and the next call writes it."""
        self.held = held if held.holds else Held()
        if self.held == self._stored:
            return
        with contextlib.suppress(FilesError):
            if held.holds:
                self._files.write_private(self._path, dump(held).encode())
            else:
                self._files.remove(self._path)
            self._stored = self.held
