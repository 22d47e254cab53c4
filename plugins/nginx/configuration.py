"""All files of one nginx, found by following ``include`` from the main file. Reads them and changes nothing.

Files can be read as they will be after an apply: with other contents, new ones added and removed ones gone.
"""

from __future__ import annotations

import fnmatch
import os
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache, cached_property
from typing import Final

from etcd_agent import CheckError, real_paths, surroundings

from ..common import resolver
from . import grammar
from .grammar import Statement

_SERVERS_OF = re.compile(rb"\A.*\n# The servers of /(\w+)/(\S+)\n")
_STREAM_PASS = re.compile(rb"\bproxy_pass [^/$;]+;")
_WILDCARDS = frozenset("*?[")
_DEEPEST_INCLUDE = 100
_parsed: dict[str, tuple[str, list[Statement]]] = {}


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
        return iter(self._directives)

    @cached_property
    def _directives(self) -> list[Directive]:
        return list(self._walk(self.main, ()))

    def missing_includes(self) -> Iterator[tuple[str, str]]:
        """The place and the path of each ``include`` that names a missing file. nginx refuses those."""
        for file in self.files.values():
            for statement in file.statements:
                if _is_include(statement) and statement not in file.includes:
                    yield f"{file.path}:{statement.line}", self.path(statement.arguments[0])

    def is_on_disk(self, file: File) -> bool:
        """Whether nginx would read this text if it opened the file now."""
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
        real = self._real(path)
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

    def _read(self, path: str, real: str) -> bytes:
        if real in self._contents:
            return self._contents[real]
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
            there = real in self._contents or (self.view.exists(pattern) and real not in self._removed)
            return [pattern] if there else None
        pattern = pattern.replace("[^", "[!")  # glob(3) knows both
        found = {path for path in self.view.glob(pattern) if self._real(path) not in self._removed}
        known = set(map(self._real, found))
        # The folders of the pattern and of a new file may be the same only through a symlink.
        above, name = os.path.split(pattern)
        folders = {self.view.real(each): each for each in (above, *self.view.glob(above))}
        for real in self._dests.keys() - known:
            folder, _, new = real.rpartition("/")
            if (folder := folder or "/") in folders and _is_match(new, name):
                found.add(os.path.join(folders[folder], new))
            elif _is_match(self._dests[real], pattern):
                found.add(self._dests[real])
        return sorted(found, key=os.fsencode)


def read_file(path: str) -> bytes:
    """Return a file of the host. Raises OSError."""
    with open(path, "rb", buffering=0) as file:  # pathlib is slow for thousands of files.
        return file.read()


def _statements_of(real: str, text: str) -> list[Statement]:
    """Return the statements of a file. A pass reads the configuration several times, and few files change."""
    known = _parsed.get(real)
    if known is None or known[0] != text:
        known = _parsed[real] = text, list(grammar.statements(text))
    return known[1]


def _is_include(statement: Statement) -> bool:
    return statement.name == "include" and len(statement.words) == 2 and not statement.is_block


def _is_match(path: str, pattern: str) -> bool:
    """glob(7): ``*`` stops at a slash and does not match a leading dot."""
    return path.count("/") == pattern.count("/") and all(
        fnmatch.fnmatchcase(name, want) and (not name.startswith(".") or want.startswith("."))
        for name, want in zip(path.split("/"), pattern.split("/"), strict=True)
    )
