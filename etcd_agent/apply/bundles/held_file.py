"""``held.json``: the writes to a resource that this host keeps out. It has no values."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import FilesError
from etcd_fleet.protocol.bundles import Log
from etcd_fleet.protocol.changes import Change, HeldPart
from etcd_fleet.protocol.codec import SparseRecord, dump, load
from etcd_fleet.protocol.holds import keys_of, linked
from etcd_fleet.protocol.progress import merge_changes


@dataclass(frozen=True, slots=True)
class _EarlierHold:
    """One held write as release 0.6.0 saved it in ``held.json`` (format 1)."""

    report: HeldPart = field(default_factory=HeldPart)
    is_urgent: bool = False
    is_certain: bool = True


@dataclass(frozen=True, slots=True)
class _Content(SparseRecord):
    """The content of ``held.json``, with the fields of all its formats.

    The present format is 3. Format 2 has ``parts`` and ``values``, and format 1 has ``holds``.
    """

    parts: tuple[HeldPart, ...] = ()
    writes: tuple[Change, ...] = ()
    digests: Mapping[str, str] | None = None
    values: Mapping[str, str] | None = None
    """The digests by "REVISION KEY"."""
    holds: tuple[_EarlierHold, ...] = ()


def _upgraded(content: _Content) -> _Content:
    """Convert the content of a ``held.json`` in format 1 or 2 to the present format.

    The earlier formats do not say which keys of a held write are to blame, so all of them are suspected.
    """
    if content.digests is not None:
        return content
    first = (
        replace(each.report, is_urgent=each.is_urgent, old_value_fails=not each.is_certain)
        for each in content.holds
    )
    parts = tuple(part for part in (*content.parts, *first) if part.changes)
    names = {key: f"{at or part.revision} {key}" for part in parts for key, at in part.revisions.items()}
    values = content.values or {}
    return _Content(
        parts,
        merge_changes(change for part in parts for change in part.changes),
        {key: values[name] for key, name in names.items() if name in values},
    )


class HeldFile:
    """Reads and writes ``held.json``, which lists the writes to one resource that this host does not apply.

    The file exists only while a write is held. A damaged file counts as empty.
    """

    def __init__(self, files: FileSystem, folder: str, name: str = "held.json") -> None:
        self._files, self._path = files, f"{folder}/{name}"
        self._stored = _Content()
        with contextlib.suppress(FilesError):
            if state := files.read(self._path):
                self._stored = load(_Content, state.content)
        content = _upgraded(self._stored)
        self.log = Log(content.writes, content.parts)
        self.digests = dict(content.digests or {})
        """The digest of each logged value. It tells a correction from a put of the same value."""

    def save(self, log: Log, digests: Mapping[str, str]) -> None:
        """Remember the log of pending writes, and write those that are held to ``held.json``.

        The file is removed if none is held. If writing fails, as on a full disk, the next call tries again.
        ``digests`` has a hash of the value of each logged key.
        """
        self.log, self.digests = log, dict(digests)
        held = keys_of(log.holds)
        writes = tuple(linked(log.writes, held))
        own = {key: digests[key] for write in writes for key in write.keys}
        content = _Content(log.holds, writes, own) if held else _Content()
        if content == self._stored:
            return
        with contextlib.suppress(FilesError):
            if held:
                self._files.write_private(self._path, dump(content).encode())
            else:
                self._files.remove(self._path)
            self._stored = content
