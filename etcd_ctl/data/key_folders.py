"""Finds the files of a folder that `apply` reads, and the files and subfolders that it skips."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from etcd_client.errors import InputError
from etcd_ctl.data.apply_record import hash_of

_PLACEHOLDER = re.compile(r"(?i)\.(git)?keep|\.gitignore|readme(\.\w+)?")


@dataclass(slots=True)
class Listing:
    """The files below ``top``. ``skipped`` has the reason for each path that is not read."""

    top: Path
    files: list[Path] = field(default_factory=list)
    skipped: dict[Path, str] = field(default_factory=dict)
    unread_folders: list[Path] = field(default_factory=list)
    """The subfolders of which no file is read, such as a submodule that is not checked out."""

    def name_hash(self, path: Path) -> str:
        """Return what stands for a path in the record of the apply."""
        return hash_of(os.fsencode(path.relative_to(self.top)))

    def key_folder(self, folder: Path) -> bytes:
        """Return what a subfolder adds to the prefix of its keys."""
        return b"".join(os.fsencode(name) + b"/" for name in folder.relative_to(self.top).parts)


def list_files(path: Path, suffixes: Collection[str], *, recursive: bool) -> Listing:
    """List a folder, or a single file. Raises InputError if no file can be read."""
    if not path.is_dir():
        return Listing(path.parent, [path])
    listing = Listing(path)
    try:
        _add_folder(listing, path, suffixes, recursive=recursive)
    except OSError as error:
        raise InputError(f"{error.filename}: {error.strerror}") from None
    if not listing.files:
        hint = "; subfolders need --recursive" if listing.unread_folders and not recursive else ""
        raise InputError(f"{path}: expected files with the suffix {', '.join(suffixes)}{hint}")
    return listing


def _add_folder(listing: Listing, folder: Path, suffixes: Collection[str], *, recursive: bool) -> None:
    for path in sorted(folder.iterdir()):
        if path.name == ".git":
            continue
        is_folder, files_before = path.is_dir(), len(listing.files)
        if path.name.startswith(".") and (recursive or is_folder or not path.suffix):
            listing.skipped[path] = "it is hidden"
        elif is_folder and recursive and not path.is_symlink():
            _add_folder(listing, path, suffixes, recursive=True)
        elif is_folder:
            reason = "links to folders are not followed" if recursive else "subfolders need --recursive"
            listing.skipped |= dict.fromkeys(sorted(_files_below(path)) or [path], reason)
        elif path.suffix[1:].lower() in suffixes:
            listing.files.append(path)
        else:
            listing.skipped[path] = f"expected the suffix {', '.join(suffixes)}"
        # A broken link may have led to a folder.
        if (is_folder or not path.exists()) and len(listing.files) == files_before:
            listing.unread_folders.append(path)


def is_emptied(folder: Path) -> bool:
    """Whether a folder has only what keeps it in git. A submodule that is not checked out has nothing."""
    names = [path.name for path in _files_below(folder)]
    return bool(names) and all(_PLACEHOLDER.fullmatch(name) for name in names)


def _files_below(folder: Path) -> Iterator[Path]:
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if name != ".git"]
        yield from (Path(parent, name) for name in names)
