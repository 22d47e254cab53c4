"""Closes the rendered files that have a secret. It gathers the facts for ``files/closed_files.py``.

The store's declarations and the service's users are asked for once after each write without a lease. So a
heartbeat, a failover and a rollback wait for neither.
"""

from __future__ import annotations

import os
import stat
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial

from etcd_agent.apply import service_users
from etcd_agent.apply.files.closed_files import SecretFile
from etcd_agent.apply.files.plan import owner_of_new
from etcd_agent.disk.manifest import FileRecord, Manifest
from etcd_agent.errors import CheckError, ReloadError, StoreError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.masking.file_secrets import SecretFinder
from etcd_agent.model.omissions import Refusal
from etcd_agent.model.readers import Reader
from etcd_agent.model.results import FileState, RenderedFile, Snapshot
from etcd_agent.model.settings import Resource
from etcd_client._tools.secrets import Secrets
from etcd_common.whole_files import has_private_key


@dataclass(slots=True)
class _Known:
    """A cache for one resource: its service's users, and at which revision the declared secrets were last
    read.
    """

    cluster_id: int
    revision: int
    has_failed: bool = False
    """The store has not given its declarations. Any later write shows that it answers again."""
    readers: dict[tuple[bool, bool], Sequence[Reader]] = field(default_factory=dict)


class SecretFiles:
    """Restricts the permissions of rendered files that contain secrets. Each resource may have its own
    thread.

    ``read_declared`` returns the store's declarations of which keys are secret, or raises StoreError.
    """

    def __init__(self, plugins: PluginSet, read_declared: Callable[[], Secrets] = Secrets) -> None:
        self.read_declared = read_declared
        self._plugins = plugins
        self._known: dict[str, _Known] = {}
        self._finders: defaultdict[str, SecretFinder] = defaultdict(SecretFinder)

    def forget(self, resource: Resource) -> None:
        """Clear the resource's cache, so that the declared secrets and the service's users are looked up
        again.
        """
        self._known.pop(resource.name, None)

    def closed(
        self,
        resource: Resource,
        snapshot: Snapshot,
        files: Sequence[RenderedFile],
        disk: Mapping[str, FileState | None],
        manifest: Manifest,
        folder_groups: Mapping[str, int],
    ) -> tuple[tuple[RenderedFile, ...], list[str]]:
        """Return the files, with permissions restricted on those that contain secrets, and a list of
        messages.

        The messages are warnings and refusals about files that cannot be restricted safely. ``disk`` has the
        present files by path.
        """
        known, finder = self._up_to_date(resource, snapshot), self._finders[resource.name]
        contents = {file.dest: file.content if file.own_part is None else file.own_part for file in files}
        found = finder.search(snapshot.entries, contents)
        closed, lines, reload = [], [], resource.reload
        password_files = cache(partial(self._password_files, resource, contents))
        for file in files:
            secrets, on_disk = found[file.dest], disk[file.dest]
            if not (secrets or file.sensitive):
                closed.append(file)
                continue
            before = _as_left(on_disk, manifest.on_disk.files.get(file.dest))
            old = on_disk.content if on_disk else b""
            is_changed = bool(secrets) and old != file.content
            result, line = SecretFile(
                file=file,
                template=resource.templates[file.template],
                before=before,
                new_owner=owner_of_new(before, (os.geteuid(), os.getegid()), folder_groups.get(file.dest)),
                has_plain_secret=bool(secrets),
                is_secret_new=is_changed and not secrets <= finder.secrets_in(old),
                has_no_reader=not (manifest.current.hash or reload.cmd or reload.unit or reload.container),
                readers=partial(self._readers, resource, known, file, password_files),
            ).closed()
            closed.append(result)
            lines += [line] if line else []
        if any(isinstance(line, Refusal) for line in lines):  # The service may be running at the next pass.
            known.readers.clear()
        return tuple(closed), lines

    def _up_to_date(self, resource: Resource, snapshot: Snapshot) -> _Known:
        """Return the resource's cache entry. If it is outdated, reset it and read the declared secrets again.

        It is outdated after a write to a key without a lease, or after any write if the last read has failed.
        """
        known = self._known.get(resource.name)
        if known is not None and known.cluster_id == snapshot.cluster_id:
            new = (each for each in snapshot.entries.values() if each.mod_revision > known.revision)
            if not any(known.has_failed or not each.leased for each in new):
                return known
        known = self._known[resource.name] = _Known(snapshot.cluster_id, snapshot.revision)
        try:
            self._finders[resource.name].declare(self.read_declared() if snapshot.entries else Secrets())
        except StoreError:  # The earlier declarations are the best that there is.
            known.has_failed = True
        return known

    def _readers(
        self,
        resource: Resource,
        known: _Known,
        file: RenderedFile,
        password_files: Callable[[], Collection[str]],
        asks_processes: bool,
    ) -> Sequence[Reader]:
        is_key = asks_processes and has_private_key(file.dest, file.content)
        if (asks_processes, is_key) not in known.readers:
            known.readers[asks_processes, is_key] = (
                service_users.of_processes(resource, self._plugins, has_private_key=is_key)
                if asks_processes
                else service_users.of_units(resource)
            )
        readers = known.readers[asks_processes, is_key]
        if asks_processes and not is_key and os.path.realpath(file.dest) in password_files():
            return [*readers, *service_users.of_workers(resource, self._plugins)]
        return readers

    def _password_files(self, resource: Resource, contents: Mapping[str, bytes]) -> Collection[str]:
        """Return the real paths of the password files that the web server's configuration names.

        Its workers must be able to read them. Only a resource that copies whole files from keys has any.
        """
        if not resource.has_whole_files:
            return ()
        try:
            sites = self._plugins.provide("agent_sites", resource=resource, files=contents, removed=())
        except (CheckError, ReloadError):  # The check reports it.
            return ()
        return sites.password_files() if sites else ()


def _as_left(on_disk: FileState | None, record: FileRecord | None) -> FileState | None:
    """Return the file on disk, with the mode and owner that the agent gave it if it has lost its protection.

    That is so if someone has deleted it, or made it readable by all users.
    """
    if record is None or (on_disk is not None and not on_disk.mode & ~record.mode & stat.S_IROTH):
        return on_disk
    return replace(on_disk or FileState(b"", 0, 0, 0), mode=record.mode, uid=record.uid, gid=record.gid)
