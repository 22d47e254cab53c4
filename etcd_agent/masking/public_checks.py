"""Tells anyone where a check has found an error, and of which kind, without a word of its output. Pure.

The output may quote a secret, and whoever writes keys can provoke that, as with an ``include`` of a sealed
file. A mask would not help, because its place in a text of the writer's choice confirms a guess. So the
summary consists only of a destination, the number of one of its lines, and a phrase from the list below.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from etcd_agent.errors import SEE_THE_LOG

# What nginx, HAProxy and the parsers of the usual formats say. The first phrase that is found counts,
# and "..." stands for any text.
_KINDS = (
    "the password file ... would be missing", "the password file ... would become empty",
    "the line has no hash of a password",
    "the server name ... would ignore the second site", "main file ... would be deleted",
    "unknown directive", "unknown keyword", "unknown option", "unknown log format", "unexpected end of file",
    "directive is not allowed here", "directive is not terminated", "directive is duplicate",
    "invalid number of arguments", "invalid parameter", "invalid value", "invalid port", "host not found",
    "could not resolve address", "unable to find required", "no such file or directory", "permission denied",
    "key values mismatch", "cannot load certificate key", "cannot load certificate", "address already in use",
    "syntax error", "parse error", "duplicate", "conflicting", "unexpected", "missing", "unknown", "invalid",
)  # fmt: skip
_QUOTED = re.compile(r""" ?(?:"[^"]*"|(?<!\w)'[^']*')""")
_LINE = r"""["']?(?::|,? (?:at |on )?line |\()([0-9]{1,7})\b"""
_ANY_LINE = re.compile(r"\bline:? ([0-9]{1,7})\b", re.IGNORECASE)


def summary(output: str, contents: Mapping[str, bytes], *, checked: str = "", kind: str = "") -> str:
    """Summarize a failed check as file, line and kind of error. The ``output`` itself may have secrets.

    ``contents`` has the new files by destination. ``checked`` is the destination if only one file was
    checked. Without ``kind``, the kind of error is looked for in the output.
    """
    unquoted = _QUOTED.sub("", output).lower()
    kind = kind or next((each for each in _KINDS if all(it in unquoted for it in each.split("..."))), "")
    place = _place(output, contents, checked)
    return f"check: {place}{': ' if place else ''}{kind or 'refused'}; {SEE_THE_LOG}"


def _place(output: str, contents: Mapping[str, bytes], checked: str) -> str:
    """Return where a check's ``output`` reports an error, as "FILE:LINE" or "FILE"; "" if that is unknown.

    FILE is a path in ``contents``, or ``checked`` if the check has looked at only that file. LINE is left out
    if the output may have copied the number from a file, where it could be a secret.
    """
    named = sorted(
        (dest for dest in contents if dest in output), key=lambda dest: (output.find(dest), -len(dest))
    )
    for dest in named:
        pattern = re.escape(dest) + _LINE
        if line := _line(re.compile(pattern), output, dest, contents):
            return f"{dest}:{line}"
    dest = checked or next(iter(named), "")
    line = _line(_ANY_LINE, output, dest, contents) if dest else 0
    return f"{dest}:{line}" if line else dest


def _line(pattern: re.Pattern[str], output: str, dest: str, contents: Mapping[str, bytes]) -> int:
    """Return the line number that ``pattern`` finds in a check's ``output``; 0 if there is no credible one.

    The file ``dest`` must have that many lines. The pattern must match in none of the files, ``contents``,
    because the output could then be quoting a secret.
    """
    found = pattern.search(output)
    if found is None or int(found[1]) > contents[dest].count(b"\n") + 1:
        return 0
    is_copied = any(pattern.search(content.decode(errors="replace")) for content in contents.values())
    return 0 if is_copied else int(found[1])
