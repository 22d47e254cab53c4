"""The patterns of keys that ``gets`` and ``getvs`` take: those of Go's path.Match. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from itertools import islice

from etcd_agent.errors import RenderError

_MEMBER = r"(?:[^\]\\-]|\\.)"
_RANGE = re.compile(rf"({_MEMBER})(?:-({_MEMBER}))?", re.DOTALL)
_TERM = re.compile(rf"\[(\^?+)((?:{_MEMBER}(?:-{_MEMBER})?)+)\]|\\?.", re.DOTALL)


def path_match(key: str, pattern: str) -> bool:
    """Whether the key matches the pattern.

    ``*`` and ``?`` stop at a slash; ``[a-c]`` and ``[^a-c]`` are sets; a backslash escapes a character.

    Raises RenderError for a malformed pattern.
    """
    return matcher(pattern)(key)


@lru_cache(maxsize=256)
def matcher(pattern: str) -> Callable[[str], bool]:
    """``path_match`` for one pattern."""
    head = literals(pattern)[0]
    # Patterns in a loop usually differ only before the first wildcard, and compiling is slow.
    rest = _compiled("".join(term[0] for term in islice(_TERM.finditer(pattern), len(head), None)))
    return lambda key: key.startswith(head) and rest.match(key, len(head)) is not None


def literals(pattern: str) -> list[str]:
    """The texts before, between and after the wildcards. Raises RenderError for a malformed pattern."""
    texts = [""]
    for term in _TERM.finditer(pattern):
        if term[0] in ("[", "\\"):
            raise RenderError(f"the pattern {pattern!r} is malformed at character {term.start() + 1}")
        if term[0] in ("*", "?") or term[2]:
            texts.append("")
        else:
            texts[-1] += term[0][-1]
    return texts


def escaped(text: str) -> str:
    """The pattern that matches only ``text``."""
    return re.sub(r"[*?[\\]", r"\\\g<0>", text)


@lru_cache(maxsize=1024)
def _compiled(pattern: str) -> re.Pattern[str]:
    chunks = [""]  # what stands between the stars
    for term in _TERM.finditer(pattern):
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
