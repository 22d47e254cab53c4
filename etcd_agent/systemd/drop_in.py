"""Derives the drop-in that widens the sandbox of the agent's unit for one resource."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from etcd_agent.model.access import ServiceAccess, Use
from etcd_common.unit_files import quoted

HOMES = ("/home", "/root", "/run/user")
"""The folders that ProtectHome= hides."""
TEMPORARY = ("/tmp", "/var/tmp")
"""The folders that PrivateTmp= hides."""
FOR_OTHER_USER = ("CAP_KILL", "CAP_SETUID", "CAP_SETGID")
"""The capabilities to signal the process of another user, and to run a check as that user."""


def directives(
    folders: Iterable[str], services: Sequence[ServiceAccess], files: Iterable[str], *, hides_homes: bool
) -> list[str]:
    """Return the lines that let the agent write in ``folders``, check ``services`` and read ``files``."""
    written, read = set(folders), {service.program for service in services}
    for access in (access for service in services for access in service.accesses):
        path = str(access.target)
        if access.use is Use.READ:
            read.add(path)
        elif access.use in (Use.LOG, Use.PID_FILE, Use.STORE):
            read.add(os.path.dirname(path.rstrip("/")))  # a check tests that it exists
        elif access.use is Use.BIND_SOCKET and not path.startswith("/run/"):  # the unit has that already
            written.add(os.path.dirname(path))
    lines = [f"ReadWritePaths={_optional(folder)}" for folder in sorted(written) if folder.isprintable()]
    if hides_homes and any(_entries_in(HOMES, (*written, *read, *files))):
        lines.append("ProtectHome=read-only")
    temporary = set(_entries_in(TEMPORARY, read)) - set(TEMPORARY)
    lines += (f"BindReadOnlyPaths={_optional(path)}" for path in sorted(temporary) if path.isprintable())
    if any(service.uid != 0 for service in services):
        lines.append(f"CapabilityBoundingSet={' '.join(FOR_OTHER_USER)}")
    return lines


def text_of(name: str, lines: Iterable[str]) -> str:
    """Return the file with these lines for the resource ``name``."""
    head = (
        f"# For the resource {name}. The agent's unit can only write to the folders that it names.",
        "# A file is replaced by renaming, so its folder is named, not the file.",
        "[Service]",
    )
    return "\n".join((*head, *lines)) + "\n"


def _optional(path: str) -> str:
    """Return a path that does not keep the unit from starting if it is missing."""
    return quoted(f"-{path}")


def _entries_in(tops: Sequence[str], paths: Iterable[str]) -> Iterator[str]:
    """Yield the entries of the folders ``tops`` that hold one of the paths, or the target of its link."""
    for path in paths:
        for form in map(Path, (path, os.path.realpath(path))):
            for top in filter(form.is_relative_to, tops):
                yield str(Path(top, *form.relative_to(top).parts[:1]))
