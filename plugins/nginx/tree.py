"""Copies nginx's configuration with the staged files in it, for its check. The real one is not changed.

A staged snippet can only be checked as part of the whole. So each file that differs from the disk is copied,
and so is each file that includes a copy. nginx reads the others where they are.
Where a directive names a staged file, such as a certificate, its key or a file of passwords, the
copy names a copy of the staged one, and a missing file for one that is being removed. The other entries of
the configuration folder become symlinks, so that relative paths work.
This needs no privileges and no mounts.
"""

from __future__ import annotations

import fnmatch
import os
import re
import shutil
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from etcd_agent import CheckError, Staged

from ..common import certificates, resolver
from . import access, fields, grammar, inclusion
from .configuration import Configuration, File, read_file
from .grammar import Edit
from .invocation import Invocation
from .scratch import Scratch

_USUAL = Invocation(fields.BINARY)
_VARIABLE = re.compile(r"\$\{\w+\}|\$\w+")
# An ``include`` with such a path names one file, the same from any main file, and ``nginx -T`` repeats it.
_PLAIN_PATH = re.compile(r"/[^*?[\\\n]*")
_DUMPED = re.compile(r"^# configuration file (.*):$", re.MULTILINE)
# Their argument is a path, even if it does not look like one.
_NAMES_FILE = re.compile(r"ssl_|_file\Z|\Ainclude\Z")


@dataclass(slots=True)
class Tree:
    """The copy: ``main`` is for ``nginx -c``, and ``scratch`` has the paths that nginx writes.

    ``originals`` maps each copy to its real file.
    ``to_include`` has the staged files that have no effect unless nginx includes them, each with the path
    under which the check would read it.
    """

    main: str
    configuration: Configuration
    scratch: Scratch
    originals: dict[str, str] = field(default_factory=dict)
    to_include: dict[str, str | None] = field(default_factory=dict)

    def translate(self, message: str) -> str:
        """nginx's message with the copies' names replaced by the real ones."""
        for path, stand_in in self.scratch.stand_ins.items():
            message = message.replace(stand_in, path)
        for copy in sorted(self.originals, key=len, reverse=True):
            message = message.replace(copy, self.originals[copy])
        return message.replace(os.path.dirname(self.main), os.path.dirname(self.originals[self.main]))

    def unread(self, dump: str) -> list[str]:
        """The destinations that nginx has not read, according to the output of ``nginx -T``."""
        read = set(_DUMPED.findall(dump))
        return [dest for dest, copy in self.to_include.items() if copy not in read]


def copy_tree(
    conf: str, staged: Staged, directory: str, invocation: Invocation = _USUAL, *, copies_all: bool = False
) -> Tree:
    """Copy the configuration whose main file is ``conf`` into the empty ``directory``.

    ``copies_all`` is for a check as another user, who may not be able to read the unchanged files.
    Raises CheckError if a file cannot be read or includes itself.
    """
    contents = {file.dest: read_file(file.path) for file in staged.files}
    configuration = Configuration.shared(conf, contents, staged.removed)
    scratch_folder = os.path.join(directory, "etcd-py-agent.scratch")
    os.mkdir(scratch_folder)
    scratch = Scratch(configuration, invocation, scratch_folder)
    data = _DataFiles(configuration, staged, scratch_folder)
    edits = {file: [*data.edits(file), *scratch.edits[file]] for file in configuration.files.values()}
    copies = {
        file: os.path.join(directory, f"etcd-py-agent-{number}.conf" if number else os.path.basename(conf))
        for number, file in enumerate(edits if copies_all else _to_copy(configuration, edits))
    }
    paths = {real: copies.get(file, file.path) for real, file in configuration.files.items()}
    tree = Tree(copies[configuration.main], configuration, scratch)
    for file, copy in copies.items():
        text = grammar.edited(file.text, [*_includes(file, paths), *edits[file]])
        Path(copy).write_bytes(text.encode(errors="surrogateescape"))
        tree.originals[copy] = file.path
    tree.originals |= data.originals
    for dest, content in contents.items():
        if inclusion.servers_key(content) is not None:
            continue  # one site without its include must not stop the servers of the others
        if content.startswith(resolver.HEADER) or not data.is_used(dest):
            tree.to_include[dest] = paths.get(configuration.real_on_host(dest))
    _link_neighbours(configuration.folder, directory)
    return tree


