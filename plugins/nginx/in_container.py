"""nginx in a container: its check, and where ``adopt`` can put files that the container sees."""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path

from etcd_agent import CheckError, Container, Resource, Staged, mounts, procfs, real_paths, twin

from ..common import web_service
from . import fields, inclusion
from .check import REASON
from .configuration import Configuration
from .invocation import MASTER, PROGRAMS, option


def check(container: Container, conf: str, resource: Resource, staged: Staged) -> None:
    """Raise CheckError if the container's nginx would refuse the staged files, or would not read a file."""
    given, master = resource.settings(fields.PLUGIN) or {}, container.process(*PROGRAMS)
    words = procfs.title(master).removeprefix(MASTER).split() if master else container.command
    binary = next((word for word in words if os.path.basename(word) in PROGRAMS), "nginx")
    command: tuple[str, ...] = (given.get("binary", binary), "-t", "-q", "-c", conf)
    if prefix := given.get("prefix") or (master and option(master, "p")):
        command += ("-p", prefix)
    if master and (directives := (option(master, "g") or "").rpartition(";")[0]):
        command += ("-g", f"{directives};")
    result = twin.check(container, command, resource, staged)
    if not result.ok:
        reason = web_service.complaint(REASON, result, command, resource.check.timeout_s)
        raise CheckError(f"nginx -t in the container {container.name}: {reason}")
    if resource.has_whole_files:
        return
    contents = {file.dest: Path(file.path).read_bytes() for file in staged.files}
    for dest in inclusion.unread_dests(conf, contents):
        if inclusion.servers_key(contents[dest]) is None:
            raise CheckError(f"nginx would not read {dest}: nothing includes it, starting from {conf}")


def folder_for(configuration: Configuration, name: str) -> str:
    """Return nginx's path of the agent's folder: beside the main file, or in a mounted folder."""
    # Hidden, because `include sites-enabled/*` would stumble over a folder.
    others = (f"{os.path.dirname(file.path)}/.{name}" for file in configuration.files.values())
    usual = configuration.path(name)
    if configuration.view.on_host(usual):
        return usual
    mounted = {path: on_host for path in others if (on_host := configuration.view.on_host(path))}
    return max(mounted, key=lambda path: os.path.isdir(mounted[path]), default=usual)


def missing_mount(container: Container, folder: str, *, has_files: bool) -> str:
    """Return the advice for a folder of the container that must be on the host."""
    source = f"/srv/{container.name}/{os.path.basename(folder)}"
    copy = f" && {container.engine} cp {container.name}:{folder}/. {source}" * has_files
    return f"run `mkdir -p {source}{copy}`, and create the container again with -v {source}:{folder}:z"


def refuse_unnamed(edited: Collection[str], dests: Collection[str]) -> None:
    """Raise CheckError if an nginx reads one of the edited files, and would not find what that includes."""
    real = real_paths()
    for pid in procfs.pids():
        if not procfs.name(pid).startswith(PROGRAMS) or not procfs.title(pid).startswith(MASTER):
            continue
        # In this order, because a process that ends meanwhile sees nothing.
        seen = mounts.seen_by(pid, dests) if mounts.has_other_mounts(pid) else ()
        unseen = next((dest for dest, places in seen if dest not in places and real(dest) not in places), "")
        if unseen and (shared := next((path for path, places in mounts.seen_by(pid, edited) if places), "")):
            raise CheckError(
                f"an nginx in a container (process {pid}) has {shared} mounted, but not {unseen}, so "
                "it could not start again: name the container with --container"
            )
