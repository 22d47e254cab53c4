"""A log file that is replaced when it is full (--enable-log-rotation).

Old files are named as by etcd's library, with the time of the rotation: etcd-2026-01-02T03-04-05.678.log. A
thread removes those that are too old or too many, and compresses the others, because both take long.
"""

from __future__ import annotations

import logging
import os
import re
import threading
import time
from datetime import UTC, datetime, timedelta
from logging.handlers import WatchedFileHandler
from pathlib import Path

from etcd_server.config.log_rotation import LogRotation
from etcd_server.runtime.reports import Failed, start_thread

log = logging.getLogger("etcd_server")

_TIME = r"\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{3}"


class RotatedFile(WatchedFileHandler):
    """Follows a renamed or removed file, too, as the handler without rotation does."""

    def __init__(self, path: str, rotation: LogRotation) -> None:
        """Raises OSError."""
        super().__init__(path, encoding="utf-8")
        self._rotation = rotation
        self._rotated: datetime | None = None
        self._cleaning = threading.Lock()

    def emit(self, record: logging.LogRecord) -> None:
        if self.stream is not None and self.stream.tell() >= self._rotation.max_size_bytes:
            self._rotate()
        super().emit(record)

    def _rotate(self) -> None:
        try:
            os.rename(self.baseFilename, self._name_now())
        except OSError:
            self.handleError(logging.makeLogRecord({}))
            return
        self.reopenIfNeeded()
        start_thread("log-rotation", self.clean, _tell)

    def _name_now(self) -> str:
        now = datetime.now() if self._rotation.local_time else datetime.now(UTC)
        if self._rotated is not None:
            now = max(now, self._rotated + timedelta(milliseconds=1))  # Each file has a name of its own.
        self._rotated = now
        stem, ending = os.path.splitext(self.baseFilename)
        return f"{stem}-{now:%Y-%m-%dT%H-%M-%S}.{now.microsecond // 1000:03d}{ending}"

    def old_files(self) -> list[Path]:
        """The rotated files, newest first."""
        path = Path(self.baseFilename)
        name = re.compile(rf"{re.escape(path.stem)}-{_TIME}{re.escape(path.suffix)}(\.gz)?")
        return sorted((each for each in path.parent.iterdir() if name.fullmatch(each.name)), reverse=True)

    def clean(self) -> None:
        """Remove and compress old files. Raises OSError."""
        rotation, oldest_s = self._rotation, time.time() - self._rotation.max_age_s
        with self._cleaning:  # The file can be full again before the thread of the last rotation has ended.
            for position, path in enumerate(self.old_files()):
                is_old = bool(rotation.max_age_s) and path.stat().st_mtime < oldest_s
                if is_old or (rotation.max_backups and position >= rotation.max_backups):
                    path.unlink()
                elif rotation.compress and path.suffix != ".gz":
                    _compress(path)


def _compress(path: Path) -> None:
    import gzip  # imported here, because a start does not need them
    import shutil

    partial = path.with_name(f"{path.name}.gz.partial")
    with path.open("rb") as source, gzip.open(partial, "wb") as target:
        shutil.copyfileobj(source, target)
    partial.rename(path.with_name(f"{path.name}.gz"))
    path.unlink()


def _tell(failure: object) -> None:
    """Log a failed cleanup. Old log files are not worth the end of the process."""
    assert isinstance(failure, Failed)
    log.warning("cannot clean up old log files", extra={"error": str(failure.error)})
