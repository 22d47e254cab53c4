"""The files that a container writes at each start, as nginx's official image does from templates."""

from __future__ import annotations

import os
from collections.abc import Callable

from etcd_agent.containers import privileged
from etcd_agent.containers.container import Container
from etcd_agent.disk.mounts import moved
from etcd_agent.errors import ReloadError

_OF_CONFIGURATION = ("/etc/", "/usr/local/", "/opt/")
_OF_THE_ENGINE = ("/etc/hosts", "/etc/hostname", "/etc/resolv.conf", "/etc/mtab")


def writer_of(container: Container, path: str, exists: Callable[[str], bool]) -> str:
    """Return what overwrites a file of the container at each start, or "". ``exists`` looks inside."""
    variables = container.variables
    templates = variables.get("NGINX_ENVSUBST_TEMPLATE_DIR") or "/etc/nginx/templates"
    template = moved(path, variables.get("NGINX_ENVSUBST_OUTPUT_DIR") or "/etc/nginx/conf.d", templates)
    suffix = variables.get("NGINX_ENVSUBST_TEMPLATE_SUFFIX") or ".template"
    if template and exists(templates) and exists(template + suffix):
        return f"the entry point of {container.name} writes {path} from {template}{suffix} at each start"
    words = " ".join(container.command).replace(">", " > ").replace(";", " ").replace("&", " ").split()
    if (">", path) in zip(words, (word.strip("'\"") for word in words[1:]), strict=False):
        return f"the command of {container.name} writes {path} at each start"
    return ""


def written_paths(container: Container) -> list[str]:
    """Return the unmounted folders of configuration, or files in /etc, that differ from the image."""
    try:
        lines = os.fsdecode(privileged.output((container.engine, "diff", container.id))).splitlines()
    except ReloadError:  # It was removed, so the next start writes them again.
        return []
    changed = {line[2:] for line in lines}
    in_memory = set(container.get("HostConfig", "Tmpfs") or ())
    mount_points = [volume.target for volume in container.volumes]
    leaves = (
        path
        for path in changed - set(map(os.path.dirname, changed)) - in_memory - set(_OF_THE_ENGINE)
        if not any(moved(each, path, "/") or moved(path, each, "/") for each in mount_points)
    )
    found = {
        path if os.path.dirname(path) + "/" in _OF_CONFIGURATION else os.path.dirname(path) for path in leaves
    }
    found = {path for path in found | in_memory if path.startswith(_OF_CONFIGURATION)}
    return sorted(
        path
        for path in found
        if not any(path.startswith(f"{other}/") for other in found - in_memory) or path in in_memory
    )
