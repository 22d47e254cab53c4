"""The thread for short tasks that sync a file, and therefore must not run in the loop.

It is not that of `DiskMaintenance`, because writes wait for one of the tasks, and cutting the log takes long.
"""

from __future__ import annotations

import queue
from collections.abc import Callable

from etcd_server.runtime.reports import Post, start_thread

Task = Callable[[], None]


class DiskTasks:
    """Runs tasks in the order of their submission. An exception in one ends the process."""

    def __init__(self, post: Post) -> None:
        self._queue: queue.SimpleQueue[Task | None] = queue.SimpleQueue()
        self._thread = start_thread("disk-tasks", self._run, post)

    def submit(self, task: Task) -> None:
        self._queue.put(task)

    def close(self, timeout_s: float) -> None:
        """Finish the submitted tasks, and end the thread."""
        self._queue.put(None)
        self._thread.join(timeout_s)

    def _run(self) -> None:
        while (task := self._queue.get()) is not None:
            task()
