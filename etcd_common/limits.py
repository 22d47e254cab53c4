"""The limits for the input of the commands, and readers that keep to them (docs/reference/limits.md).

Input that is too large raises OSError, so that callers report it like any other file that cannot be read.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO

MAX_INPUT_BYTES = 32 << 20
"""The size of one file, or of standard input."""
MAX_FILES = 20_000
"""The files and subfolders that a command looks at."""
MAX_TOTAL_BYTES = 64 << 20
"""The size of all files of a command, and that of the keys and values which they stand for."""
MAX_KEYS = 100_000
MAX_DEPTH = 64

TOO_LARGE = f"too large: expected at most {MAX_INPUT_BYTES >> 20} MiB"
TOO_MANY_KEYS = f"expected at most {MAX_KEYS} keys and {MAX_TOTAL_BYTES >> 20} MiB"
TOO_DEEP = f"nested too deeply: expected at most {MAX_DEPTH} levels"


def read_stream(stream: BinaryIO) -> bytes:
    """Read a stream to its end. Raises OSError as soon as it has more than MAX_INPUT_BYTES."""
    content = stream.read(MAX_INPUT_BYTES + 1)
    if len(content) > MAX_INPUT_BYTES:
        raise OSError(errno.EFBIG, TOO_LARGE)
    return content


def read_file(path: Path) -> bytes:
    """Read a regular file. Raises OSError for a FIFO or a device, which may never end, without opening it."""
    check_sizes(path, [path])
    return path.read_bytes()


def check_sizes(top: Path, files: Iterable[Path]) -> None:
    """Raise OSError if any of the files is too large or not a regular file, or if together they are too
    large.

    `top` is the directory that the error about the total names.
    """
    total_bytes = 0
    for path in files:
        status = path.stat()
        if fault := file_fault(status):
            raise OSError(errno.EFBIG, fault, path)
        total_bytes += status.st_size
    check_total(top, total_bytes)


def file_fault(status: os.stat_result) -> str:
    """Return why a file is not accepted as input (it is too large, or not a regular file); "" if it is."""
    if not stat.S_ISREG(status.st_mode):
        return "it is no regular file"
    return TOO_LARGE if status.st_size > MAX_INPUT_BYTES else ""


def check_total(top: Path, size_bytes: int) -> None:
    """Raise OSError if `size_bytes`, the total size of the files in the directory `top`, exceeds
    the limit.
    """
    if size_bytes > MAX_TOTAL_BYTES:
        text = f"its files have {size_bytes >> 20} MiB: expected at most {MAX_TOTAL_BYTES >> 20} MiB"
        raise OSError(errno.EFBIG, text, top)


class TooManyFiles(OSError):
    """A directory has more than MAX_FILES files and subdirectories."""


def check_count(top: Path, count: int) -> None:
    """Raise TooManyFiles if `count`, the number of entries found below the directory `top`, exceeds the
    limit.
    """
    if count > MAX_FILES:
        raise TooManyFiles(
            errno.EFBIG, f"too many files and subdirectories: expected at most {MAX_FILES}", top
        )
