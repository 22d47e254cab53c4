"""What the agent keeps on disk about one resource, in ``resources/NAME`` of the state directory.

Everything that must outlive the process is here, also because ``once`` makes one attempt in each run.
"""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cache
from typing import TypeVar

from etcd_agent.disk import record_file, side_files
from etcd_agent.disk.file_cache import FileCache
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.generations import Generation, Generations
from etcd_agent.disk.manifest import Manifest
from etcd_agent.disk.ownership import Owners
from etcd_agent.disk.record import ServiceRecord
from etcd_agent.disk.saved_acls import SavedAcls
from etcd_agent.disk.saved_targets import SavedTargets, TargetsFile
from etcd_agent.disk.saved_versions import SavedVersions
from etcd_agent.disk.stage import Stage
from etcd_agent.errors import FilesError
from etcd_agent.model.results import Snapshot
from etcd_agent.model.service import Owed
from etcd_agent.model.settings import Resource

logger = logging.getLogger(__name__)

_T = TypeVar("_T")
_MANIFEST = "manifest.json"
_SERVICE = "service.json"
_NO_RECORD = b"{}\n"


@dataclass(frozen=True, slots=True)
class _Stored:
    """Manifest and record with the texts that they were read from, so that those are parsed only once."""

    manifest_text: bytes | None
    service_text: bytes
    side_texts: Mapping[str, bytes]
    manifest: Manifest
    record: ServiceRecord
    is_ahead: bool = False
    """The manifest has later revisions of keys than its text."""


