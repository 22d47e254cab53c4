"""The patterns of keys that ``gets`` and ``getvs`` take: those of Go's path.Match. Pure."""

from __future__ import annotations

import re
from functools import lru_cache

from etcd_agent.errors import RenderError

_MEMBER = r"(?:[^\]\\-]|\\.)"
_RANGE = re.compile(rf"({_MEMBER})(?:-({_MEMBER}))?", re.DOTALL)
_TERM = re.compile(rf"\[(\^?+)((?:{_MEMBER}(?:-{_MEMBER})?)+)\]|\\?.", re.DOTALL)


def path_match(key: str, pattern: str) -> bool:
    """``*`` and ``?`` stop at a slash; ``[a-c]`` and ``[^a-c]`` are sets; a backslash escapes a character.

    Raises RenderError for a malformed pattern.
    """
    return _compiled(pattern).match(key) is not None


@lru_cache(maxsize=1024)
def _compiled(pattern: str) -> re.Pattern[str]:
    chunks = [""]  # what stands between the stars
    for term in _TERM.finditer(pattern):
        if term[0] in ("[", "\\"):
            raise RenderError(f"the pattern {pattern!r} is malformed at character {term.start() + 1}")
        if term[0] == "*":
            chunks.append("")
        elif term[2]:
            ends = [(low[-1], (high or low)[-1]) for low, high in _RANGE.findall(term[2])]
            members = "".join(f"{re.escape(low)}-{re.escape(high)}" for low, high in ends if low <= high)
            chunks[-1] += f"[{term[1]}{members}]" if members else "." if term[1] else "(?!)"
        else:
            chunks[-1] += "[^/]" if term[0] == "?" else re.escape(term[0][-1])
    chunks[-1] += r"\Z"
    # Each chunk stays at its first match, as in Go, so many stars do not multiply the time.
    return re.compile(chunks[0] + "".join(f"(?>[^/]*?{chunk})" for chunk in chunks[1:]), re.DOTALL)
