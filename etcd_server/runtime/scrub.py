"""The thread that searches for damage while the member serves: it verifies all pages of raft.db
and state.db in 12 hours.

It verifies 64 pages at a time, which takes 0.4 ms, and sleeps in between. Damage ends the process, as it
does when a read detects it.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable

from etcd_server.runtime.reports import Post, start_thread
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.scrub import Scrub

log = logging.getLogger("etcd_server")

ROUND_S = 12 * 3600.0
SHORTEST_REST_S = 0.05
PAGES_AT_ONCE = 64


class Scrubber:
    """Verifies the files again and again, in a thread of its own."""

    def __init__(
        self,
        directory: DataDirectory,
        post: Post,
        observe: Callable[[int, bool], None],
        *,
        round_s: float = ROUND_S,
    ) -> None:
        """observe: called with the number of valid pages, and with True at the end of each round."""
        self._files = (
            Scrub(directory.raft_log_path, is_state=False),
            Scrub(directory.state_path, is_state=True),
        )
        self._observe = observe
        self._round_s = round_s
        self._stopping = threading.Event()
        self._thread = start_thread("scrubber", self._run, post)

    def close(self, timeout_s: float) -> None:
        """End the thread."""
        self._stopping.set()
        self._thread.join(timeout_s)

    def _run(self) -> None:
        while self._go_round():
            pass

    def _go_round(self) -> bool:
        """Verify all current pages; returns False if the member stops."""
        begun_s = time.monotonic()
        parts = [
            (file, first) for file in self._files for first in range(0, max(1, file.pages), PAGES_AT_ONCE)
        ]
        # Start at a random page, so that a member that is restarted often also verifies the last ones.
        begin = random.randrange(len(parts))
        rest_s = max(SHORTEST_REST_S, self._round_s / len(parts))
        pages = 0
        for file, first in parts[begin:] + parts[:begin]:
            if self._stopping.wait(rest_s):
                return False
            checked = file.check(first, PAGES_AT_ONCE)
            pages += checked
            self._observe(checked, False)
        self._observe(0, True)
        took_s = round(time.monotonic() - begun_s)
        log.info("no page of the data is damaged", extra={"pages": pages, "took": f"{took_s}s"})
        return True
