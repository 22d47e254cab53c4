"""All files of one nginx, found by following ``include`` from the main file. Reads them and changes nothing.

Files can be read as they will be after an apply: with other contents, new ones added and removed ones gone.
"""

from __future__ import annotations

import fnmatch
import os
import re
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final, TypeVar

from etcd_agent import CheckError, real_paths, surroundings

from ..common import resolver
from . import grammar
from .grammar import Statement

_SERVERS_OF = re.compile(rb"\A.*\n# The servers of /(\w+)/(\S+)\n")
_STREAM_PASS = re.compile(rb"\bproxy_pass [^/$;]+;")
_WILDCARDS = frozenset("*?[")
_DEEPEST_INCLUDE = 100
_SHARED_S = 10.0
"""Long enough for the hooks of a pass. There is a limit, because a write by mmap may keep a signature."""
_T = TypeVar("_T")
# Two of each: the files on disk, and those that a change would make of them.
_parsed: dict[str, list[tuple[str, list[Statement]]]] = {}
_shared: list[Configuration] = []


@dataclass(slots=True, eq=False)
class File:
    """One parsed file of the configuration.

    ``path`` is the name by which nginx first reads the file; ``real`` is that without symlinks, on the host.

    ``includes`` has the files of each ``include``, unless it names a missing file. The text keeps every byte.
    """

    path: str
    real: str
    text: str
    statements: list[Statement]
    includes: dict[Statement, list[File]] = field(default_factory=dict)

    @property
    def is_of_plugin(self) -> bool:
        """Whether a template of this plugin has written it."""
        return self.text.startswith(resolver.HEADER.decode())

    def is_like(self, other: File) -> bool:
        """Whether this file and ``other`` have the same path, parsed text and included paths."""
        if (self.path, self.real) != (other.path, other.real) or self.statements is not other.statements:
            return False
        return self.includes.keys() == other.includes.keys() and all(
            [each.real for each in included] == [each.real for each in other.includes[statement]]
            for statement, included in self.includes.items()
        )


class Directive:
    """A statement where nginx reads it. ``blocks`` are those around it, from the outermost, in any file.

    ``context`` is the outermost block, such as "http" or "stream"; "" outside of all. These are plain
    attributes, because a pass reads them for each directive many times.
    """

    __slots__ = ("arguments", "blocks", "context", "file", "name", "statement")

    def __init__(self, statement: Statement, file: File, blocks: tuple[Directive, ...]) -> None:
        self.statement: Final = statement
        self.file: Final = file
        self.blocks: Final = blocks
        self.name: Final[str] = statement.name
        self.arguments: Final = statement.arguments
        self.context: Final[str] = blocks[0].name if blocks else ""

    @property
    def where(self) -> str:
        return f"{self.file.path}:{self.statement.line}"

    @property
    def is_upstream(self) -> bool:
        return (
            self.name == "upstream"
            and self.statement.is_block
            and len(self.blocks) == len(self.arguments) == 1
        )


