"""Copies nginx's configuration with the staged files in it, for its check. The real one is not changed.

A staged snippet can only be checked as part of the whole. Each file is copied, with its includes pointing at
the copies. Where a directive names a staged file, such as a certificate, its key or a file of passwords, the
copy names a copy of the staged one, and a missing file for one that is being removed. The other entries of
the configuration folder become symlinks, so that relative paths work.
This needs no privileges and no mounts.
"""

from __future__ import annotations

import fnmatch
import os
import re
import shutil
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from etcd_agent import CheckError, Staged

from ..common import certificates, resolver
from . import access, fields, grammar, inclusion
from .configuration import Configuration, File, real_paths
from .grammar import Edit
from .invocation import Invocation
from .scratch import Scratch

_USUAL = Invocation(fields.BINARY)
_VARIABLE = re.compile(r"\$\{\w+\}|\$\w+")
_DUMPED = re.compile(r"^# configuration file (.*):$", re.MULTILINE)
# Their argument is a path, even if it does not look like one.
_NAMES_FILE = re.compile(r"ssl_|_file\Z|\Ainclude\Z")


@dataclass(slots=True)
class Tree:
    """The copy: ``main`` is for ``nginx -c``, and ``scratch`` has the paths that nginx writes.

    ``originals`` maps each copy to its real file.
    ``to_include`` has the staged files that have no effect unless nginx includes them, with their copies.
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


def copy_tree(conf: str, staged: Staged, directory: str, invocation: Invocation = _USUAL) -> Tree:
    """Copy the configuration whose main file is ``conf`` into the empty ``directory``.

    Raises CheckError if a file cannot be read or includes itself.
    """
    contents = {file.dest: Path(file.path).read_bytes() for file in staged.files}
    configuration = Configuration(conf, contents, staged.removed)
    copies = {
        real: os.path.join(directory, f"etcd-py-agent-{number}.conf" if number else os.path.basename(conf))
        for number, real in enumerate(configuration.files)
    }
    scratch_folder = os.path.join(directory, "etcd-py-agent.scratch")
    os.mkdir(scratch_folder)
    scratch = Scratch(configuration, invocation, scratch_folder)
    tree = Tree(copies[configuration.main.real], configuration, scratch)
    data = _DataFiles(configuration, staged, copies, scratch_folder)
    for real, file in configuration.files.items():
        text = grammar.edited(file.text, [*_includes(file, copies), *data.edits(file), *scratch.edits[file]])
        Path(copies[real]).write_bytes(text.encode(errors="surrogateescape"))
        tree.originals[copies[real]] = file.path
    tree.originals |= data.originals
    for dest, content in contents.items():
        if inclusion.servers_key(content) is not None:
            continue  # one site without its include must not stop the servers of the others
        if content.startswith(resolver.HEADER) or not data.is_used(dest):
            tree.to_include[dest] = copies.get(data.real(dest))
    _link_neighbours(configuration.folder, directory)
    return tree


def _includes(file: File, copies: dict[str, str]) -> Iterator[Edit]:
    """Each ``include`` becomes includes of the copies. All lines keep their numbers."""
    for statement, included in file.includes.items():
        lines = " ".join(f"include {grammar.quoted(copies[each.real])};" for each in included)
        yield (
            statement.start,
            statement.end,
            lines + "\n" * file.text.count("\n", statement.start, statement.end),
        )


class _DataFiles:
    """The staged and removed files that are not included, and the directives that name them."""

    def __init__(
        self, configuration: Configuration, staged: Staged, included: Collection[str], folder: str
    ) -> None:
        self._configuration = configuration
        self.real = real_paths()
        stand_ins = certificates.stand_ins(staged, suffixes=("",))
        self._stand_ins = {
            self.real(dest): path for dest, path in stand_ins.items() if self.real(dest) not in included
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
                real = self.real(self._configuration.path(word.text))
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
        real = self.real(dest)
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
