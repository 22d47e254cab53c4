"""Proposes the settings with which the plugin guards a user's own template. Reads /proc."""

from __future__ import annotations

import os
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

from etcd_agent import Adoption, Resource, procfs

from ..common import processes
from . import check, control, fields, whole_files

_OF_WHOLE_FILES = (
    "HAProxy checks the files",
    "new servers are probed, and the reload is observed",
    "each change is rehearsed where this host can, and no frontend for HTTP may answer worse afterwards",
)


def propose_guards(resource: Resource, usual_conf: Sequence[str] = ()) -> Adoption | None:
    """Return the settings for the running HAProxy that reads the resource's files; None if none does.

    Whole files may also be those of a stopped HAProxy or of a container, which has ``usual_conf``.
    """
    dests = {os.path.realpath(template.dest) for template in resource.templates}
    for pid in processes.named(fields.PLUGIN):
        options = list(pairwise(procfs.title(pid).split()))
        conf = [path for option, path in options if option == "-f" and _is_trusted(path)]
        read = {os.path.realpath(path) for entry in conf for path in check.expanded(entry, ())}
        is_reader = whole_files.is_read(conf, resource) if resource.has_whole_files else dests <= read
        if not is_reader or procfs.is_in_container(pid) or resource.reload.container:
            continue
        settings: dict[str, Any] = {"conf": conf}
        if os.path.isabs(pid_file := dict(options).get("-p", "")):
            settings["pid"] = pid_file
        if _is_trusted(binary := procfs.executable(pid)) and os.path.basename(binary) == fields.PLUGIN:
            settings["binary"] = binary
        if resource.has_whole_files:
            return Adoption(settings=settings, moved=_OF_WHOLE_FILES)
        line = "HAProxy checks the file, new servers are probed, and its routes must go on answering; "
        if control.look(check.stats_socket(conf), "NONE"):
            return Adoption(settings=settings, moved=(f"{line}its reload is observed",))
        lack = "its reload is not observed, because it has no stats socket"
        return Adoption(settings={**settings, "socket": ""}, moved=(line + lack,))
    is_usual = resource.has_whole_files and whole_files.is_read(usual_conf, resource)
    return Adoption(moved=_OF_WHOLE_FILES) if is_usual else None


def _is_trusted(path: str) -> bool:
    """Whether a file exists, and belongs to root or to the agent's user."""
    return os.path.isabs(path) and os.path.exists(path) and os.stat(path).st_uid in (0, os.geteuid())
