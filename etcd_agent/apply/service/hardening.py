"""Names the drop-in that allows what the sandbox of the agent's unit has refused."""

from __future__ import annotations

import os
import re
from typing import TypeVar

from etcd_agent.disk.mounts import moved
from etcd_agent.errors import AgentError, ReloadError, extended
from etcd_agent.process import commands, procfs

E = TypeVar("E", bound=AgentError)

_ASK_LIMIT_S = 5.0
_READ_ONLY = re.compile(r"Read-only file system|EROFS")
_PATH = re.compile(r"""(?<![\w/.])/[^\s"'`:,()]+""")
_NOT_PERMITTED = re.compile(r"Operation not permitted|EPERM")
_NO_NETLINK = re.compile(r"(?i)(getifaddrs|netlink).*(family not supported|EAFNOSUPPORT)")
# The capability that a refused call needs, by the words of the message.
_CAPABILITIES = (
    (re.compile(r"kill|signal", re.IGNORECASE), "CAP_KILL"),
    (
        re.compile(r"set\w*[ug]id|(set|init)groups|\b(su|sudo|runuser|setpriv)\b", re.IGNORECASE),
        "CAP_SETUID CAP_SETGID",
    ),
    (re.compile(r"chroot", re.IGNORECASE), "CAP_SYS_CHROOT"),
    (re.compile(r"netlink|\b(nft|ip6?tables\S*|ipset|ipvsadm|ip|tc|wg)\b", re.IGNORECASE), "CAP_NET_ADMIN"),
)


def directives(message: str) -> str:
    """The lines of a drop-in that would prevent this error; "" if a sandbox does not cause it."""
    if found := _READ_ONLY.search(message):
        paths = _PATH.findall(message[: found.start()])[-1:] or _PATH.findall(message[found.end() :])[:1]
        folder = (
            (paths[0] if os.path.isdir(paths[0]) else os.path.dirname(paths[0])) if paths else "DIRECTORY"
        )
        return f"ReadWritePaths=-{folder}"  # without the dash, a missing folder fails the agent's start
    return _permission(message)


def _permission(message: str) -> str:
    """Return the systemd directive that lifts the restriction behind an error message; "" if none is known.

    It recognizes denied netlink sockets and missing capabilities. The result never quotes the message.
    """
    if _NO_NETLINK.search(message):
        return "RestrictAddressFamilies=AF_NETLINK"
    if _NOT_PERMITTED.search(message):
        needed = next((names for words, names in _CAPABILITIES if words.search(message)), "~")
        return f"CapabilityBoundingSet={needed}"
    return ""


def with_remedy(error: E) -> E:
    """The error of a command or a write of the agent, with the drop-in if the agent runs in its unit."""
    withheld = _permission(error.withheld_output) if isinstance(error, ReloadError) else ""
    wanted, unit = withheld or directives(str(error)), procfs.own_unit() or ""
    if not wanted or not unit.startswith("etcd-py-agent"):
        return error
    if folder := _allowed_folder(unit, wanted.partition("ReadWritePaths=-")[2]):
        return type(error)(
            f"{error}; if {folder} was replaced or created after the agent's start, "
            f"run `systemctl restart {unit}`"
        )
    remedy = (
        f"the sandbox of {unit} may be the cause: run `systemctl edit {unit}`, "
        f"add {wanted} below [Service], and restart the unit"
    )
    return type(error)(extended(str(error), remedy) if withheld else f"{error}; {remedy}")


def _allowed_folder(unit: str, path: str) -> str:
    """Return the entry of the unit's ReadWritePaths= that covers the path, or ""."""
    if not path:
        return ""
    command = ("systemctl", "show", "--property=ReadWritePaths", "--value", unit)
    shown = commands.run(command, timeout_s=_ASK_LIMIT_S)
    folders = (word.lstrip("-+") for word in shown.output.split() if shown.ok)
    return next((each for each in folders if moved(os.path.realpath(path), os.path.realpath(each), "/")), "")
