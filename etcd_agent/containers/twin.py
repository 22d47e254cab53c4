"""Runs a check in a short-lived twin of a container, which has the staged files in place of the real ones.

The twin has the container's image, user, variables, mounts and network, and the configuration that its entry
point has written. So the check needs no shell in the image and no rewritten path, and works after a stop.
"""

from __future__ import annotations

import logging
import os
import shutil
import stat
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from etcd_agent.containers import engine, entry_point, privileged
from etcd_agent.containers.container import Container, Volume
from etcd_agent.containers.service import ContainerService
from etcd_agent.errors import CheckError, ReloadError
from etcd_agent.model.results import Staged
from etcd_agent.model.settings import Resource
from etcd_agent.process import commands, procfs

logger = logging.getLogger(__name__)


def check(
    container: Container, command: Sequence[str], resource: Resource, staged: Staged
) -> commands.Result:
    """Return the result of the container's own ``command`` with the staged files. Raises an AgentError."""
    result = _run(container, command, resource, staged)
    if result.ok:
        return result
    now = engine.latest(container.name) or container
    if container.pid and not procfs.is_alive(
        container.pid
    ):  # A deployment has taken the twin's network away.
        return _run(now, command, resource, staged)
    dests = [file.dest for file in staged.files]
    if ContainerService(now.name, resource).restarts_into_other_files(now, dests):
        return result  # A check in the original would read the old files.
    if now.pid and not _run(now, command, resource, Staged(staged.directory, ())).ok:
        original = privileged.run((now.engine, "exec", now.id, *command), resource.check.timeout_s)
        if original.ok:  # The twin lacks something, such as a file in the container's /tmp.
            reason = result.ending(resource.check.timeout_s)
            logger.warning("%s: only the reload tests the files; a new container fails: %s", now.name, reason)
            return original
    return result


def _run(container: Container, command: Sequence[str], resource: Resource, staged: Staged) -> commands.Result:
    try:
        with privileged.private_folder() as folder:
            volumes = _Volumes(container, folder)
            volumes.take_over(entry_point.written_paths(container))
            volumes.stage(resource, staged)
            lines = (f"{name}={value}\n" for name, value in container.variables.items() if "\n" not in value)
            Path(folder, "variables").write_bytes(os.fsencode("".join(lines)))
            name = os.path.basename(folder)
            words = (
                *(container.engine, "run", "--rm", f"--name={name}", f"--env-file={folder}/variables"),
                *_options(container, volumes.targets),
                *volumes.options(),
                *(f"--entrypoint={command[0]}", container.get("Image"), *command[1:]),
            )
            result = privileged.run(words, resource.check.timeout_s)
            if result.timed_out:
                privileged.run((container.engine, "rm", "--force", name))
            return result
    except (ReloadError, LookupError) as error:
        raise CheckError(f"the container's check cannot run: {error}") from error


def _options(container: Container, mounted: Collection[str]) -> Iterator[str]:
    # The mounts may have the private SELinux label of the original.
    yield from ("--no-healthcheck", "--security-opt=label=disable")
    for option, name in (("user", "User"), ("workdir", "WorkingDir")):
        if value := container.get("Config", name):
            yield f"--{option}={value}"
    for option, name in (("group-add", "GroupAdd"), ("cap-add", "CapAdd"), ("tmpfs", "Tmpfs")):
        values = container.get("HostConfig", name) or ()
        yield from (f"--{option}={value}" for value in values if value not in mounted)
    if container.has_host_network or not procfs.is_alive(container.pid):
        networks = [] if container.has_host_network else container.get("NetworkSettings", "Networks") or []
        yield f"--network={next(iter(networks), container.get('HostConfig', 'NetworkMode'))}"
        yield from (f"--add-host={entry}" for entry in container.get("HostConfig", "ExtraHosts") or ())
    elif container.engine == "podman":  # With "container:", it would refuse to remove the original.
        yield f"--network=ns:/proc/{container.pid}/ns/net"
        for name, target in (("HostsPath", "/etc/hosts"), ("ResolvConfPath", "/etc/resolv.conf")):
            if container.get(name) and not container.on_host(target):
                yield f"--volume={container.get(name)}:{target}:ro"
    else:
        yield f"--network=container:{container.id}"


