"""Keeps ``nginx -t`` from changing the host, by giving it other paths to write to.

The test creates nginx's pid file, logs and folders, and hands the folders to the user of its workers. So in
the copy of the configuration these paths lead into a scratch folder. A path that the master could not write
stays as it is: the test then fails on it, as a reload would.
"""

from __future__ import annotations

import os
import stat
from collections import defaultdict

from . import access, grammar
from .configuration import Configuration, File
from .grammar import Edit, Statement
from .invocation import Invocation


class Scratch:
    """The changes that lead all of nginx's writes into ``folder``.

    ``edits`` are those of each file. ``directives`` is the argument for ``-g``. ``stand_ins`` maps each real
    path to the one in the folder.
    """

    def __init__(self, configuration: Configuration, invocation: Invocation, folder: str) -> None:
        self._invocation = invocation
        self._folder = folder
        self.stand_ins: dict[str, str] = {}
        self.edits: dict[File, set[Edit]] = defaultdict(set)
        given = grammar.statements(invocation.directives)
        self.directives = grammar.edited(invocation.directives, filter(None, map(self._edit, given)))
        directives = configuration.derived(access.real_directives)
        for directive in directives:
            if edit := self._edit(directive.statement):
                self.edits[directive.file].add(edit)
        for block, name, path in access.defaults(directives, invocation):
            if (stand_in := self._stand_in(path)) is None:
                continue
            line = f"{name} {grammar.quoted(stand_in)};"
            if block is None:
                self.directives += line
            else:
                self.edits[block.file].add((block.statement.end, block.statement.end, line))

    def _edit(self, statement: Statement) -> Edit | None:
        if statement.is_block or not statement.arguments or not access.written_as(statement.name):
            return None
        word = statement.words[1]
        is_opened_later = statement.name == "access_log" and "$" in word.text
        if is_opened_later or access.NO_PATH.match(word.text):
            return None
        stand_in = self._stand_in(self._invocation.path(word.text))
        return (word.start, word.end, grammar.quoted(stand_in)) if stand_in else None

    def _stand_in(self, path: str) -> str | None:
        """Return the path in the folder, which is the same for each use of a real path."""
        path = path.rstrip("/")
        if path not in self.stand_ins and self._could_write(path):
            self.stand_ins[path] = f"{self._folder}/{len(self.stand_ins)}.written"
            # nginx refuses a folder as a log or as its pid file.
            if os.path.isdir(path):
                os.mkdir(self.stand_ins[path])
        return self.stand_ins.get(path)

    def _could_write(self, path: str) -> bool:
        folder = os.path.dirname(path)
        if access.DEVICE.match(path):  # /dev/stdout is another file in each process
            return True
        if os.path.exists(path):
            return not os.path.isfile(path) or self._is_permitted(path)
        if os.path.isdir(folder):
            return self._is_permitted(folder)
        return folder in self.stand_ins  # nginx has just created it

    def _is_permitted(self, path: str) -> bool:
        user = self._invocation.user
        if user is None or user.uid == 0:
            return True
        status = os.stat(path)
        if status.st_uid == user.uid:
            return bool(status.st_mode & stat.S_IWUSR)
        is_member = status.st_gid in (user.gid, *user.groups)
        return bool(status.st_mode & (stat.S_IWGRP if is_member else stat.S_IWOTH))
