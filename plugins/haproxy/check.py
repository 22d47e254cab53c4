"""HAProxy's files: their stats socket, and for ``haproxy -c`` all of them with the staged files in place.

HAProxy has no include. It is given its files one by one, or folders whose ``*.cfg`` it reads in the order of
their names. So the command names the staged files instead of those that they will replace. Only a file that
names a staged certificate or map is copied, with that path replaced.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from etcd_agent import CheckError, Staged

from ..common import certificates
from .clusters import without_leaders

USUAL_SOCKET = "/run/haproxy/admin.sock"
_SOCKET = re.compile(
    r"""^[ \t]*stats[ \t]+socket[ \t]+["']?(?:unix@)?(/[^\s"'#$]+)(?![^\s"'#])([^#\n]*)""", re.MULTILINE
)
_LEVEL = re.compile(r"\blevel\s+(\w+)")
_PATH = re.compile(r"""/[^\s"'(),]+""")


def files(conf: Sequence[str], staged: Staged) -> dict[str, str]:
    """Maps each real file to the file to check, in HAProxy's order.

    Raises CheckError if HAProxy would read none of the staged files of configuration from ``conf``.
    """
    paths = {os.path.realpath(file.dest): file.path for file in staged.files}
    removed = {os.path.realpath(dest) for dest in staged.removed}
    found: dict[str, str] = {}
    for entry in conf:
        for path in expanded(entry, paths):
            if os.path.realpath(path) not in removed:
                found[path] = paths.get(os.path.realpath(path), path)
    read = {os.path.realpath(path) for path in found}
    data = data_files(staged)
    dests = [file.dest for file in staged.files if file.dest not in data]
    if dests and not read & paths.keys():
        raise CheckError(f"haproxy would not read {dests[0]}: it is not among its files {', '.join(conf)}")
    return found


def is_failover(staged: Staged) -> bool:
    """Whether the staged files differ from the present files, and only in the addresses of leaders."""
    has_moved = False
    for file in staged.files:
        try:
            new, old = Path(file.path).read_bytes(), Path(file.dest).read_bytes()
        except OSError:
            return False
        if without_leaders(new) != without_leaders(old):
            return False
        has_moved |= new != old
    return has_moved and not staged.removed


def stats_socket(conf: Sequence[str]) -> str:
    """The stats socket of HAProxy's files with the highest level, or USUAL_SOCKET if they have none.

    Debian's file has the usual one. EL's has another, whose level is enough to verify a reload.
    """
    levels: dict[str, str] = {}
    for entry in conf:
        # The check reports a file that cannot be read.
        with contextlib.suppress(OSError):
            for path in expanded(entry, {}):
                with open(path, encoding="utf-8", errors="replace") as file:
                    for socket, options in _SOCKET.findall(file.read()):
                        levels[socket] = level[1] if (level := _LEVEL.search(options)) else "operator"
    usable = [socket for socket, level in levels.items() if level != "user"]
    return max(usable, key=lambda each: (levels[each] == "admin", each == USUAL_SOCKET), default=USUAL_SOCKET)


def data_files(staged: Staged) -> Mapping[str, str]:
    """Maps the destinations of certificates and maps to the paths that the check reads instead."""
    return certificates.stand_ins(staged, (certificates.SUFFIX, ".map"))


def whole_data_files(staged: Staged) -> Mapping[str, str]:
    """As ``data_files``, for all files, such as lists and error pages, and for new folders of them."""
    data = dict(certificates.stand_ins(staged, ("",)))
    for folder, place in {
        os.path.dirname(each.dest): os.path.dirname(each.path) for each in staged.files
    }.items():
        if not os.path.isdir(folder) or not os.listdir(folder):
            data |= {folder: place, f"{folder}/": f"{place}/"}
    return data


def with_staged_data(found: Mapping[str, str], data: Mapping[str, str], directory: str) -> dict[str, str]:
    """The result of ``files``, with copies in ``directory`` of those that name one of ``data_files``."""
    result = dict(found)
    for number, (real, path) in enumerate(found.items() if data else ()):
        with open(path, encoding="utf-8", errors="surrogateescape") as file:
            text = file.read()
        replaced = _PATH.sub(lambda match: data.get(match.group(), match.group()), text)
        if replaced != text:
            result[real] = os.path.join(directory, f"{number}.cfg")
            with open(result[real], "w", encoding="utf-8", errors="surrogateescape") as file:
                file.write(replaced)
    return result


def expanded(entry: str, staged: Collection[str]) -> list[str]:
    """A file, or the future ``*.cfg`` of a folder."""
    real = os.path.realpath(entry)
    names = {os.path.basename(path) for path in staged if os.path.dirname(path) == real}
    if os.path.isdir(entry):
        names |= {name for name in os.listdir(entry) if not name.startswith(".")}
    elif not names:
        return [entry]
    return [os.path.join(entry, name) for name in sorted(names) if name.endswith(".cfg")]
