"""How the files of a folder become keys with the same bytes. `apply --files`, `export` and `adopt` share it.

A file's name is its path below the folder. A symbolic link to another file of the folder becomes the value
`etcd-py-link: NAME` (docs/adr/0053-whole-files.md). The keys of ``DECLARATIONS`` say something about the
files, and no host writes them.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote, unquote_to_bytes

from etcd_common import expected_answers, limits

EXECUTABLE, PRIVATE = ".executable", ".private"
"""Lists of names. The first stands for the files' modes, so only the second is a file in git."""
DECLARATIONS = (EXECUTABLE, PRIVATE, expected_answers.NAME)
_MOST_NAME_BYTES = 240
"""The agent writes each file under a longer name first."""
_LINK = b"etcd-py-link: "
_README = re.compile(r"(?i)readme(\.(md|txt|rst|adoc))?")
_BACKUP = re.compile(r"(?s).*(~|\.(bak|orig|rej|swp|dpkg-\w+|ucf-\w+|rpm(new|save|orig)))|#.*#")
_OF_TOOLS = {
    "git": re.compile(r"\.(git(ignore|attributes|modules|keep|-crypt|-blame-ignore-revs)?|keep|mailmap)"),
    "an editor": re.compile(r"(?s)\.(editorconfig|idea|vscode|DS_Store|#.*|_.*|.*\.sw[a-p])"),
    "a pipeline": re.compile(
        r"\.(github|gitlab|gitea|forgejo|circleci|buildkite|woodpecker"
        r"|(gitlab-ci|woodpecker|drone|travis|pre-commit-config|sops)\.ya?ml)"
    ),
}
_RESERVED = re.compile(r"(?is)|\.|\.\.|\.git|\..*\.etcd-py-agent")
"""The last is the name under which the agent writes a file first."""
_PUBLIC_KEY = re.compile(rb"-----BEGIN [A-Z0-9 ]{0,30}(PUBLIC KEY|CERTIFICATE)")
_PRIVATE_KEY = re.compile(rb"-----BEGIN [A-Z0-9 ]{0,30}PRIVATE KEY")
# PKCS #1, #8 and #12 and SEC 1 are sequences that begin with a small version. Certificates have none there.
_DER_PRIVATE_KEY = re.compile(rb"\x30(?:[\x20-\x7f]|\x81.|\x82..)\x02\x01[\0\1\3][\x02\x04\x30]", re.DOTALL)
_KEY_SUFFIXES = (".key", ".p12", ".pfx", ".jks")


def link_value(target: str) -> bytes:
    """Return the value of a link to the file of this name."""
    return _LINK + os.fsencode(target)


def link_target(value: bytes) -> str | None:
    """Return the name of the file that a value links to; None for the content of a file."""
    return os.fsdecode(value.removeprefix(_LINK)) if value.startswith(_LINK) else None


def list_value(names: Iterable[str]) -> bytes:
    """Encode file names as the value of a key: sorted, one per line, with unusual characters escaped as in a
    URL.
    """
    return "".join(f"{quote(os.fsencode(name))}\n" for name in sorted(names)).encode()


def names_in(value: bytes) -> set[str]:
    """Decode the file names in a key's value that `list_value` has made."""
    return {os.fsdecode(unquote_to_bytes(line.strip())) for line in value.splitlines() if line.strip()}


def has_private_key(name: str, content: bytes) -> bool:
    """Whether a file has a private key in PEM or DER, or the name of a file for keys and no public key."""
    is_named_so = name.endswith(_KEY_SUFFIXES) and not _PUBLIC_KEY.search(content)
    return is_named_so or has_pem_private_key(content) or is_der_private_key(content)


def is_der_private_key(content: bytes) -> bool:
    return _DER_PRIVATE_KEY.match(content) is not None


def has_pem_private_key(content: bytes) -> bool:
    return _PRIVATE_KEY.search(content) is not None


def name_fault(name: str) -> str:
    """Return why no file below a folder may have this name, or ""."""
    for part in name.split("/"):
        if _RESERVED.fullmatch(part) or "\0" in part:
            return "expected a path without empty parts, and without ., .., .git and .*.etcd-py-agent"
        if len(os.fsencode(part)) > _MOST_NAME_BYTES:
            return f"expected at most {_MOST_NAME_BYTES} bytes in each part of the path"
    return ""


