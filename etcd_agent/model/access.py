"""The answer of the hook ``agent_access``: what a service does on its host with a configuration. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum


class Use(Enum):
    """Each value completes "the service may not"."""

    CONNECT = "connect to TCP port"
    BIND = "listen on TCP port"
    BIND_UDP = "listen on UDP port"
    CONNECT_SOCKET = "connect to the socket"
    BIND_SOCKET = "create the socket"
    READ = "read"
    SERVE = "serve files from"
    LOG = "write the log"
    PID_FILE = "write the pid file"
    STORE = "write in the directory"
    SET_LIMITS = "raise its limit of"


@dataclass(frozen=True, slots=True)
class Access:
    """One thing that a service uses on its host.

    ``target``: a port, an absolute path, or the name of a limit. ``where``: FILE:LINE, or a setting.
    """

    use: Use
    target: int | str
    where: str = ""


@dataclass(frozen=True, slots=True)
class ServiceAccess:
    """All that a service uses. ``program`` is the path of the file that systemd starts.

    ``uid`` is the user of its main process, if the plugin signals that process or checks as that user.
    """

    program: str
    accesses: tuple[Access, ...]
    uid: int = 0
