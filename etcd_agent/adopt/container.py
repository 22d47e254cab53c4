"""What ``adopt`` and ``init`` derive from a container: its settings, and the files that it reads."""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path
from typing import Any

from etcd_agent.adopt.readers import Reader
from etcd_agent.containers import engine, privileged
from etcd_agent.containers.container import Container, option_values
from etcd_agent.containers.network import ContainerNetwork
from etcd_agent.containers.owners import owner_of
from etcd_agent.containers.service import is_task
from etcd_agent.containers.signals import PROGRAMS
from etcd_agent.errors import ConfigError
from etcd_agent.process import procfs

_NGINX_CONF = "/etc/nginx/nginx.conf"
_ADMIN_SOCKET = re.compile(r"(?m)^\s*stats\s+socket\s+(?:unix@)?(/\S+)[^#\n]*\slevel\s+admin\b")


def named(name: str) -> Container:
    """Return the container of --container. Raises an AgentError."""
    if container := engine.find(name):
        if container.is_task_of_swarm:
            raise ConfigError(f"--container: {is_task(name)}")
        return container
    names = ", ".join(each.name for each in engine.running()) or "none"
    raise ConfigError(f"--container: there is no container {name}; running: {names}")


def fitting(plugin: str, target: str | None) -> list[Container]:
    """Return the running containers that read the target, or else run the plugin's program."""
    found = engine.running()
    if plugin in PROGRAMS:
        found = [each for each in found if each.process(*PROGRAMS[plugin])]
    if target:
        return [each for each in found if each.inside(target) or env_reader(each, target)]
    return [each for each in found if plugin in PROGRAMS or default_target(each, plugin)]


def env_reader(container: Container, dest: str) -> str | None:
    """Return who reads a file as the container's environment, if that is known."""
    return owner_of(container).env_reader(dest) or None


def settings(container: Container, plugin: str) -> dict[str, Any]:
    """Return the resource's settings for this container, by their dotted names."""
    found: dict[str, Any] = {"reload.container": container.name}
    if unit := owner_of(container).unit:  # A stop removes the container, and with it each trace of its unit.
        found["reload.unit"] = unit
    if plugin == "nginx" and (conf := _nginx_conf(container)) != _NGINX_CONF:
        found["plugins.nginx.conf"] = conf
    if plugin == "haproxy" and (paths := _haproxy_files(container)):
        found["plugins.haproxy.conf"] = paths
        if socket := _haproxy_socket(container, paths):
            found["plugins.haproxy.socket"] = socket
    return found


def default_target(container: Container, plugin: str) -> str | None:
    """Return the file on the host that the plugin would write, if the container leaves only one choice."""
    found: list[str] = []
    if plugin == "nginx":
        folder = f"{os.path.dirname(_nginx_conf(container))}/conf.d"
        if path := container.as_mounted(f"{folder}/etcd-py-agent.conf"):
            return path
        files = (each.target for each in container.volumes if os.path.dirname(each.target) == folder)
        found = list(filter(None, map(container.as_mounted, files)))
    elif plugin == "haproxy":
        found = [f"{path}/etcd-py-agent.cfg" for path in _haproxy_files(container) if os.path.isdir(path)]
    elif plugin in ("database", "files", "environment"):
        found = list(owner_of(container).env_files)
    return found[0] if len(set(map(os.path.realpath, found))) == 1 else None


def reader_of(container: Container, dest: str) -> Reader | None:
    """Return who opens a mounted file, by the host's numbers; None if root does."""
    # An entry point often starts as root, and runs the application as a child.
    users = (procfs.credentials(pid) for pid in (container.pid, *procfs.children(container.pid)))
    user = next((each for each in users if each and each.uid), None)
    if not container.pid or user is None or container.inside(dest) is None:
        return None
    top = next(each.source for each in container.volumes if os.path.realpath(dest).startswith(each.source))
    groups = frozenset({user.gid, *user.groups})
    return Reader(
        f"the container {container.name}", f"user {user.uid}", user.uid, user.gid, groups, True, top
    )


def _nginx_conf(container: Container) -> str:
    master = container.process(*PROGRAMS["nginx"])
    words = (
        procfs.title(master).removeprefix("nginx: master process").split() if master else container.command
    )
    if given := [path for path in option_values(words, "-c") if path.endswith(".conf")]:
        return os.path.join("/", *option_values(words, "-p"), given[-1])
    built = (
        privileged.run((container.engine, "exec", container.id, *words[:1], "-V")).output if master else ""
    )
    if found := re.search(r" --conf-path=(/\S+)", built):
        return found[1]
    return f"{found[1]}/conf/nginx.conf" if (found := re.search(r" --prefix=(/\S+)", built)) else _NGINX_CONF


def _haproxy_files(container: Container) -> list[str]:
    return list(filter(None, map(container.as_mounted, option_values(container.command_of("haproxy"), "-f"))))


def _haproxy_socket(container: Container, paths: list[str]) -> str | None:
    """Return the host's path of an admin socket in these files and folders, if one is mounted."""
    sockets: list[str] = []
    for path in map(Path, paths):
        for file in sorted(path.glob("*.cfg")) if path.is_dir() else [path]:
            with contextlib.suppress(OSError):  # The check reports a file that cannot be read.
                sockets += _ADMIN_SOCKET.findall(file.read_text(errors="replace"))
    for socket in sockets:
        with contextlib.suppress(PermissionError):  # It is not mounted.
            return ContainerNetwork(container).path(socket)
    return None
