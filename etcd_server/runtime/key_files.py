"""The thread that notices when a key file no longer has the key that the member uses.

The member reads its keys only at the start. Until the next one, its data can still be saved.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Iterable

from etcd_server.runtime.reports import Post, start_thread
from etcd_server.storage.encryption import DataKey
from etcd_server.storage.errors import WrongKey

log = logging.getLogger("etcd_server")

INTERVAL_S = 2.0


class KeyFiles:
    """Compares key files with the keys that were read from them.

    A pipe, or a file below /run, is made for one start and may be gone afterwards, so it is left alone.
    """

    def __init__(self, keys: Iterable[tuple[str, DataKey | None]], post: Post) -> None:
        """keys: each with the path of its file; None: the member has no such key."""
        self._keys = {path: key for path, key in keys if key is not None and _is_lasting(path)}
        self._changed: frozenset[str] = frozenset()
        self._stopping = threading.Event()
        if self._keys:
            start_thread("key-files", self._run, post)

    def count_changed(self) -> int:
        """How many of the files a start could not use (any thread)."""
        return len(self._changed)

    def close(self) -> None:
        """End the thread. It is not waited for: it only reads."""
        self._stopping.set()

    def _run(self) -> None:
        while not self._stopping.wait(INTERVAL_S):
            problems = {path: found for path, key in self._keys.items() if (found := _problem(path, key))}
            for path in problems.keys() - self._changed:
                log.warning("a key file has changed", extra={"path": path, "error": problems[path]})
            self._changed = frozenset(problems)


def _is_lasting(path: str) -> bool:
    return os.path.isfile(path) and not os.path.realpath(path).startswith("/run/")


def _problem(path: str, key: DataKey) -> str:
    """Why a start would not get this key from the file; empty if it would."""
    try:
        return "" if DataKey.read(path, sync=False) == key else "it has another key than the one in use"
    except WrongKey as error:
        return str(error)
