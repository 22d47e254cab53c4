"""systemd notifications: READY, STATUS, STOPPING, RELOADING and the watchdog, through
the package ``sdnotify``.

That package encodes latin-1 and drops a text that cannot be encoded. So every text is converted to ASCII,
and READY and STATUS are sent separately, so that a name in a status cannot prevent READY. Without systemd
nothing is sent.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping

import sdnotify


class Notifier:
    """``send`` sends one datagram; ``environment`` has the watchdog's settings."""

    def __init__(
        self, send: Callable[[str], None] | None = None, environment: Mapping[str, str] = os.environ
    ) -> None:
        self._send: Callable[[str], None] = send or sdnotify.SystemdNotifier().notify
        self.is_heard = send is not None or "NOTIFY_SOCKET" in environment
        self._status = ""
        self._watchdog_s = watchdog_interval_s(environment)
        self._pinged_s = float("-inf")

    @property
    def watchdog_s(self) -> float | None:
        """The interval of pings in seconds (half of systemd's limit); None without a watchdog."""
        return self._watchdog_s

    def ready(self) -> None:
        self._send("READY=1")

    def status(self, text: str) -> None:
        """Send a line of status, unless it equals the last one."""
        line = " ".join(text.encode("ascii", "replace").decode("ascii").split())
        if line != self._status:
            self._status = line
            self._send(f"STATUS={line}")

    def reloading(self, monotonic_s: float) -> None:
        """Announce the start of a reload, in one datagram with CLOCK_MONOTONIC, as Type=notify-reload
        requires.
        """
        self._send(f"RELOADING=1\nMONOTONIC_USEC={int(monotonic_s * 1e6)}")

    def stopping(self) -> None:
        self._send("STOPPING=1")

    def extend_start(self, seconds: float) -> None:
        """Extend the start timeout while there is progress."""
        self._send(f"EXTEND_TIMEOUT_USEC={int(seconds * 1e6)}")

    def progress(self, now_s: float) -> None:
        """Ping the watchdog if that is due. The main loop calls this in each iteration."""
        if self._watchdog_s is not None and now_s - self._pinged_s >= self._watchdog_s:
            self._pinged_s = now_s
            self._send("WATCHDOG=1")


def watchdog_interval_s(environment: Mapping[str, str]) -> float | None:
    """The interval of the watchdog's pings: half of WATCHDOG_USEC in seconds, if it is meant for this
    process.
    """
    usec, pid = environment.get("WATCHDOG_USEC", ""), environment.get("WATCHDOG_PID", "")
    if not usec.isdigit() or int(usec) == 0 or (pid and pid != str(os.getpid())):
        return None
    return int(usec) / 2e6