class Configuration:
    """``files`` are by real path, in the order in which nginx opens them."""

    def __init__(
        self, conf: str, contents: Mapping[str, bytes] | None = None, removed: Collection[str] = ()
    ) -> None:
        """``contents``: future files by destination. CheckError if one is unreadable or includes itself."""
        self._request = (conf, dict(contents or {}), set(removed))
        self._shared_until_s = time.monotonic() + _SHARED_S
        self._looks: list[tuple[Callable[[str], object], str, object]] = []
        self._derived: dict[Callable[[Configuration], Any], Any] = {}
        self.view = surroundings.files()
        self.folder = os.path.dirname(conf)
        self.files: dict[str, File] = {}
        self.real_on_host = on_host = real_paths()
        self._real = cache(self.view.real) if surroundings.is_container() else on_host
        self._dests = {on_host(dest): self.view.inside(dest) for dest in contents or {}}
        self._contents = {on_host(dest): each for dest, each in (contents or {}).items()}
        self._removed = set(map(os.path.realpath, removed))
        self.main = self._load(conf, ())

    @classmethod
    def shared(
        cls, conf: str, contents: Mapping[str, bytes] | None = None, removed: Collection[str] = ()
    ) -> Configuration:
        """Return a configuration as the constructor does, but reuse a recent one with unchanged files.

        This spares each plugin hook from reading all files again. If the files must be read, but turn out to
        equal those of a recent configuration, the two share the results that ``derived`` has cached.
        """
        if surroundings.is_container():
            return cls(conf, contents, removed)
        request = (conf, contents or {}, set(removed))
        recent = list(_shared)
        for known in recent:
            if known._request == request and known._is_current():
                return known
        new = cls(conf, contents, removed)
        if twin := next(filter(new._has_files_of, recent), None):
            new.files, new.main, new._derived = twin.files, twin.main, twin._derived
        _shared[:] = [new, *(known for known in recent if known is not twin)][:2]
        return new

    def derived(self, compute: Callable[[Configuration], _T]) -> _T:
        """Return ``compute(self)``, which is computed once and then cached.

        ``compute`` must depend only on ``files``, and callers must not modify its result.
        """
        if compute not in self._derived:
            self._derived[compute] = compute(self)
        result: _T = self._derived[compute]
        return result

    def _has_files_of(self, other: Configuration) -> bool:
        return len(self.files) == len(other.files) and all(
            map(File.is_like, self.files.values(), other.files.values())
        )

    def _is_current(self) -> bool:
        """Whether this configuration may be reused: it is recent, and its files on disk are unchanged."""
        return time.monotonic() < self._shared_until_s and all(
            seen is not None and look(path) == seen for look, path, seen in self._looks
        )

    def _look(self, look: Callable[[str], _T], path: str) -> _T:
        """Return ``look(path)``, a query of the file system, and record it for ``_is_current``."""
        self._looks.append((look, path, seen := look(path)))
        return seen

    @classmethod
    def of_only(cls, files: Mapping[str, bytes]) -> Configuration:
        """Return a configuration of these files alone, for a host that lacks nginx's main file."""
        blocks = []
        for dest, content in files.items():
            lines = f"include {grammar.quoted(dest)};"
            if found := _SERVERS_OF.search(content):
                lines = f"upstream {os.fsdecode(found[2])} {{ {lines} }}"
            is_stream = found[1] == b"streams" if found else _STREAM_PASS.search(content)
            blocks.append(f"{'stream' if is_stream else 'http'} {{ {lines} }}")
        with surroundings.of(None):
            return cls(os.devnull, {**files, os.devnull: os.fsencode("\n".join(blocks))})

    def directives(self) -> Iterator[Directive]:
        """All directives, in nginx's order. Those of a file that is included twice come twice."""
        return iter(self.derived(Configuration._directives))

    def _directives(self) -> list[Directive]:
        return list(self._walk(self.main, ()))

    def missing_includes(self) -> Iterator[tuple[str, str]]:
        """The place and the path of each ``include`` that names a missing file. nginx refuses those."""
        for file in self.files.values():
            for statement in file.statements:
                if _is_include(statement) and statement not in file.includes:
                    yield f"{file.path}:{statement.line}", self.path(statement.arguments[0])

    def is_on_disk(self, file: File) -> bool:
        """Whether the file on disk already has the content that this configuration assumes for it."""
        try:
            return file.real not in self._contents or self.view.read(file.path) == self._contents[file.real]
        except OSError:
            return False

    def path(self, word: str) -> str:
        """The path that a word of a directive names.

        nginx looks for included files and certificates relative to its main file.
        """
        return os.path.join(self.folder, word)

    def _walk(self, file: File, outer: tuple[Directive, ...]) -> Iterator[Directive]:
        around: dict[Statement | None, tuple[Directive, ...]] = {None: outer}
        for statement in file.statements:
            directive = Directive(statement, file, around[statement.parent])
            yield directive
            if statement.is_block:
                around[statement] = (*directive.blocks, directive)
            for included in file.includes.get(statement, ()):
                yield from self._walk(included, directive.blocks)

    def _load(self, path: str, including: tuple[str, ...]) -> File:
        real = self._resolved(path)
        if real in including:
            raise CheckError(f"{path} includes itself")
        if len(including) > _DEEPEST_INCLUDE:
            raise CheckError(f"{path} is included through more than {_DEEPEST_INCLUDE} other files")
        if real in self.files:
            return self.files[real]
        text = self._read(path, real).decode(errors="surrogateescape")
        file = self.files[real] = File(path, real, text, _statements_of(real, text))
        for statement in file.statements:
            if _is_include(statement):
                matches = self._matches(self.path(statement.arguments[0]))
                if matches is not None:
                    file.includes[statement] = [self._load(each, (*including, real)) for each in matches]
        return file

    def _resolved(self, path: str) -> str:
        """Return a file's path with its symbolic links resolved.

        A link to a file that the change writes or removes, or that is already loaded, is recorded, so that
        ``_is_current`` notices if it later points elsewhere.
        """
        real = self._real(path)
        if real != path and (real in self._contents or real in self._removed or real in self.files):
            self._looks.append((self.view.real, path, real))
        return real

    def _read(self, path: str, real: str) -> bytes:
        if real in self._contents:
            return self._contents[real]
        self._look(self.view.signature, path)
        try:
            return self.view.read(path)
        except OSError as error:
            raise CheckError(f"{path}: cannot be read for the check: {error.strerror}") from error

    def _matches(self, pattern: str) -> list[str] | None:
        """The files that nginx would include, in its order; None for a plain name that does not exist."""
        if "\0" in pattern:
            return None
        if _WILDCARDS.isdisjoint(pattern):
            real = self._real(pattern)
            if real in self._contents:
                return [pattern]
            return [pattern] if self._look(self.view.exists, pattern) and self._stays(pattern) else None
        pattern = pattern.replace("[^", "[!")  # glob(3) knows both
        found = set(filter(self._stays, self._look(self.view.glob, pattern)))
        known = set(map(self._real, found))
        # The folders of the pattern and of a new file may be the same only through a symlink.
        above, name = os.path.split(pattern)
        folders = {
            self._look(self.view.real, each): each for each in (above, *self._look(self.view.glob, above))
        }
        for real in self._dests.keys() - known:
            folder, _, new = real.rpartition("/")
            if (folder := folder or "/") in folders and _is_match(new, name):
                found.add(os.path.join(folders[folder], new))
            elif _is_match(self._dests[real], pattern):
                found.add(self._dests[real])
        return sorted(found, key=os.fsencode)

    def _stays(self, path: str) -> bool:
        return not self._removed or self._resolved(path) not in self._removed


with surroundings.of(None):
    read_file = surroundings.files().read
    """Returns a file of the host. Raises OSError."""


def _statements_of(real: str, text: str) -> list[Statement]:
    """Return the statements of a file. They are kept, because few files change between two passes."""
    known = _parsed.get(real, [])
    for known_text, statements in known:
        if known_text == text:
            return statements
    statements = list(grammar.statements(text))
    _parsed[real] = [(text, statements), *known[:1]]
    return statements


def _is_include(statement: Statement) -> bool:
    return statement.name == "include" and len(statement.words) == 2 and not statement.is_block


def _is_match(path: str, pattern: str) -> bool:
    """glob(7): ``*`` stops at a slash and does not match a leading dot."""
    return path.count("/") == pattern.count("/") and all(
        fnmatch.fnmatchcase(name, want) and (not name.startswith(".") or want.startswith("."))
        for name, want in zip(path.split("/"), pattern.split("/"), strict=True)
    )
