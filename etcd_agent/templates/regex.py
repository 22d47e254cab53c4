"""The functions of templates for regular expressions, with the syntax and the results of Go's regexp. Pure.

RE2 takes a time proportional to the length of the text, whatever a key contains.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import Any

from etcd_agent.errors import RenderError

_REFERENCE = re.compile(r"\$(?:(\$)|(\w+)|\{(\w+)\})")


@lru_cache(maxsize=256)
def _compiled(pattern: str) -> Any:
    """Compile a pattern with RE2. Raises RenderError."""
    import re2  # Most templates do not need it.

    options = re2.Options()
    options.log_errors = False
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        # The rest of the text quotes the pattern, which may be the value of a key.
        reason = error.args[0].decode(errors="replace").partition(":")[0]
        raise RenderError(f"regular expression: {reason}") from None


def _matches(pattern: str, text: str) -> Iterator[Any]:
    """All matches, except an empty one directly after another, as in Go."""
    last_end = -1
    for match in _compiled(pattern).finditer(text):
        if match.end() != last_end:
            yield match
        last_end = match.end()


def _groups(match: Any) -> list[str]:
    return [] if match is None else [match[0], *match.groups("")]


def _find_groups(pattern: str, text: str) -> list[str]:
    return _groups(_compiled(pattern).search(text))


def _replace_all(pattern: str, text: str, replacement: str) -> str:
    """``$1``, ``${1}`` and ``$name`` in the replacement stand for groups, ``$$`` for a dollar sign."""

    def expanded(match: Any) -> str:
        known = match.groupdict("") | {str(at): each for at, each in enumerate(_groups(match))}
        return _REFERENCE.sub(lambda found: found[1] or known.get(found[2] or found[3], ""), replacement)

    parts, end = [], 0
    for match in _matches(pattern, text):
        parts += [text[end : match.start()], expanded(match)]
        end = match.end()
    return "".join(parts) + text[end:]


def _split(pattern: str, text: str) -> list[str]:
    parts, end = [], 0
    for match in _matches(pattern, text):
        if match.end() > 0 and match.start() < len(text):
            parts.append(text[end : match.start()])
            end = match.end()
    return [*parts, text[end:]]


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "regexFind": lambda pattern, text: "".join(_find_groups(pattern, text)[:1]),
    "regexFindAll": lambda pattern, text: [match[0] for match in _matches(pattern, text)],
    "regexGroups": _find_groups,
    "regexMatch": lambda pattern, text: bool(_find_groups(pattern, text)),
    "regexQuoteMeta": lambda text: re.sub(r"[\\.+*?()|\[\]{}^$]", r"\\\g<0>", text),
    "regexReplaceAll": _replace_all,
    "regexSplit": _split,
}
