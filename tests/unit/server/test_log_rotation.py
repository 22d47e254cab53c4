"""Rotation of log files, with etcd's settings."""

from __future__ import annotations

import gzip
import logging
import os
from pathlib import Path

import pytest

from etcd_server.config.log_rotation import DAY_S, MIB, LogRotation, parse
from etcd_server.config.settings import ConfigError, load, parse_command_line
from etcd_server.runtime.log_rotation import RotatedFile
from tests.waiting import wait_until


def write(handler: RotatedFile, text: str) -> None:
    handler.emit(logging.makeLogRecord({"msg": text}))


def test_a_full_file_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "etcd.log"
    handler = RotatedFile(str(path), LogRotation(max_size_bytes=10, max_backups=2, compress=True))
    for number in range(5):
        write(handler, f"line {number} {'x' * 20}")
    handler.close()
    assert path.read_text().startswith("line 4")

    def old() -> list[Path]:
        return [] if [*tmp_path.glob("*.partial")] else handler.old_files()

    handler.clean()
    wait_until(lambda: len(old()) == 2 and all(each.suffix == ".gz" for each in old()), "two old files")
    assert [gzip.decompress(each.read_bytes())[:6] for each in old()] == [b"line 3", b"line 2"]


def test_files_that_are_too_old_are_removed(tmp_path: Path) -> None:
    handler = RotatedFile(str(tmp_path / "etcd.log"), LogRotation(max_age_s=DAY_S))
    old, new, other = (
        tmp_path / name
        for name in ("etcd-2026-01-01T00-00-00.000.log", "etcd-2026-01-02T00-00-00.000.log", "etcd-x.log")
    )
    for path in (old, new, other):
        path.write_text("")
    os.utime(old, (0, 0))
    os.utime(other, (0, 0))
    handler.clean()
    handler.close()
    assert (old.exists(), new.exists(), other.exists()) == (False, True, True)


def test_the_settings() -> None:
    assert parse("{}") == LogRotation()
    assert parse('{"MaxSize": 1, "maxage": 2, "maxbackups": 3, "localtime": true, "compress": true}') == (
        LogRotation(MIB, 2 * DAY_S, 3, local_time=True, compress=True)
    )
    for text in ("", "[]", '{"maxsize": "1"}', '{"maxsize": -1}', '{"size": 1}', '{"compress": 1}'):
        with pytest.raises(ValueError, match=r"expected|unknown field"):
            parse(text)


def test_a_single_file_is_required() -> None:
    for outputs in ("default", "/a,/b", "stderr,stdout"):
        with pytest.raises(ConfigError, match="requires a single file path"):
            load(parse_command_line(["--enable-log-rotation", f"--log-outputs={outputs}"]), {})
    arguments = ["--enable-log-rotation", "--log-outputs=stderr,/a"]
    assert load(parse_command_line(arguments), {}).config.log_rotation == LogRotation()
