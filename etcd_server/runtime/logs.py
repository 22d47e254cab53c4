"""The server's log: one line for each message, in the format of etcd's (zap), so that
the same tools can read it.

json:     {"level":"info","ts":"2026-01-02T03:04:05.678901Z","caller":"etcd_server/cli.py:9","msg":"..."}
console:  the same fields separated by tabs, the further ones as a JSON object at the end

Further fields are passed as `extra`; those whose names Python's logging uses itself, as a dictionary in its
item `fields`. There is no message for each request.
"""

from __future__ import annotations

import json
import logging
import os
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from logging.handlers import WatchedFileHandler

from etcd_common import durations
from etcd_common.display import printable
from etcd_server.config.log_rotation import LogRotation
from etcd_server.config.settings import ConfigError
from etcd_server.runtime.log_rotation import RotatedFile

LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "panic": logging.CRITICAL,
    "fatal": logging.CRITICAL,
}
_NAMES = {
    logging.DEBUG: "debug",
    logging.INFO: "info",
    logging.WARNING: "warn",
    logging.ERROR: "error",
    logging.CRITICAL: "fatal",
}
# Under systemd standard error is the journal.
_TO_STANDARD_ERROR = frozenset({"default", "stderr", "systemd/journal"})
_OF_EVERY_RECORD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime"}
_PACKAGE_PARENT = os.path.abspath(f"{os.path.dirname(__file__)}/../..") + os.sep


class JSONFormatter(logging.Formatter):
    """One JSON object for each line."""

    def format(self, record: logging.LogRecord) -> str:
        head = {"level": _level(record), "ts": _time(record), "caller": _caller(record)}
        return json_line({**head, "msg": record.getMessage(), **_fields(self, record)})


class ConsoleFormatter(logging.Formatter):
    """Time, level, caller and text separated by tabs, then the further fields as JSON."""

    def format(self, record: logging.LogRecord) -> str:
        parts = [_time(record), _level(record), _caller(record), one_line(record.getMessage())]
        fields = _fields(self, record)
        return "\t".join([*parts, json_line(fields)] if fields else parts)


def configure(level: str, form: str, outputs: Sequence[str], rotation: LogRotation | None = None) -> None:
    """Configure the log of this process.

    outputs: as in --log-outputs: "default" or "stderr", "stdout", or paths of files, which are reopened after
    they have been renamed. rotation: for the files. Raises ConfigError when a file cannot be opened.
    """
    formatter = JSONFormatter() if form == "json" else ConsoleFormatter()
    handlers = [_handler(output, rotation) for output in outputs]
    root = logging.getLogger()
    for old in root.handlers[:]:
        root.removeHandler(old)
        old.close()
    for handler in handlers:
        handler.setFormatter(formatter)
        root.addHandler(handler)
    root.setLevel(LEVELS[level])
    # Ignore errors when a message cannot be written: standard error, where logging
    # reports them, may fail, too.
    logging.raiseExceptions = False


def duration(seconds: float) -> str:
    """A duration as Go writes it, with three decimals at most: "1.5s", "104.2ms", "50µs"."""
    return durations.duration(round(seconds, 3 if seconds >= 1 else 6))


def to_standard_error(outputs: Sequence[str]) -> bool:
    """Whether messages go to standard error."""
    return not _TO_STANDARD_ERROR.isdisjoint(outputs)


def reopen() -> None:
    """Reopen log files that have been renamed or removed, as logrotate does."""
    for handler in logging.getLogger().handlers:
        if isinstance(handler, WatchedFileHandler):
            handler.acquire()
            try:
                handler.reopenIfNeeded()
            finally:
                handler.release()


def is_file_output(output: str) -> bool:
    """Whether a value of --log-outputs is the path of a file."""
    return output != "stdout" and output not in _TO_STANDARD_ERROR


def _handler(output: str, rotation: LogRotation | None) -> logging.Handler:
    if output == "stdout":
        return logging.StreamHandler(sys.stdout)
    if output in _TO_STANDARD_ERROR:
        return logging.StreamHandler(sys.stderr)
    try:
        if rotation is not None:
            return RotatedFile(output, rotation)
        return WatchedFileHandler(output, encoding="utf-8")
    except OSError as error:
        # Imported here, so that --help does not load SQLite.
        from etcd_server.storage.directory.ownership import explained

        raise ConfigError(f"--log-outputs: cannot open {output}: {explained(error, output)}") from error


def _level(record: logging.LogRecord) -> str:
    return _NAMES.get(record.levelno, record.levelname.lower())


def _time(record: logging.LogRecord) -> str:
    return datetime.fromtimestamp(record.created, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _caller(record: logging.LogRecord) -> str:
    return f"{record.pathname.removeprefix(_PACKAGE_PARENT)}:{record.lineno}"


def _fields(formatter: logging.Formatter, record: logging.LogRecord) -> dict[str, object]:
    fields = {key: value for key, value in vars(record).items() if key not in _OF_EVERY_RECORD}
    fields |= fields.pop("fields", {})
    if record.exc_info and record.exc_info[1] is not None:
        fields["error"] = str(record.exc_info[1])
        fields["stacktrace"] = formatter.formatException(record.exc_info)
    return fields


def one_line(text: str) -> str:
    """The text with its control characters escaped."""
    return printable(text)


def json_line(document: object) -> str:
    """Compact JSON that cannot control a terminal: in ASCII if it has a character that is not printable.

    JSON alone leaves C1 controls and overrides of the direction as they are.
    """
    line = json.dumps(document, default=str, ensure_ascii=False, separators=(",", ":"))
    return line if line.isprintable() else json.dumps(document, default=str, separators=(",", ":"))
