"""The files as a service sees them: those of the host, or a container's mounts over its image."""

from __future__ import annotations

import errno
import fnmatch
import glob
import io
import os
import re
import time
from collections.abc import Mapping
from functools import lru_cache, partial

from etcd_agent.containers import entry_point, privileged
from etcd_agent.containers.container import Container
from etcd_agent.disk.files import Signature, signature_of
from etcd_agent.disk.mounts import moved
from etcd_agent.errors import ReloadError

_MOST_LINKS = 40
_READ_BYTES = 1 << 16
_MISSING = re.compile(r"(?i)no such (?:file|container:path)|could not find the file")


class HostFiles:
    """The view of a service on the host. Each method but ``inside`` takes a path as the service names it."""

    def real(self, path: str) -> str:
        """Return the real path on the host; for a file that is not there, ``CONTAINER:PATH``."""
        return os.path.realpath(path)

    def on_host(self, path: str) -> str | None:
        """Return the path by which the agent can write the file; None if it cannot."""
        return path

    def inside(self, dest: str) -> str:
        """Return the service's name for a path of the host."""
        return dest

    def read(self, path: str) -> bytes:
        """Return a file's content. Raises OSError."""
        descriptor = os.open(path, os.O_RDONLY)  # A file object doubles the time for a small file.
        try:
            return b"".join(iter(partial(os.read, descriptor, _READ_BYTES), b""))
        finally:
            os.close(descriptor)

    def signature(self, path: str) -> Signature | None:
        """Return a fingerprint of the file's metadata, which changes whenever the file does.

        Returns None if the file is missing, is not a regular file, or has changed too recently to be sure.
        """
        now_ns = time.time_ns()
        try:
            return signature_of(os.stat(path), now_ns)
        except OSError:
            return None

    def exists(self, path: str) -> bool:
        return os.path.exists(path)

    def glob(self, pattern: str) -> list[str]:
        return glob.glob(pattern)

    def overwritten_by(self, path: str) -> str:
        """Return what writes the file anew at each start of the service, or ""."""
        return ""


class ContainerFiles(HostFiles):
    """The view of a container. A link in a mounted folder leads to the container's files."""

    def __init__(self, container: Container) -> None:
        self._container = container

    def real(self, path: str) -> str:
        resolved = self._resolved(path)
        return self._container.on_host(resolved) or f"{self._container.name}:{resolved}"

    def on_host(self, path: str) -> str | None:
        return self._container.as_mounted(self._resolved(path))

    def inside(self, dest: str) -> str:
        return self._container.inside(dest) or dest

    def read(self, path: str) -> bytes:
        if on_host := self.on_host(path):
            return super().read(on_host)
        if (content := self._of_image(path).get("")) is None:
            raise FileNotFoundError(errno.ENOENT, f"the container {self._container.name} has no such file")
        return content

    def signature(self, path: str) -> None:
        return None

    def exists(self, path: str) -> bool:
        on_host = self.on_host(path)
        return os.path.exists(on_host) if on_host else bool(self._of_image(path))

    def glob(self, pattern: str) -> list[str]:
        if not glob.has_magic(pattern):
            return [pattern]
        above, wanted = os.path.split(pattern)
        return [
            os.path.join(folder, name)
            for folder in self.glob(above)
            for name in fnmatch.filter(self._names(folder), wanted)
            if wanted.startswith(".") or not name.startswith(".")
        ]

    def overwritten_by(self, path: str) -> str:
        return entry_point.writer_of(self._container, path, self.exists)

    def _names(self, folder: str) -> set[str]:
        if on_host := self.on_host(folder):
            paths = os.listdir(on_host) if os.path.isdir(on_host) else []
        else:
            paths = list(self._of_image(folder))
        paths += (moved(each.target, self._resolved(folder), "/") or "" for each in self._container.volumes)
        return {path.lstrip("/").partition("/")[0] for path in paths} - {""}

    def _of_image(self, path: str) -> Mapping[str, bytes | None]:
        container = self._container
        try:
            return _copied(
                container.engine, container.id, self._resolved(path), container.time_s("StartedAt")
            )
        except ReloadError:  # The service's own check names the file, or the engine's fault.
            return {}

    def _resolved(self, path: str) -> str:
        done, rest, links = "/", path.split("/"), 0
        while rest:
            step = os.path.normpath(os.path.join(done, rest.pop(0)))
            on_host = self._container.on_host(step)
            if not on_host or not os.path.islink(on_host):
                done = step
                continue
            if (links := links + 1) > _MOST_LINKS:
                return "/dev/null/too many links"
            target = os.readlink(on_host)
            done, rest = "/" if os.path.isabs(target) else done, target.split("/") + rest
        return done


@lru_cache(maxsize=256)
def _copied(engine: str, container_id: str, path: str, started_s: float) -> Mapping[str, bytes | None]:
    """Return the names below a path of the container, and as "" a file's content. Raises ReloadError.

    ``started_s`` renews the answer, because an entry point writes files at each start.
    """
    import tarfile  # slow to import

    follow = ["--follow-link"] if engine == "docker" else []
    try:
        archive = privileged.output((engine, "cp", *follow, f"{container_id}:{path}", "-"))
    except ReloadError as error:
        if _MISSING.search(str(error)):
            return {}
        raise
    found: dict[str, bytes | None] = {}
    with tarfile.open(fileobj=io.BytesIO(archive)) as members:
        for member in members:
            name = member.name.partition("/")[2]
            file = members.extractfile(member) if member.isfile() and not name else None
            found[name] = file.read() if file else None
    return found
