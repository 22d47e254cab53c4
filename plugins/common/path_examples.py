"""Makes URL paths that match a regular expression of nginx or HAProxy, for a rehearsal to ask. Pure.

Python's own parser reads the expression. Each path is then tested, so a wrong guess only yields fewer paths.
"""

from __future__ import annotations

import re
from functools import lru_cache
from re import _parser  # type: ignore[attr-defined]
from typing import Any

_PLAIN_PATH = re.compile(r"(/\.?\w[\w.~-]*)+/?")
_MOST_CHARACTERS = 200


def matches(pattern: str, path: str, *, ignores_case: bool = False) -> bool:
    """Whether an nginx or HAProxy regular expression matches a URL path; False if Python cannot parse it."""
    try:
        return re.search(_in_python(pattern), path, re.IGNORECASE if ignores_case else 0) is not None
    except (re.error, OverflowError):
        return False


@lru_cache(maxsize=1024)
def paths_matching(pattern: str, folder: str = "") -> list[str]:
    """Return example URL paths that match a regular expression, at most one for each of its alternatives.

    They all lie below the URL path ``folder``. An alternative for which no example is found is left out.
    """
    try:
        examples = _examples(_parser.parse(_in_python(pattern)))
    except (re.error, OverflowError):
        return []
    found = []
    for text in examples:
        names = (text, f"/file{text}" if text[:1] in ".~" else f"/{text}", f"{text}env", f"/{text}")
        paths = (text, *(folder + name for name in names))
        plain = (it for it in paths if it.startswith(f"{folder}/") and _PLAIN_PATH.fullmatch(it))
        found += [it for it in plain if matches(pattern, it)][:1]
    return list(dict.fromkeys(found))


def _in_python(pattern: str) -> str:
    return re.sub(r"\(\?<(?=\w)", "(?P<", pattern)


def _examples(sequence: Any) -> list[str]:
    """Return example strings for a regular expression that Python's parser has split into ``sequence``.

    The first takes the first alternative of each element. Each further one varies a single element.
    """
    parts = [_choices(kind.name, argument) for kind, argument in sequence]
    first = [choices[0] for choices in parts]
    others = ([*first[:at], it, *first[at + 1 :]] for at, choices in enumerate(parts) for it in choices[1:])
    return ["".join(each)[:_MOST_CHARACTERS] for each in (first, *others)]


def _choices(kind: str, argument: Any) -> list[str]:
    match kind:
        case "LITERAL":
            return [chr(argument)]
        case "ANY":
            return ["."]  # Alone, it is mostly a dot that lacks its backslash.
        case "IN" if argument[0][0].name != "NEGATE":
            return [text for each, value in argument for text in _choices(each.name, value)]
        case "RANGE":
            return [chr(argument[0])]
        case "IN" | "NOT_LITERAL" | "CATEGORY":
            return ["1"]
        case "BRANCH":
            return [text for each in argument[1] for text in _examples(each)]
        case "SUBPATTERN":
            return _examples(argument[-1])
        case "MAX_REPEAT" | "MIN_REPEAT" | "POSSESSIVE_REPEAT":
            least, most, body = argument
            texts = _examples(body)
            if most > 1 and len(body) == 1 and body[0][0].name != "SUBPATTERN":
                texts = ["file" if body[0][0].name == "ANY" else texts[0]]
            texts = [text * min(least or 1, _MOST_CHARACTERS) for text in texts]
            return texts if least else ["", *texts] if most == 1 else [*texts, ""]
    return [""]  # an anchor, or a look at what is before or after
