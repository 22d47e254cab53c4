"""Puts staged files among the neighbours of their destinations, without touching those folders.

A program resolves ``include mime.types`` or ``include ../common.conf`` from the folder of the file that it
checks. So the folder of each destination, and every folder above it, is rebuilt in a private place: it holds
the staged files, and a symbolic link to each other entry of the real folder. Unlike a temporary file beside
the destination, this needs no right to write there, keeps the file's name, and shows all staged files of a
resource together.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import os
import re
import shutil
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from etcd_agent.errors import FilesError

# A folder above that of a destination gets no links if it is larger: each check would pay for all of them.
_MOST_ABOVE = 1000
_PLAIN = re.compile(r"[A-Za-z0-9_.-]+")


@dataclass(frozen=True, slots=True)
class Tree:
    """A folder that has the staged files among their neighbours.

    ``paths``: the place of each staged file below ``root``, by destination. ``folders``: likewise for the
    folders above them, by real path.
    """

    root: str
    paths: Mapping[str, str]
    folders: Mapping[str, str] = field(default_factory=dict)

    def translate(self, text: str) -> str:
        """``text`` with the real paths in place of those in the tree."""
        for dest, path in self.paths.items():
            text = text.replace(path, dest)
        return text.replace(self.root, "")


@contextlib.contextmanager
def among_neighbours(root: str, staged: Mapping[str, str], removed: Iterable[str]) -> Iterator[Tree]:
    """The tree in the new folder ``root``, for the duration of the context. Raises FilesError.

    ``staged`` maps destinations to their staged files. The destinations ``removed`` are missing in the tree.
    """
    shutil.rmtree(root, ignore_errors=True)  # left by a kill
    try:
        try:
            tree = _build(root, staged, removed)
        except OSError as error:
            raise FilesError(f"{root}: the files for the check cannot be laid out: {error}") from error
        yield tree
    finally:
        shutil.rmtree(root, ignore_errors=True)


def _build(root: str, staged: Mapping[str, str], removed: Iterable[str]) -> Tree:
    os.mkdir(root, 0o700)
    folders = {"/": root}
    paths: dict[str, str] = {}
    own: set[str] = set()
    for dest, source in staged.items():
        above, name = os.path.split(_located(dest))
        own.add(above)
        paths[dest] = f"{_folder(folders, above)}/{name}"
        shutil.copyfile(source, paths[dest])
        os.chmod(paths[dest], 0o600)
    gone = set(map(_located, removed))
    for real, made in folders.items():
        for name in set(_names(real, None if real in own else _MOST_ABOVE)).difference(os.listdir(made)):
            if (path := os.path.join(real, name)) not in gone:
                os.symlink(path, f"{made}/{name}")
    return Tree(root, paths, folders)


def _located(dest: str) -> str:
    """The destination in its real folder, from which the kernel resolves ``..``."""
    above, name = os.path.split(dest)
    return os.path.join(os.path.realpath(above), name)


def _folder(folders: dict[str, str], real: str) -> str:
    """The counterpart of a real folder, made if necessary. Its path is safe in a shell command."""
    if real not in folders:
        above, name = os.path.split(real)
        within = _folder(folders, above)
        plain = name if _PLAIN.fullmatch(name) else hashlib.sha256(os.fsencode(name)).hexdigest()[:16]
        folders[real] = f"{within}/{plain}"
        os.mkdir(folders[real], 0o700)
        if plain != name:
            os.symlink(plain, f"{within}/{name}")
    return folders[real]


def _names(folder: str, most: int | None) -> list[str]:
    """The names in a folder; none if there are more than ``most``, or if it is missing or unreadable."""
    try:
        with os.scandir(folder) as entries:
            names = [each.name for each in itertools.islice(entries, None if most is None else most + 1)]
    except OSError:
        return []
    return names if most is None or len(names) <= most else []
