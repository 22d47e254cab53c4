"""Notifies systemd about the state of the process (sd_notify(3)), through the sdnotify package."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager

import sdnotify


class Systemd:
    """Notifications to systemd. Without systemd (no NOTIFY_SOCKET) they have no effect."""

    def __init__(self) -> None:
        self._notifier = sdnotify.SystemdNotifier()
        for_us = os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        watchdog_us = os.environ.get("WATCHDOG_USEC", "")
        self._interval_s = int(watchdog_us) / 2e6 if for_us and watchdog_us.isdecimal() else 0.0
        self._pinged_s = 0.0
        self._status = ""

    def tell(self, state: str) -> None:
        # sdnotify encodes latin-1 and loses a message that it cannot encode.
        self._notifier.notify(state.encode("ascii", "replace").decode())

    def status(self, text: str) -> None:
        if text != self._status:
            self._status = text
            self.tell(f"STATUS={text}")

    @contextmanager
    def reloading(self) -> Iterator[None]:
        """Tell systemd of a reload during the block; only for a process that has reported READY=1."""
        self.tell(f"RELOADING=1\nMONOTONIC_USEC={time.monotonic_ns() // 1000}")
        yield
        self.tell("READY=1")

    def extend_timeout(self, seconds: float) -> None:
        """Allow the start to take this much longer from now on."""
        self.tell(f"EXTEND_TIMEOUT_USEC={round(seconds * 1e6)}")

    def ping(self, now: float) -> None:
        """Notify the watchdog twice in its interval. Call it in each turn of the loop."""
        if self._interval_s and now - self._pinged_s >= self._interval_s:
            self._pinged_s = now
            self.tell("WATCHDOG=1")
