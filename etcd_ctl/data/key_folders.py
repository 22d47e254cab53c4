"""Finds the files of a folder that `apply` reads, and the files and subfolders that it skips."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

from etcd_client.errors import InputError
from etcd_common import limits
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
    seen: int = 0

    def count(self, paths: int) -> None:
        """Add ``paths`` to the number of files and directories seen. Raises OSError if that exceeds the
        limit.
        """
        self.seen += paths
        limits.check_count(self.top, self.seen)

    def name_hash(self, path: Path) -> str:
        """Return a hash of a file's or subdirectory's path, taken relative to the directory that
        `apply` reads.

        `apply` saves these hashes in the store to remember which files and subdirectories it has skipped.
        """
        return hash_of(os.fsencode(path.relative_to(self.top)))

    def key_folder(self, folder: Path) -> bytes:
        """Return what a subfolder adds to the prefix of its keys."""
        return b"".join(os.fsencode(name) + b"/" for name in folder.relative_to(self.top).parts)


def list_files(
    path: Path,
    suffixes: Collection[str],
    *,
    recursive: bool,
    is_excluded: Callable[[bytes], bool] = lambda key_folder: False,
) -> Listing:
    """List a folder, or a single file. Raises InputError if no file can be read, and past a limit.

    is_excluded: gets the `key_folder` of each subfolder, and tells whether to leave it out.
    """
    if not path.is_dir():
        return Listing(path.parent, [path])
    listing = Listing(path)
    try:
        _add_folder(listing, path, suffixes, is_excluded, recursive=recursive)
        limits.check_sizes(path, listing.files)
    except OSError as error:
        raise InputError(f"{error.filename}: {error.strerror}") from None
    if not listing.files:
        hint = "; subdirectories need --recursive" if listing.unread_folders and not recursive else ""
        raise InputError(f"{path}: expected files with the suffix {', '.join(suffixes)}{hint}")
    return listing


def _add_folder(
    listing: Listing,
    folder: Path,
    suffixes: Collection[str],
    is_excluded: Callable[[bytes], bool],
    *,
    recursive: bool,
) -> None:
    with os.scandir(folder) as entries:  # They know their types, which saves a system call for each file.
        are_plain = {
            each.name: each.is_file(follow_symlinks=False) for each in entries if each.name != ".git"
        }
    listing.count(len(are_plain))
    for name, is_plain in sorted(are_plain.items()):
        path, files_before = folder / name, len(listing.files)
        is_folder, exists = not is_plain and path.is_dir(), is_plain or path.exists()
        if is_folder and is_excluded(listing.key_folder(path)):
            continue
        if path.name.startswith(".") and (recursive or is_folder or not path.suffix):
            listing.skipped[path] = "it is hidden"
        elif is_folder and recursive and not path.is_symlink():
            _add_folder(listing, path, suffixes, is_excluded, recursive=True)
        elif is_folder:
            reason = (
                "links to directories are not followed" if recursive else "subdirectories need --recursive"
            )
            below = sorted(islice(_files_below(path), limits.MAX_FILES + 1))
            listing.count(len(below))
            listing.skipped |= dict.fromkeys(below or [path], reason)
        elif exists and not (is_plain or path.is_file()):
            listing.skipped[path] = "it is no regular file"
        elif path.suffix[1:].lower() in suffixes:
            listing.files.append(path)
        else:
            listing.skipped[path] = f"expected the suffix {', '.join(suffixes)}"
        # A broken link may have led to a folder.
        if (is_folder or not exists) and len(listing.files) == files_before:
            listing.unread_folders.append(path)


def is_emptied(folder: Path) -> bool:
    """Whether a directory on disk has at least one file, and all its files are placeholders such
    as `.gitkeep`.

    Such a directory was emptied on purpose, unlike a git submodule that is not checked out, which has no
    files at all.
    """
    names = [path.name for path in _files_below(folder)]
    return bool(names) and all(_PLACEHOLDER.fullmatch(name) for name in names)


def _files_below(folder: Path) -> Iterator[Path]:
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if name != ".git"]
        yield from (Path(parent, name) for name in names)