class _Volumes:
    """The mounts of the twin. Each folder or single file that changes is replaced by a copy in ``folder``."""

    def __init__(self, container: Container, folder: str) -> None:
        self._container = container
        self._folder = folder
        self._by_target = {volume.target: volume for volume in container.volumes}
        self._copies: dict[str, str] = {}

    @property
    def targets(self) -> Collection[str]:
        return self._by_target.keys()

    def take_over(self, paths: Sequence[str]) -> None:
        """Give the twin these files or folders of the container, which its image does not have so."""
        container = self._container
        for number, path in enumerate(paths):
            copy = f"{self._folder}/own-{number}"
            # The copy belongs to root, and the folder above keeps the host's users out.
            script = '"$0" cp "$1" "$2" && [ ! -L "$2" ] && chmod -R a+rX "$2"'
            if privileged.run(("sh", "-c", script, container.engine, f"{container.id}:{path}", copy)).ok:
                self._by_target[path] = Volume(copy, path, is_writable=True)

    def options(self) -> Iterator[str]:
        for target, volume in sorted(self._by_target.items()):
            yield f"--volume={volume.source}:{target}:{'rw' if volume.is_writable else 'ro'}"

    def stage(self, resource: Resource, staged: Staged) -> None:
        """Put the staged files into the copies, with their future owners and modes."""
        for dest in staged.removed:
            self._free_place(dest)
        for file in staged.files:
            if (copy := self._free_place(file.dest)) is None:
                continue
            shutil.copyfile(file.path, copy)
            copy.chmod(0o644)
            if os.path.exists(file.dest):
                _copy_access(file.dest, copy)
            template = resource.template_of(file.dest)
            if template and template.owner is not None:
                shutil.chown(copy, user=template.owner)
            if template and template.group is not None:
                shutil.chown(copy, group=template.group)
            if template and template.mode is not None:
                copy.chmod(template.mode)

    def _free_place(self, dest: str) -> Path | None:
        """Remove a destination from its copy, and return its path there; None if it is not mounted."""
        if (target := self._container.inside(dest)) is None:
            return None
        if target in self._by_target:
            return Path(self._new_copy(target))
        top = os.path.dirname(target)
        while (source := self._container.on_host(top)) and not os.path.isdir(source):
            top = os.path.dirname(top)
        if source is None:
            raise FileNotFoundError(f"{dest}: its mounted directory is missing")
        place = Path(self._copies.get(top) or self._copy_folder(source, top))
        for name in Path(target).relative_to(top).parts:
            if not place.exists():
                place.mkdir()
                place.chmod(0o755)
            place /= name
        place.unlink(missing_ok=True)
        return place

    def _new_copy(self, target: str) -> str:
        copy = self._copies[target] = f"{self._folder}/{len(self._copies)}"
        self._by_target[target] = Volume(copy, target, is_writable=True)
        return copy

    def _copy_folder(self, source: str, target: str) -> str:
        """Copy the files of a folder. Its subfolders may be large, so they are mounted."""
        copy = self._new_copy(target)
        os.mkdir(copy)
        _copy_access(source, Path(copy))
        for entry in Path(source).iterdir():
            if entry.is_symlink():
                Path(copy, entry.name).symlink_to(entry.readlink())
            elif entry.is_dir():
                inner = f"{target}/{entry.name}"
                around = next(each for each in self._container.volumes if entry.is_relative_to(each.source))
                self._by_target.setdefault(inner, Volume(str(entry), inner, around.is_writable))
            elif entry.is_file():
                _copy_access(str(entry), shutil.copyfile(entry, Path(copy, entry.name)))
        return copy


def _copy_access(original: str, copy: Path) -> None:
    status = os.stat(original)
    copy.chmod(stat.S_IMODE(status.st_mode) & 0o777)
    if os.geteuid() == 0:
        os.chown(copy, status.st_uid, status.st_gid)
