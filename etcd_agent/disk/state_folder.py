"""What the agent keeps on disk about one resource, in ``resources/NAME`` of the state directory.

Everything that must outlive the process is here, also because ``once`` makes one attempt in each run.
"""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import Iterable, Mapping
from dataclasses import asdict, replace
from typing import TypeVar

from etcd_agent.disk.file_cache import FileCache
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.generations import Generations
from etcd_agent.disk.manifest import Manifest, cause_line, from_json, to_json
from etcd_agent.disk.ownership import Owners
from etcd_agent.disk.saved_acls import SavedAcls
from etcd_agent.disk.stage import Stage
from etcd_agent.model.blame import Baseline, FailedAttempts, Probation
from etcd_agent.model.results import Snapshot
from etcd_agent.model.service import Due

logger = logging.getLogger(__name__)

_T = TypeVar("_T")
_MANIFEST = "manifest.json"


class StateFolder:
    """The folder of the resource ``name``.

    ``checks`` names the checks that have accepted the files on disk. ``reloaded`` is not empty while the
    service has loaded them and the apply only waits for its health. ``destinations`` remembers those files
    between passes, in memory.
    """

    def __init__(self, files: FileSystem, state_dir: str, name: str, owners: Owners) -> None:
        self._files = files
        self._name = name
        self._owners = owners
        self._path = path = f"{state_dir}/resources/{name}"
        # The last manifest with its text, so that an unchanged file is not parsed again.
        self._parsed: tuple[bytes, Manifest] | None = None
        self.stage = Stage(files, f"{path}/stage")
        self.destinations = FileCache(files)
        self.generations = Generations(files, f"{path}/generations")
        self.acls = SavedAcls(files, f"{path}/acls")
        self._attempts = Note(files, f"{path}/attempts")
        self._hold = Note(files, f"{path}/hold")
        self._probations = Note(files, f"{path}/probations")
        self._baseline = Note(files, f"{path}/baseline")
        self.reloaded = Note(files, f"{path}/reloaded")
        self.checks = Note(files, f"{path}/checks")

    def own(self, files: Mapping[str, _T]) -> Mapping[str, _T]:
        """``files``, by destination, without those that another resource now writes."""
        lost = self._owners.of_others(self._name, files)
        return {dest: what for dest, what in files.items() if dest not in lost} if lost else files

    def manifest(self) -> Manifest:
        """The manifest, without the files that another resource now writes."""
        manifest = self.stored_manifest()
        current, target = manifest.current, manifest.target
        files = self.own(current.files)
        if files is not current.files:
            manifest = replace(manifest, current=replace(current, files=files))
        if target is not None and (files := self.own(target.files)) is not target.files:
            manifest = replace(manifest, target=replace(target, files=files))
        return manifest

    def stored_manifest(self) -> Manifest:
        """Read the manifest. A damaged manifest is set aside, and its replacement requires a reload."""
        path = f"{self._path}/{_MANIFEST}"
        state = self._files.read(path)
        if state is None:
            return Manifest(self._name)
        parsed = self._parsed
        try:
            if parsed is None or parsed[0] != state.content:
                parsed = self._parsed = (state.content, from_json(state.content, self._hold.read()))
            return parsed[1]
        except ValueError as error:
            logger.error("%s: %s is damaged (%s); starting from the files on disk", self._name, path, error)
            self._files.write_private(f"{path}.damaged", state.content)
            return Manifest(self._name, reload_pending=True)

    def save(self, manifest: Manifest) -> Manifest:
        """Write the manifest durably, and return it."""
        if manifest.bad is not None:
            self._hold.write(cause_line(manifest.bad))
        text = to_json(manifest)
        self._write(_MANIFEST, text)
        self._parsed = (text, manifest)
        return manifest

    def leased(self) -> frozenset[str]:
        """The keys whose absence is no loss: they had a lease, or were gone before a rollback by hand."""
        state = self._files.read(f"{self._path}/leased")
        with contextlib.suppress(ValueError, TypeError):  # damaged: all keys count for the guard
            return frozenset(json.loads(state.content) if state else ())
        return frozenset()

    def note_leased(self, snapshot: Snapshot) -> None:
        """Record the keys with a lease. One that has expired stays recorded until that has been applied."""
        known, manifest = self.leased(), self.manifest()
        leased = {key for key, entry in snapshot.entries.items() if entry.leased}
        for content in filter(None, (manifest.current, manifest.target)):
            leased.update(key for key in known if key in content.keys and key not in snapshot.entries)
        if leased != known:
            self.save_leased(leased)

    def save_leased(self, keys: Iterable[str]) -> None:
        self._write("leased", json.dumps(sorted(keys)).encode())

    def baseline(self) -> Baseline:
        """The services before the last change."""
        with contextlib.suppress(ValueError, TypeError, AttributeError):  # none, or damaged
            return Baseline(
                **{name: tuple(names) for name, names in json.loads(self._baseline.read()).items()}
            )
        return Baseline()

    def save_baseline(self, baseline: Baseline) -> None:
        if baseline != self.baseline():
            self._write("baseline", json.dumps(asdict(baseline)).encode())

    def failed_attempts(self) -> dict[str, FailedAttempts]:
        """The failures since the last successful apply, oldest first."""
        with contextlib.suppress(ValueError, TypeError, AttributeError):  # none, or damaged
            return {
                name: FailedAttempts(**fields) for name, fields in json.loads(self._attempts.read()).items()
            }
        return {}

    def save_failed_attempts(self, entries: Mapping[str, FailedAttempts]) -> None:
        self._attempts.write(json.dumps(entries, default=asdict).encode() if entries else b"")

    def probations(self) -> dict[str, Probation]:
        """The contents that can still be rolled back, by their hashes."""
        with contextlib.suppress(ValueError, TypeError, AttributeError):  # none, or damaged
            return {name: Probation(**fields) for name, fields in json.loads(self._probations.read()).items()}
        return {}

    def save_probations(self, records: Mapping[str, Probation]) -> None:
        self._probations.write(json.dumps(records, default=asdict).encode() if records else b"")

    def due(self) -> Due:
        """What must still be done once the services run."""
        state = self._files.read(f"{self._path}/due")
        if state is None:
            return Due.NOTHING
        return Due.HEALTH_TEST if state.content == Due.HEALTH_TEST.encode() else Due.RELOAD

    def note_due(self, due: Due) -> None:
        if due is self.due():
            return
        if due is Due.NOTHING:
            self._files.remove(f"{self._path}/due")
        else:
            self._files.write_private(f"{self._path}/due", due.encode())

    def tidy(self, *, generations: int, keeps_stage: bool) -> None:
        """Remove what an idle resource does not need, including incomplete files left by a kill."""
        if not keeps_stage:
            self.stage.remove()
        self._files.remove_directory(f"{self._path}/overlay")
        for name in (
            _MANIFEST,
            "checks",
            "leased",
            "attempts",
            "baseline",
            "hold",
            "probations",
            "reloaded",
            "due",
            "acls",
        ):
            self._files.discard(f"{self._path}/{name}")
        self.generations.keep(generations)

    def _write(self, name: str, content: bytes) -> None:
        self._files.make_directory(self._path)
        self._files.write_private(f"{self._path}/{name}", content)


class Note:
    """A short text in a file of its own. It is empty while there is no file."""

    def __init__(self, files: FileSystem, path: str) -> None:
        self._files = files
        self._path = path

    def read(self) -> bytes:
        state = self._files.read(self._path)
        return state.content if state else b""

    def write(self, text: bytes) -> None:
        if text != self.read():
            self._files.write_private(self._path, text)
