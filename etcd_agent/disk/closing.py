"""Closes many files without waiting for the disk after each one.

Two things wait for the disk: the sync of a new file, and the last close of a replaced one, which frees its
blocks. So files are collected, and threads do this for a whole batch; the kernel combines their requests.
The caller waits meanwhile: creating files in a folder while others there are synced slows both down.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Callable, Sequence
from typing import Self

_WITHOUT_THREADS = 64
_THREADS = 16
_LARGEST_BATCH = 1024
# Several passes can run at once, and commands and connections need descriptors too.
_SHARE_OF_DESCRIPTORS = 12

_File = tuple[int, Callable[[], None]]


class Closing:
    """A context that collects files and closes them together.

    At the end of the context all files are closed. An error of a ``before`` is raised there at last.
    """

    def __init__(self) -> None:
        self._files: list[_File] = []
        share = resource.getrlimit(resource.RLIMIT_NOFILE)[0] // _SHARE_OF_DESCRIPTORS
        self._batch = max(_WITHOUT_THREADS + 1, min(share, _LARGEST_BATCH))

    def __enter__(self) -> Self:
        return self

    def add(self, descriptor: int, before: Callable[[], None] = lambda: None) -> None:
        """Call ``before``, and close the descriptor, now or later."""
        self._files.append((descriptor, before))
        if len(self._files) >= self._batch:
            self._close_batch()

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        if failure is None:
            self._close_batch()
        for descriptor, _before in self._files:
            os.close(descriptor)

    def _close_batch(self) -> None:
        files, self._files = self._files, []
        if len(files) <= _WITHOUT_THREADS:
            _close(files)
            return
        from concurrent.futures import ThreadPoolExecutor  # only large changes need it

        with ThreadPoolExecutor(_THREADS, "close") as pool:
            jobs = [pool.submit(_close, files[first::_THREADS]) for first in range(_THREADS)]
        for job in jobs:
            job.result()


def _close(files: Sequence[_File]) -> None:
    try:
        for _, before in files:
            before()
    finally:
        for descriptor, _ in files:
            os.close(descriptor)
