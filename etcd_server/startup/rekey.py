"""The command `etcd-py rekey`: encrypts the data of a stopped member, changes their key, or decrypts them."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from typing import NoReturn

from etcd_server.config.settings import ConfigError, UsageError

_SILENT_S = 2.0


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(f"rekey: {message}")


def command_line() -> argparse.ArgumentParser:
    """Return the parser of the command's arguments."""
    parser = _Parser(
        prog="etcd-py rekey",
        description="Rewrite the data of a stopped member with another key. It needs free space for a "
        "copy. If it is interrupted, run it again.",
        allow_abbrev=False,
    )
    parser.add_argument("data_dir", metavar="DATA-DIR")
    parser.add_argument("--data-key-file", metavar="FILE", help="the present key, if the data are encrypted")
    new = parser.add_mutually_exclusive_group(required=True)
    new.add_argument("--new-data-key-file", metavar="FILE", help="the new key")
    new.add_argument("--decrypt", action="store_true", help="write the data without encryption")
    return parser


def rekey(arguments: Sequence[str]) -> int:
    """Run the command; returns the exit status. Raises UsageError, ConfigError."""
    options = command_line().parse_args(arguments)

    from etcd_server.storage.encryption import DataKey
    from etcd_server.storage.errors import StorageError
    from etcd_server.storage.rekey import rekey as write_anew

    key_file, new_key_file = options.data_key_file, options.new_data_key_file
    progress = _Progress()
    try:
        key = DataKey.read(key_file) if key_file else None
        new_key = DataKey.read(new_key_file) if new_key_file else None
        is_changed = write_anew(options.data_dir, key, new_key, progress.tell)
    except StorageError as error:
        raise ConfigError(str(error)) from error
    finally:
        progress.end()
    now = "not encrypted" if new_key is None else f"encrypted with the key in {new_key_file}"
    print(f"{options.data_dir}: the data are {now}{'' if is_changed else ' already'}")
    return 0


class _Progress:
    """A line on standard error each second, after the first two; on a terminal always the same line."""

    def __init__(self) -> None:
        self._next_s = time.monotonic() + _SILENT_S
        self._is_shown = False

    def tell(self, written_bytes: int, expected_bytes: int) -> None:
        if time.monotonic() < self._next_s:
            return
        self._next_s = time.monotonic() + 1.0
        self._is_shown = True
        share = min(100 * written_bytes // max(expected_bytes, 1), 99)
        start, end = ("\r", "") if sys.stderr.isatty() else ("", "\n")
        print(f"{start}writing the data anew: {share} %", end=end, file=sys.stderr, flush=True)

    def end(self) -> None:
        if self._is_shown and sys.stderr.isatty():
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
