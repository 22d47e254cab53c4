"""Makes pgbouncer read its files when its console rejects the agent, so that a correction can be loaded."""

from __future__ import annotations

import re
import signal
import socket
import struct
import time

from etcd_agent import ReloadError, idle

from ..common import processes
from . import pool
from .pool_access import Login

_REJECTED = re.compile(r"FATAL|no password supplied")
_CREDENTIALS = struct.Struct("iII")
_POLL_S = 0.2


def is_rejection(error: ReloadError) -> bool:
    """Whether pgbouncer has answered, but has not let the agent in."""
    return bool(_REJECTED.search(str(error)))


def held(console: pool.Console, timeout_s: float) -> pool.Shown | None:
    """Return the configuration that the running pgbouncer has loaded; None if it does not run.

    If its admin console rejects the login, this sends SIGHUP so that pgbouncer reads its files again, and
    retries for up to ``timeout_s``. Raises ReloadError.
    """
    deadline_s, is_signalled = time.monotonic() + timeout_s, False
    while True:
        try:
            return pool.held(console, timeout_s)
        except ReloadError as error:
            if not is_rejection(error):
                raise
            if not is_signalled and (pid := _listener(Login.of(console), timeout_s)):
                processes.send(pid, signal.SIGHUP, "pgbouncer")
                is_signalled = True
            elif not is_signalled or time.monotonic() >= deadline_s:
                raise ReloadError(
                    f"{error}; correct the keys or plugins.database.passfile, and if the login still "
                    "fails, run systemctl reload pgbouncer"
                ) from error
        with idle():
            time.sleep(_POLL_S)


def _listener(login: Login, timeout_s: float) -> int | None:
    """Return the PID of the process that listens on the admin console's Unix socket, if that is a pgbouncer.

    Returns None otherwise, and if ``login`` uses no socket file.
    """
    if not login.host.startswith("/"):
        return None
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(timeout_s)
            connection.connect(f"{login.host}/.s.PGSQL.{login.port}")
            peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    except OSError:
        return None
    pid: int = _CREDENTIALS.unpack(peer)[0]
    return pid if pid in processes.named("pgbouncer") else None