def _to_copy(configuration: Configuration, edits: Mapping[File, Collection[Edit]]) -> list[File]:
    """Return the configuration files that must be copied for nginx's check, beginning with the main file.

    A file is copied if it has ``edits``, differs from the disk, or includes a copied file. It is also copied
    if its path, or one that it includes, has unusual characters.
    """

    @cache
    def needs_copy(file: File) -> bool:
        if file is configuration.main or edits[file] or not _PLAIN_PATH.fullmatch(file.path):
            return True
        return not configuration.is_on_disk(file) or any(
            not _PLAIN_PATH.fullmatch(statement.arguments[0]) or any(map(needs_copy, included))
            for statement, included in file.includes.items()
        )

    return list(filter(needs_copy, configuration.files.values()))


def _includes(file: File, paths: Mapping[str, str]) -> Iterator[Edit]:
    """Each ``include`` becomes includes of these paths, by real path. All lines keep their numbers."""
    for statement, included in file.includes.items():
        lines = " ".join(f"include {grammar.quoted(paths[each.real])};" for each in included)
        yield (
            statement.start,
            statement.end,
            lines + "\n" * file.text.count("\n", statement.start, statement.end),
        )


class _DataFiles:
    """The staged and removed files that are not included, and the directives that name them."""

    def __init__(self, configuration: Configuration, staged: Staged, folder: str) -> None:
        self._configuration = configuration
        self._real = configuration.real_on_host
        stand_ins = certificates.stand_ins(staged, suffixes=("",))
        self._stand_ins = {
            self._real(dest): path
            for dest, path in stand_ins.items()
            if self._real(dest) not in configuration.files
        }
        self._named: dict[str, str] = {}  # the copies of the files that directives name
        self._patterns: set[str] = set()  # of the files that workers open for a request
        self._folder = folder
        self.originals: dict[str, str] = {}

    def edits(self, file: File) -> Iterator[Edit]:
        """Yield the edits that make directives name the files as they will be."""
        for statement in file.statements if self._stand_ins else ():
            if statement in file.includes or access.written_as(statement.name):
                continue  # these have edits of their own
            for word in statement.words[1:]:
                is_file = _NAMES_FILE.search(statement.name) is not None
                if "\0" in word.text or not (is_file or "/" in word.text or "." in word.text):
                    continue
                real = self._real(self._configuration.path(word.text))
                if statement.name in ("root", "alias"):
                    self._patterns |= {_VARIABLE.sub("*", real) + end for end in ("", "/*")}
                elif real in self._stand_ins:
                    yield word.start, word.end, grammar.quoted(self._copy_of(real))
                elif is_file and "$" in word.text:
                    self._patterns.add("*" if word.text[0] == "$" else _VARIABLE.sub("*", real))

    def _copy_of(self, real: str) -> str:
        """Return a copy of the staged file: the user of the check may not be able to read the stage."""
        if real not in self._named:
            copy = self._named[real] = f"{self._folder}/data-{len(self._named)}{Path(real).suffix}"
            self.originals[copy] = real
            if os.path.exists(self._stand_ins[real]):
                shutil.copyfile(self._stand_ins[real], copy)
        return self._named[real]

    def is_used(self, dest: str) -> bool:
        """Whether nginx reads a file that it does not include. Call ``edits`` for all files first.

        A certificate always counts, because it may be stored before a server uses it.
        """
        real = self._real(dest)
        if real not in self._stand_ins:
            return False
        if real in self._named or dest.endswith((certificates.SUFFIX, ".crt", ".key")):
            return True
        return any(fnmatch.fnmatchcase(real, pattern) for pattern in self._patterns)


def _link_neighbours(folder: str, directory: str) -> None:
    taken = set(os.listdir(directory))
    try:
        for name in set(os.listdir(folder)) - taken:
            os.symlink(os.path.join(folder, name), os.path.join(directory, name))
    except OSError as error:
        raise CheckError(f"{folder}: cannot be copied for the check: {error.strerror}") from error
