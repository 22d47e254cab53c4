"""The settings and hooks that the plugins for nginx and HAProxy share."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from etcd_agent import Access, Resource, Table, Use, commands, tables

from . import extra_lines, registered

OPTIONAL_PATH = tables.optional(tables.absolute_path)
_PORTS = re.compile(r"(?:\A|:)([0-9]{1,5})(?:-([0-9]{1,5}))?\Z")


@dataclass(frozen=True, slots=True)
class Settings:
    """The program, its file with the process ID, and the folders in which keys can name files."""

    binary: str
    pid: str
    sockets: str
    server_sockets: str | Sequence[str]
    services: str
    certificates: str
    extra: Mapping[str, extra_lines.Lines]
    extra_from_keys: bool
    check: bool
    require_running: bool


def take(table: Table, resource: Resource, binary: str, pid: str, levels: Sequence[str]) -> dict[str, Any]:
    """The fields of ``Settings``, with these defaults and places for extra lines. Raises ConfigError."""
    no_lines: dict[str, extra_lines.Lines] = {}
    no_sockets: Sequence[str] = ""
    return {
        "binary": table.take("binary", tables.absolute_path, binary),
        "pid": table.take("pid", tables.absolute_path, pid),
        "sockets": table.take("sockets", OPTIONAL_PATH, ""),
        "server_sockets": table.take("server_sockets", _path_or_paths, no_sockets),
        "services": registered.setting(table, resource),
        "certificates": table.take("certificates", OPTIONAL_PATH, ""),
        "extra": table.take("extra", extra_lines.setting(levels), no_lines),
        "extra_from_keys": table.take("extra_from_keys", tables.boolean, False),
        "check": table.take("check", tables.boolean, True),
        "require_running": table.take("require_running", tables.boolean, False),
    }


@tables.accepts(type=["string", "array"], items={"type": "string"})
def _path_or_paths(value: Any) -> Sequence[str]:
    return tuple(map(tables.absolute_path, value)) if isinstance(value, list) else OPTIONAL_PATH(value)


def complaint(
    reason: re.Pattern[str], result: commands.Result, command: tuple[str, ...], timeout_s: float
) -> str:
    """The program's own reason, which it prints before its summary: the first group of ``reason``."""
    for line in result.output.splitlines():
        if match := reason.search(line):
            return match.group(1).strip()
    return result.reason(command, timeout_s)


def ports(address: str) -> Sequence[int]:
    """The port or the range of ports at the end of an address; none if it has none."""
    found = _PORTS.search(address)
    return range(max(int(found[1]), 1), min(int(found[2] or found[1]), 65535) + 1) if found else ()


def path_access(use: Use, path: str, where: str) -> Iterator[Access]:
    """The access to a path. Nothing for a path that is only known when the service runs."""
    if path.startswith("/") and "$" not in path and "\0" not in path:
        yield Access(use, path, where)


def paths_for(accesses: Iterable[Access], *uses: Use) -> set[str]:
    """Return the normalized paths of those of a server's file and socket accesses that are of one of the
    kinds `uses`.
    """
    return {os.path.normpath(str(each.target)) for each in accesses if each.use in uses}


def ports_in(texts: Iterable[str]) -> list[int]:
    """Return the ports that backends may have: 80, 443, and each valid port number after a colon in the
    texts.
    """
    found = {int(port) for text in texts for port in re.findall(r":([0-9]{1,5})\b", text)}
    return sorted(port for port in {80, 443, *found} if 0 < port < 2**16)


def destinations(resource: Resource, plugin: str) -> Iterator[Access]:
    """The accesses to the resource's files.

    The service is to read the files of the plugin's templates, also those that are not written yet.
    """
    for template in resource.templates:
        if not template.for_each and template.src.startswith(f"{plugin}:"):
            yield Access(Use.READ, template.dest)