def leaves_folder(folder: str, name: str) -> bool:
    """Whether the name, or a subfolder in the name, is a symbolic link on this machine."""
    return os.path.realpath(f"{folder}/{name}") != os.path.join(os.path.realpath(folder), name)


@dataclass(slots=True)
class Files:
    """The values of a folder's files by name, and the reasons for the names without a value.

    ``skipped`` are left out by rule. ``unusable`` would be missed, but cannot become keys. ``private``
    are the files with content that other users may not read.
    """

    values: dict[str, bytes] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)
    unusable: dict[str, str] = field(default_factory=dict)
    excluded: list[str] = field(default_factory=list)
    empty_folders: list[str] = field(default_factory=list)
    executable: set[str] = field(default_factory=set)
    private: set[str] = field(default_factory=set)


def read_files(path: Path, is_excluded: Callable[[str], bool] = lambda name: False) -> Files:
    """Read a folder with its subfolders, or a single file. Raises OSError, also past a limit.

    Excluded files and subfolders are not opened, and count for no limit.
    """
    files = Files()
    if path.is_dir():
        regular, links = _list_folder(files, path, is_excluded)
    elif is_excluded(path.name):
        return Files(excluded=[path.name])
    else:
        regular, links = {path.name: str(path)}, {}
    sizes = {}
    for name, file in regular.items():
        status = os.stat(file)
        if fault := name_fault(name) or limits.file_fault(status):
            files.unusable[name] = fault
        elif name == EXECUTABLE:
            files.unusable[name] = "that name is reserved for the list of executable files"
        else:
            sizes[name] = status.st_size
            if status.st_mode & stat.S_IXUSR and name not in DECLARATIONS:
                files.executable.add(name)
            if status.st_size and not status.st_mode & stat.S_IROTH and name not in DECLARATIONS:
                files.private.add(name)
    limits.check_total(path, sum(sizes.values()))
    for name in sizes:
        with open(regular[name], "rb", buffering=0) as opened:
            content = opened.read()
        if link_target(content) is None:
            files.values[name] = content
        else:
            files.unusable[name] = f"it begins with {_LINK.decode()!r}, which marks a link"
    for name, link in links.items():
        target = os.path.relpath(os.path.realpath(link), os.path.realpath(path))
        is_left_alone = is_excluded(target) and not name_fault(target) and os.path.isfile(link)
        if (target in files.values or is_left_alone) and not name_fault(name):
            files.values[name] = link_value(target)
        else:
            text = f"it is a link to {os.readlink(link)}; expected a link to a file of this directory"
            files.unusable[name] = name_fault(name) or text
    files.values = dict(sorted(files.values.items()))
    return files


def _list_folder(
    files: Files, top: Path, is_excluded: Callable[[str], bool]
) -> tuple[dict[str, str], dict[str, str]]:
    """Walk the directory `top`, and return two maps from relative name to path: of files, and of symbolic
    links.

    Excluded and skipped entries and empty directories are recorded in `files`.
    """
    regular: dict[str, str] = {}
    links: dict[str, str] = {}
    folders, count = [("", str(top))], 0
    while folders:
        above, folder = folders.pop()
        is_empty = True
        with os.scandir(folder) as entries:
            for entry in entries:
                name, is_empty = above + entry.name, False
                if entry.name == ".git":
                    continue
                if is_excluded(name):
                    files.excluded.append(name)
                    continue
                limits.check_count(top, count := count + 1)
                if reason := _reason_to_skip(entry.name):
                    files.skipped[name] = reason
                elif entry.is_symlink():
                    links[name] = entry.path
                elif entry.is_dir():
                    folders.append((f"{name}/", entry.path))
                else:
                    regular[name] = entry.path
        if above and is_empty:
            files.empty_folders.append(above.rstrip("/"))
    files.skipped = dict(sorted(files.skipped.items()))
    return dict(sorted(regular.items())), dict(sorted(links.items()))


def tool_of(name: str) -> str:
    """Return the kind of tool to which a hidden file or directory of this name belongs; "" if none
    is known.
    """
    return next((tool for tool, pattern in _OF_TOOLS.items() if pattern.fullmatch(name)), "")


def _reason_to_skip(name: str) -> str:
    if tool := tool_of(name):
        return f"it belongs to {tool}"
    if _README.fullmatch(name):
        return "it is a README"
    return "it is a backup" if _BACKUP.fullmatch(name) else ""
