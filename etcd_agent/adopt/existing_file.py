"""What ``init`` does for a destination that exists: a lasting copy, and a list of what would be lost."""

from __future__ import annotations

import itertools
import os
import re
from contextlib import ExitStack
from pathlib import Path

from etcd_agent.adopt.settings_files import make_folder
from etcd_agent.disk.files import FileSystem
from etcd_agent.model.results import FileState
from etcd_common.display.sizes import counted

# Strict, because a line without a name may be a secret, such as one of base64 or of pgpass.
_SETTING = re.compile(r"""\s*(?:export\s+|-\s+)?["']?([A-Za-z_][\w.-]*)["']?\s*(?:=>?\s*[^=\s]|:(?:\s|\Z))""")
_MEMBER = re.compile(r'[{,]\s*"([A-Za-z_][\w.-]*)"\s*:')
_NO_SETTING = re.compile(r"\s*(?:[#;].*|//.*|\W*)")
_SHELL_ASSIGNMENT = re.compile(r"\s*(?:export\s+)?\w+=")
_QUOTED_OR_COMMENT = re.compile(r"""\\.|'[^']*'?|"(?:[^"\\]|\\.)*"?|\s#.*""")
_FURTHER_VARIABLE = re.compile(r"[\s;]([A-Z_][A-Z0-9_]*)=[^=\s]")
_DOTTED_YAML = re.compile(r"(\w+(?:\.\w+)+): ")
_MOST_NAMES = 20


def keep_copy(confdir: str, dest: str, state: FileState, undo: ExitStack) -> str:
    """Copy a file to where nothing removes it, unless an equal copy exists. Returns the copy's path.

    The generations in the state folder would not do: a few changes replace them. Raises FilesError.
    """
    files, top = FileSystem(), Path(confdir, "originals")
    for number in itertools.count(1):
        copy = f"{top}{dest}.{number}"
        if (earlier := files.read(copy)) is None:
            break
        if earlier.content == state.content:
            return copy
    make_folder(Path(copy).parent, undo, mode=0o700)
    files.write_private(copy, state.content)
    undo.callback(os.unlink, copy)
    return copy


def losses(old: bytes, new: bytes) -> str:
    """Name the settings that only ``old`` has, and count its other lost lines; "" if nothing is lost.

    The result has no value. A setting that gets another value is not lost: that is what its key is for.
    """
    old_lines, new_lines = (content.decode("utf-8-sig", "replace").splitlines() for content in (old, new))
    kept_lines = {line.strip() for line in new_lines}
    kept_names = {name for line in new_lines for name in _names(line)}
    # Spring reads a name with dots like nested names.
    dotted = filter(None, map(_DOTTED_YAML.match, new_lines))
    kept_names |= {part for found in dotted for part in found[1].split(".")}
    gone = [line for line in old_lines if line.strip() not in kept_lines and not _NO_SETTING.fullmatch(line)]
    names = list(dict.fromkeys(name for line in gone for name in _names(line) if name not in kept_names))
    parts = names[:_MOST_NAMES]
    if len(names) > _MOST_NAMES:
        parts.append(counted(len(names) - _MOST_NAMES, "more setting"))
    if unnamed := sum(not _names(line) for line in gone):
        parts.append(counted(unnamed, "other line" if names else "line"))
    return ", ".join(parts)


def _names(line: str) -> list[str]:
    """Return the names that a line sets, in the usual formats of configuration files."""
    found = _SETTING.match(line)
    if found and _SHELL_ASSIGNMENT.match(line):
        return [found[1], *_FURTHER_VARIABLE.findall(_QUOTED_OR_COMMENT.sub("-", line))]
    return [found[1]] if found else _MEMBER.findall(line)
