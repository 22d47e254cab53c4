"""Regular expressions with the syntax and the results of Go's regexp. Pure.

A search backtracks, but tries each branch at each position only once. So its time is at most proportional
to the length of the text times that of the pattern, whatever a key contains (decision 13).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from etcd_agent.templates.regex_syntax import ASSERT, CHARACTER, SAVE, SPLIT, Program, compiled

_Slots = tuple[int, ...]
"""The start and the end of each group; -1 for a group that did not take part."""
_REFERENCE = re.compile(r"\$(?:(\$)|(\w+)|\{(\w+)\})")


def _search(program: Program, text: str, start: int) -> _Slots | None:
    """The leftmost match that begins at ``start`` or later."""
    steps, count = program.steps, len(program.steps)
    unset = (-1,) * 2 * len(program.groups)
    tried: set[int] = set()
    for begin in range(start, len(text) + 1):
        waiting = [(0, begin, unset)]
        while waiting:
            number, at, slots = waiting.pop()
            while number < count:
                kind, argument = steps[number]
                if kind == CHARACTER:
                    if at == len(text) or not argument(text[at]):
                        break
                    number, at = number + 1, at + 1
                elif kind == SPLIT:
                    if at * count + number in tried:
                        break
                    tried.add(at * count + number)
                    waiting.append((number + argument[1], at, slots))
                    number += argument[0]
                elif kind == SAVE:
                    number, slots = number + 1, (*slots[:argument], at, *slots[argument + 1 :])
                elif kind == ASSERT:
                    if not argument(text, at):
                        break
                    number += 1
                else:
                    number += argument
            else:
                return slots
    return None


def _matches(pattern: str, text: str) -> Iterator[_Slots]:
    """All matches, except an empty one directly after another."""
    program = compiled(pattern)
    start, last_end = 0, -1
    while (slots := _search(program, text, start)) is not None:
        if slots[1] != last_end:
            yield slots
        start, last_end = slots[1] + (slots[0] == slots[1]), slots[1]


def _groups(text: str, slots: _Slots) -> list[str]:
    return [text[start:end] for start, end in zip(slots[::2], slots[1::2], strict=True)]


def _find_groups(pattern: str, text: str) -> list[str]:
    return _groups(text, next(_matches(pattern, text), ()))


def _replace_all(pattern: str, text: str, replacement: str) -> str:
    """``$1``, ``${1}`` and ``$name`` in the replacement stand for groups, ``$$`` for a dollar sign."""
    names = compiled(pattern).groups

    def expanded(groups: list[str]) -> str:
        known = dict(zip(names, groups, strict=True)) | {str(at): each for at, each in enumerate(groups)}
        return _REFERENCE.sub(lambda found: found[1] or known.get(found[2] or found[3], ""), replacement)

    parts, end = [], 0
    for slots in _matches(pattern, text):
        parts += [text[end : slots[0]], expanded(_groups(text, slots))]
        end = slots[1]
    return "".join(parts) + text[end:]


def _split(pattern: str, text: str) -> list[str]:
    parts, end = [], 0
    for slots in _matches(pattern, text):
        if slots[1] > 0 and slots[0] < len(text):
            parts.append(text[end : slots[0]])
            end = slots[1]
    return [*parts, text[end:]]


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "regexFind": lambda pattern, text: "".join(_find_groups(pattern, text)[:1]),
    "regexFindAll": lambda pattern, text: [text[each[0] : each[1]] for each in _matches(pattern, text)],
    "regexGroups": _find_groups,
    "regexMatch": lambda pattern, text: bool(_find_groups(pattern, text)),
    "regexQuoteMeta": lambda text: re.sub(r"[\\.+*?()|\[\]{}^$]", r"\\\g<0>", text),
    "regexReplaceAll": _replace_all,
    "regexSplit": _split,
}
