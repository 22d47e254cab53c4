"""Reads the owner and mode that rsyslog.conf gives to logs. ``action()`` does not inherit them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

_ACCESS = re.compile(
    r"^[ \t]*\$((?:File|Dir)(?:CreateMode|(?:Owner|Group)(?:Num)?))[ \t]+([\w.-]+)", re.I | re.M
)
_INCLUDE = re.compile(r"^[ \t]*(?:\$IncludeConfig|include\()", re.I | re.M)


def file_parameters(conf: str, extra_lines: Iterable[str]) -> dict[str, str]:
    """Return the parameters of omfile for the directives of ``conf``, except those of ``extra_lines``."""
    try:
        before, *after = _INCLUDE.split(Path(conf).read_text("utf-8", "replace"), maxsplit=1)
    except OSError:
        before, after = "$FileCreateMode 0640", []
    # The value at the include wins; without one, the first that the host's own logs get.
    directives = [*reversed(_ACCESS.findall("".join(after))), *_ACCESS.findall(before)]
    extra = " ".join(extra_lines).lower()
    return {
        name.lower(): value for name, value in directives if name.lower().removesuffix("num") not in extra
    }
