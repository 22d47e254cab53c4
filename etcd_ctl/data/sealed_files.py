"""Replaces the sealed lines in files of any format, and keeps every other byte."""

from __future__ import annotations

import os
import re
import stat
import tempfile
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path

from etcd_client._tools.sealed_text import LINE, has_sealed_text, parse
from etcd_client.errors import InputError, SealError
from etcd_common import limits
from etcd_common.display import printable
from etcd_common.whole_files import tool_of

_NAMED = 5


class SealedFiles:
    """The files with sealed text at or below a path. It leaves out those of git, editors and pipelines.

    ``faults`` names each line of a file whose sealed text cannot be replaced. ``too_large`` has the files
    that are not read, because `apply` would refuse them too. Methods raise InputError.
    """

    def __init__(self, top: Path) -> None:
        self._top = top
        try:
            sizes = {path: path.stat().st_size for path in _files(top)}
            self.too_large = [path for path in sizes if sizes[path] > limits.MAX_INPUT_BYTES]
            contents = ((path, path.read_bytes()) for path in sizes if path not in self.too_large)
            self._contents = {path: content for path, content in contents if has_sealed_text(content)}
        except OSError as error:
            raise InputError(f"{error.filename}: {error.strerror}") from None
        self.faults = [
            f"{path}:{number}: the sealed value is damaged, escaped or wrapped"
            for path, content in self._contents.items()
            for number, line in enumerate(content.split(b"\n"), 1)
            if has_sealed_text(_replaced(line, lambda name, sealed: b""))
        ]

    def line_of(self, key: bytes) -> bytes:
        """Return the sealed (encrypted) value of ``key`` in the files. Raises InputError unless there is
        exactly one.
        """
        lines: dict[bytes, set[bytes]] = {}

        def note(name: bytes, line: bytes) -> bytes:
            lines.setdefault(name, set()).add(line)
            return line

        self.replaced(note)
        if key not in lines:
            known = ", ".join(map(printable, sorted(lines)[:_NAMED]))
            hint = next(iter(self.faults), f"it has values of {known}" if known else "it has none")
            raise InputError(f"{self._top} has no sealed value of {printable(key)}; {hint}")
        if len(lines[key]) > 1:
            raise InputError(f"{self._top} has several sealed values of {printable(key)}; expected one")
        return lines[key].pop()

    def replaced(self, new_line: Callable[[bytes, bytes], bytes]) -> dict[Path, bytes]:
        """Return the new contents of the files that change. new_line: gets a key and its sealed line."""
        once = cache(new_line)  # Equal lines stay equal.
        contents = {path: _replaced(content, once) for path, content in self._contents.items()}
        return {path: content for path, content in contents.items() if content != self._contents[path]}

    def write(self, contents: Mapping[Path, bytes]) -> None:
        """Replace each file as a whole, unless someone has edited it meanwhile."""
        for path, content in contents.items():
            try:
                if path.read_bytes() != self._contents[path]:
                    raise InputError(f"{path} has changed meanwhile: run the command again")
                _replace_file(path, content)
            except OSError as error:
                raise InputError(f"{path}: {error.strerror}; the command can be repeated") from None


def _files(top: Path) -> list[Path]:
    """Return each file once, behind its links. Raises OSError."""

    def fail(error: OSError) -> None:
        raise error

    found = [] if top.is_dir() else [top]
    for folder, folders, names in os.walk(top, onerror=fail) if top.is_dir() else ():
        folders[:] = [name for name in folders if not tool_of(name)]
        found += (Path(folder, name) for name in names if not tool_of(name))
        limits.check_count(top, len(found))
    return sorted({path.resolve() if path.is_symlink() else path for path in found if path.is_file()})


def _replaced(content: bytes, new_line: Callable[[bytes, bytes], bytes]) -> bytes:
    def replacement(found: re.Match[bytes]) -> bytes:
        try:
            name = parse(None, found[0]).name
        except SealError:
            return found[0]
        return new_line(name, found[0])

    return LINE.sub(replacement, content)


def _replace_file(path: Path, content: bytes) -> None:
    status = path.stat()
    with tempfile.TemporaryDirectory(dir=path.parent, prefix=".") as folder:
        with open(new := Path(folder, path.name), "wb") as file:
            file.write(content)
            file.flush()
            with suppress(PermissionError):  # Only root can keep the owner of another user's file.
                os.fchown(file.fileno(), status.st_uid, status.st_gid)
            os.fchmod(file.fileno(), stat.S_IMODE(status.st_mode))
            os.fsync(file.fileno())
        new.replace(path)