class StateFolder:
    """The folder of the resource ``name``. ``destinations`` remembers its files between passes, in memory."""

    def __init__(
        self, files: FileSystem, state_dir: str, name: str, owners: Owners, folder: str = ""
    ) -> None:
        """``folder``: the former name of a renamed resource, while its state still lies there."""
        self._files = files
        self._name = name
        self._owners = owners
        self._path = path = f"{state_dir}/resources/{folder or name}"
        self._stored: _Stored | None = None
        self._is_in_pass = False
        self._read_once: Callable[[], _Stored] = self._read_stored
        self._targets = TargetsFile(files, path)
        self.stage = Stage(files, f"{path}/stage")
        self.destinations = FileCache(files)
        self.generations = Generations(files, f"{path}/generations")
        self.acls = SavedAcls(files, f"{path}/acls")

    @contextlib.contextmanager
    def in_pass(self) -> Iterator[None]:
        """During the context, read manifest and record again only for a ``save``.

        A pass asks for them at each step, and no other agent writes them (``StateLock``). It may be nested.
        """
        was_in_pass = self._is_in_pass
        if not was_in_pass:
            self._forget_reading()
        self._is_in_pass = True
        try:
            yield
        finally:
            self._is_in_pass = was_in_pass

    def _forget_reading(self) -> None:
        # A new cache, because another thread may still be filling the old one with older texts.
        self._read_once = cache(self._read_stored)

    def saved_targets(self, *, most: int = 1, keeps_logins: bool = False) -> SavedTargets:
        """What the latest contents of the files point to. The arguments matter only for saving."""
        return SavedTargets(self._targets, most=most, keeps_logins=keeps_logins)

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
        """The manifest as it is stored."""
        return self._load().manifest

    def record(self) -> ServiceRecord:
        """The record of the resource's service."""
        return self._load().record

    def known_services(self) -> tuple[str, ...]:
        """The services that ran before the latest change. Only the first call may read the disk."""
        return (self._stored or self._load()).record.baseline.running

    def way_back(self) -> Generation | None:
        """The generation that a rollback of the files on probation would restore; None if there is none."""
        probation = self.record().probations.get(self.stored_manifest().current.hash)
        if probation is None or probation.generation is None:
            return None
        with contextlib.suppress(FilesError):  # it was removed, or is damaged
            previous = self.generations.read(probation.generation)
            if any(previous.states.values()):  # the service may need its first files
                return previous
        return None

    def saved_at(self) -> float:
        """When the manifest was last written, in seconds since the epoch."""
        return self._files.modified_at([f"{self._path}/{_MANIFEST}"])

    def save(self, manifest: Manifest, record: ServiceRecord) -> None:
        """Write manifest and record durably, as far as they have changed."""
        try:
            self._stored = saved = self._save(manifest, record)
        except BaseException:
            self._forget_reading()
            raise
        self._read_once = lambda: saved

    def save_later(self, manifest: Manifest) -> None:
        """Use the manifest from now on, but write it only with the next ``save``.

        After a kill the former manifest is back, so both must describe the same files and the same work.
        """
        self._stored = noted = replace(self._load(), manifest=manifest, is_ahead=True)
        self._read_once = lambda: noted

    def _save(self, manifest: Manifest, record: ServiceRecord) -> _Stored:
        before = self._read_stored()
        if before.side_texts:
            before = self._migrate(before)
        is_manifest_same = (
            before.manifest_text is not None
            and not before.is_ahead
            and manifest == before.manifest
            and (record.is_reload_pending, record.hold)
            == (before.record.is_reload_pending, before.record.hold)
        )
        manifest_text = (
            before.manifest_text if is_manifest_same else record_file.manifest_text(manifest, record)
        )
        service_text = record_file.service_text(manifest, record)
        writes = [
            (_SERVICE, service_text, before.service_text),
            (_MANIFEST, manifest_text, before.manifest_text),
        ]
        # The file that takes over a debt is written first, so a kill between the two loses none.
        for name, text, old_text in reversed(writes) if record.is_reload_pending else writes:
            if text is not None and text != old_text:
                self._write(name, text)
        return _Stored(manifest_text, service_text, {}, manifest, record)

    def save_record(self, record: ServiceRecord) -> ServiceRecord:
        """Write the record durably if it has changed, and return it."""
        stored = self._load()
        if record != stored.record:
            self.save(stored.manifest, record)
        return record

    def _load(self) -> _Stored:
        """Return manifest and record, from the disk unless the running pass has read them."""
        return self._read_once() if self._is_in_pass else self._read_stored()

    def _read_stored(self) -> _Stored:
        """Read manifest and record. A damaged manifest is set aside, and its replacement is owed a reload."""
        manifest_text, service_text = self._read(_MANIFEST), self._read(_SERVICE) or _NO_RECORD
        known = self._stored
        if known and (known.manifest_text, known.service_text) == (manifest_text, service_text):
            return known
        manifest, record = self._parse_manifest(manifest_text)
        # These exist only if an earlier release has run last, so they are newer than service.json.
        side_texts = {name: text for name in side_files.NAMES if (text := self._read(name)) is not None}
        try:
            document = json.loads(service_text) | side_files.as_service_fields(side_texts, manifest)
            record = record_file.read_service(document, manifest, record)
        except (ValueError, TypeError) as error:
            logger.error(
                "%s: %s/%s is damaged (%s); going on without it", self._name, self._path, _SERVICE, error
            )
        self._stored = _Stored(manifest_text, service_text, side_texts, manifest, record)
        return self._stored

    def _parse_manifest(self, text: bytes | None) -> tuple[Manifest, ServiceRecord]:
        """Return the manifest with its part of the record; empty ones for a new resource."""
        if text is None:
            return Manifest(self._name), ServiceRecord()
        try:
            manifest, record = record_file.read_manifest(text)
            return replace(manifest, resource=self._name), record  # it may have been renamed
        except ValueError as error:
            path = f"{self._path}/{_MANIFEST}"
            logger.error("%s: %s is damaged (%s); starting from the files on disk", self._name, path, error)
            self._files.write_private(f"{path}.damaged", text)
            return Manifest(self._name), ServiceRecord(owed=Owed.RELOAD)

    def _migrate(self, stored: _Stored) -> _Stored:
        """Move the side files of an earlier release into service.json. A kill in between changes nothing."""
        text = record_file.service_text(stored.manifest, stored.record)
        self._write(_SERVICE, text)
        for name in stored.side_texts:
            self._files.discard(f"{self._path}/{name}")
            self._files.remove(f"{self._path}/{name}")
        self._files.sync_above([f"{self._path}/{_SERVICE}"])
        self._stored = replace(stored, service_text=text, side_texts={})
        return self._stored

    def saved_versions(self, resource: Resource, *, most: int, keeps_values: bool) -> SavedVersions:
        """Read the versions of the resource's files."""
        return SavedVersions(
            self._files, f"{self._path}/versions", resource, most=most, keeps_values=keeps_values
        )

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

    def drained(self) -> list[str] | None:
        """Return the keys of the service instances that the agent has drained for a restart, as saved on
        disk.

        Returns None if the agent has not taken the host out of its load balancers.
        """
        with contextlib.suppress(ValueError, TypeError):  # damaged: the marks end with their lease
            return None if (text := self._read("drained")) is None else list(map(str, json.loads(text)))
        return []

    def save_drained(self, keys: Iterable[str]) -> None:
        self._write("drained", json.dumps(sorted(keys)).encode())

    def forget_drained(self) -> None:
        self._files.remove(f"{self._path}/drained")

    def tidy(self, *, generations: int, keeps_stage: bool) -> None:
        """Remove what an idle resource does not need, including incomplete files left by a kill."""
        if not keeps_stage:
            self.stage.remove()
        self._files.remove_directory(f"{self._path}/overlay")
        for name in (_MANIFEST, _SERVICE, "leased", "acls", "held.json", "group-stops.json", "drained"):
            self._files.discard(f"{self._path}/{name}")
        self.generations.keep(generations)

    def _write(self, name: str, content: bytes) -> None:
        self._files.make_directory(self._path)
        self._files.write_private(f"{self._path}/{name}", content)

    def _read(self, name: str) -> bytes | None:
        state = self._files.read(f"{self._path}/{name}")
        return state.content if state else None
