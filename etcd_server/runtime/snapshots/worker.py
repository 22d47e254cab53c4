"""The thread that copies the state for other members and checks the snapshots received from them."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from etcd_server.runtime.disk_maintenance import lowest_room_bytes
from etcd_server.runtime.reports import Post, start_thread
from etcd_server.services.turn.events import SnapshotRequest
from etcd_server.storage import snapshot
from etcd_server.storage.archive.folder import LEFT_BYTES
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.encryption import DataKey
from etcd_server.storage.errors import DamagedFile, StorageError
from etcd_server.transport.peer.snapshots import Copied, Inspected


class SnapshotWorker:
    """Copies state.db for other members and checks received snapshots, in a thread of its own."""

    def __init__(
        self, directory: DataDirectory, post: Post, observe_s: Callable[[float], None] = lambda seconds: None
    ) -> None:
        """observe_s: called with the duration of each copy."""
        self._observe_s = observe_s
        self._directory = directory
        self.post = post
        self._lowest_room_bytes = 2 * lowest_room_bytes(directory)
        self._using_state = threading.Lock()
        self._is_cancelled = False
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._copies = 0
        self._thread = start_thread("snapshots", self._run, post)

    def copy(self, request: SnapshotRequest, encrypted: bool = False) -> None:
        """Copy state.db for a member; `Copied` is posted.

        encrypted: the receiver requires it. The copies of a member with a data key always are.
        """
        self._copies += 1
        path = self._path(f"outgoing-{self._copies}")
        key = DataKey.random() if encrypted or self._directory.key is not None else None
        self._jobs.put(lambda: self._copy(request, path, key))

    def copy_to(
        self,
        path: str,
        key: DataKey | None,
        done: Callable[[snapshot.SnapshotFile | StorageError, float], None],
    ) -> None:
        """Copy state.db to `path`, which can be on another device. key: encrypts the copy, or None.

        done: called in the thread with the copy, or why there is none, and with the Unix time of the state.
        """
        self._jobs.put(lambda: self._copy_to(path, key, done))

    def inspect(self, file_id: int, path: str, key: DataKey | None) -> None:
        """Read from a received file, which is encrypted with `key`, which state it holds; `Inspected` is
        posted."""
        self._jobs.put(lambda: self._inspect(file_id, path, key))

    def remove(self, path: str) -> None:
        """Remove a copy; deleting a large file would hold up the loop."""
        self._jobs.put(lambda: snapshot.remove(path))

    def path_for(self, file_id: int, size_bytes: int, is_encrypted: bool) -> str | None:
        """The path to receive a file of this size at; None when there is no space for it."""
        # An encrypted file is written anew before it is removed, also by a member without a data key.
        files = 2 if is_encrypted else 1
        if self._directory.free_size_bytes() < files * size_bytes + self._lowest_room_bytes:
            return None
        self._directory.make_snapshot_directory()
        return self._path(f"incoming-{file_id}")

    @contextmanager
    def state_closed(self) -> Iterator[None]:
        """Keep the thread's connection to state.db closed; cancels a copy in progress."""
        self._is_cancelled = True
        with self._using_state:
            self._is_cancelled = False
            yield

    def close(self, timeout_s: float) -> None:
        """Cancel a copy in progress and end the thread."""
        self._is_cancelled = True
        self._jobs.put(None)
        self._thread.join(timeout_s)

    def _path(self, name: str) -> str:
        return f"{self._directory.snapshot_path}/{name}"

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            job()

    def _copy(self, request: SnapshotRequest, path: str, key: DataKey | None) -> None:
        made, error = None, "the state was replaced while it was being copied"
        try:
            self._directory.make_snapshot_directory()
            begun_s = time.monotonic()
            with self._using_state:
                made = snapshot.make(
                    self._directory.state_path,
                    path,
                    key=key,
                    least_free_bytes=self._lowest_room_bytes,
                    is_cancelled=lambda: self._is_cancelled,
                )
            self._observe_s(time.monotonic() - begun_s)
        except DamagedFile:
            raise  # It is this member's own state that is damaged.
        except StorageError as failure:
            error = str(failure)
        self.post(Copied(request, made, "" if made is not None else error))

    def _copy_to(
        self,
        path: str,
        key: DataKey | None,
        done: Callable[[snapshot.SnapshotFile | StorageError, float], None],
    ) -> None:
        times_s: list[float] = []

        def is_cancelled() -> bool:
            # The first call follows the beginning of the read transaction, which determines the state.
            if not times_s:
                times_s.append(time.time())
            return self._is_cancelled

        result: snapshot.SnapshotFile | StorageError | None
        try:
            with self._using_state:
                result = snapshot.make(
                    self._directory.state_path,
                    path,
                    key=key,
                    least_free_bytes=LEFT_BYTES,
                    is_cancelled=is_cancelled,
                )
        except StorageError as error:
            result = error
        done(result or StorageError("the copying of the state was cancelled"), times_s[0] if times_s else 0.0)

    def _inspect(self, file_id: int, path: str, key: DataKey | None) -> None:
        try:
            self.post(Inspected(file_id, snapshot.take_over(path, key)))
        except StorageError as failure:
            self.post(Inspected(file_id, None, str(failure)))
