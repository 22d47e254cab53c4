"""Reads the global directives of logrotate.conf, which hold for the entries of included files."""

from __future__ import annotations

import os
import re
from pathlib import Path

_SCRIPT = re.compile(
    r"^[ \t]*(?:(?:first|last)action|(?:pre|post)rotate|preremove)\b.*?^[ \t]*endscript\b",
    re.MULTILINE | re.DOTALL,
)
_COMMENT = re.compile(r"^[ \t]*#.*", re.MULTILINE)
_ENTRY = re.compile(r"""^[ \t]*[/"'~][^}]*\}""", re.MULTILINE)


def global_directives(conf: str, dest: str) -> str:
    """Return the directives that ``conf`` has before it includes ``dest``; "" if it does not include it."""
    wanted = {os.path.realpath(dest), os.path.realpath(os.path.dirname(dest))}
    directives: list[str] = []
    for line in _global_lines(conf):
        words = line.split()
        if words[:1] != ["include"]:
            directives.append(f"{line}\n")
        elif os.path.realpath(words[-1]) in wanted:
            return "".join(directives)
    return ""


def included_beside(conf: str, dest: str) -> list[Path]:
    """Return the files in the folder of ``dest``, if ``conf`` includes that folder."""
    folder = os.path.realpath(os.path.dirname(dest))
    for words in map(str.split, _global_lines(conf)):
        if words[:1] == ["include"] and os.path.realpath(words[-1]) == folder:
            return [path for path in Path(folder).glob("[!.]*") if path.is_file()]
    return []


def _global_lines(conf: str) -> list[str]:
    try:
        text = Path(conf).read_text("utf-8", "replace")
    except OSError:
        return []
    return _ENTRY.sub("", _SCRIPT.sub("", _COMMENT.sub("", text))).splitlines()
