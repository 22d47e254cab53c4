"""How the files of a folder become keys with the same bytes. `apply --files`, `export` and `adopt` share it.

A file's name is its path below the folder. A symbolic link to another file of the folder becomes the value
`etcd-py-link: NAME` (docs/adr/0053-whole-files.md).
"""

from __future__ import annotations

import os
import re
import stat
from dataclasses import dataclass, field
from pathlib import Path

MOST_FILE_BYTES = 32 << 20
_MOST_NAME_BYTES = 240
"""The agent writes each file under a longer name first."""
_LINK = b"etcd-py-link: "
_README = re.compile(r"(?i)readme(\.(md|txt|rst|adoc))?")
_BACKUP = re.compile(r"(?s).*(~|\.(bak|orig|rej|swp|dpkg-\w+|ucf-\w+|rpm(new|save|orig)))|#.*#")
_PUBLIC_KEY = re.compile(rb"-----BEGIN [A-Z0-9 ]{0,30}(PUBLIC KEY|CERTIFICATE)")
_PRIVATE_KEY = re.compile(rb"-----BEGIN [A-Z0-9 ]{0,30}PRIVATE KEY")
_KEY_SUFFIXES = (".key", ".p12", ".pfx", ".jks")


def link_value(target: str) -> bytes:
    """Return the value of a link to the file of this name."""
    return _LINK + os.fsencode(target)


def link_target(value: bytes) -> str | None:
    """Return the name of the file that a value links to; None for the content of a file."""
    return os.fsdecode(value.removeprefix(_LINK)) if value.startswith(_LINK) else None


def has_private_key(name: str, content: bytes) -> bool:
    """Whether a file has a private key in PEM, or the name of a file for keys and no public key."""
    return has_pem_private_key(content) or (name.endswith(_KEY_SUFFIXES) and not _PUBLIC_KEY.search(content))


def has_pem_private_key(content: bytes) -> bool:
    return _PRIVATE_KEY.search(content) is not None


def name_fault(name: str) -> str:
    """Return why no file below a folder may have this name, or ""."""
    for part in name.split("/"):
        if not part or part.startswith(".") or "\0" in part:
            return "expected a path without empty parts, and without parts that begin with a dot"
        if len(os.fsencode(part)) > _MOST_NAME_BYTES:
            return f"expected at most {_MOST_NAME_BYTES} bytes in each part of the path"
    return ""


def leaves_folder(folder: str, name: str) -> bool:
    """Whether the name, or a subfolder in the name, is a symbolic link on this machine."""
    return os.path.realpath(f"{folder}/{name}") != os.path.join(os.path.realpath(folder), name)


@dataclass(slots=True)
class Files:
    """The values of a folder's files by name, and the reasons for the names without a value.

    ``skipped`` are left out by rule. ``unusable`` would be missed, but cannot become keys.
    """

    values: dict[str, bytes] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)
    unusable: dict[str, str] = field(default_factory=dict)
    empty_folders: list[str] = field(default_factory=list)


def read_files(path: Path) -> Files:
    """Read a folder with its subfolders, or a single file. Raises OSError."""
    files, links = Files(), dict[str, Path]()
    if not path.is_dir():
        _add_file(files, path.name, path)
        return files
    folders = [("", path)]
    while folders:
        above, folder = folders.pop()
        entries = sorted(folder.iterdir())
        files.empty_folders += [above.rstrip("/")] if above and not entries else []
        for entry in (each for each in entries if each.name != ".git"):
            name = above + entry.name
            if reason := _reason_to_skip(entry.name):
                files.skipped[name] = reason
            elif entry.is_symlink():
                links[name] = entry
            elif entry.is_dir():
                folders.append((f"{name}/", entry))
            else:
                _add_file(files, name, entry)
    for name, link in links.items():
        target = os.path.relpath(os.path.realpath(link), os.path.realpath(path))
        if target in files.values and not name_fault(name):
            files.values[name] = link_value(target)
        else:
            text = f"it is a link to {os.readlink(link)}; expected a link to a file of this folder"
            files.unusable[name] = name_fault(name) or text
    files.values = dict(sorted(files.values.items()))
    return files


def _reason_to_skip(name: str) -> str:
    if name.startswith("."):
        return "it is hidden"
    if _README.fullmatch(name):
        return "it is a README"
    return "it is a backup" if _BACKUP.fullmatch(name) else ""


def _add_file(files: Files, name: str, path: Path) -> None:
    status = path.stat()
    if fault := name_fault(name):
        files.unusable[name] = fault
    elif not stat.S_ISREG(status.st_mode):
        files.unusable[name] = "it is no regular file"
    elif status.st_size > MOST_FILE_BYTES:
        files.unusable[name] = f"expected at most {MOST_FILE_BYTES >> 20} MiB"
    elif link_target(content := path.read_bytes()) is not None:
        files.unusable[name] = f"it begins with {_LINK.decode()!r}, which marks a link"
    else:
        files.values[name] = content
