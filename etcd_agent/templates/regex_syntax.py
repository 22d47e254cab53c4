"""Compiles a regular expression in Go's syntax (RE2) to the program that ``regex.py`` runs. Pure."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple, NoReturn

from etcd_agent.errors import RenderError

CHARACTER, ASSERT, SAVE, SPLIT, JUMP = range(5)
"""The kinds of steps. Their arguments: a test of a character; a test of a text and a position; the number of
a slot; two distances to other steps, the preferred one first; one distance.
"""
Step = tuple[int, Any]
_Test = Callable[[str], bool]

_MAX_REPEAT, _MAX_STEPS, _MAX_DEPTH = 1000, 20_000, 100
_REPEAT = re.compile(r"([*+?])|\{([0-9]{1,9})(,([0-9]{0,9}))?\}")
_GROUP = re.compile(r"\?P?<(\w+)>|\?([imsU]*)(?:-([imsU]+))?([:)])")
_CODE = re.compile(r"x([0-9a-fA-F]{2})|x\{([0-9a-fA-F]{1,5})\}|(0[0-7]{0,2}|[1-7][0-7]{1,2})")
_CATEGORY = re.compile(r"([pP])(?:([CLMNPSZ])|\{([CLMNPSZ][a-z]?)\})")
_NAMED_CLASS = re.compile(r"\[:(\^?)([a-z]+):\]")
_CONTROLS = dict(zip("afnrtv", "\a\f\n\r\t\v", strict=True))
_CLASSES = {
    name: re.compile(f"[{members}]").match
    for name, members in {
        "d": "0-9", "s": r"\t\n\f\r ", "w": "0-9A-Za-z_", "alnum": "0-9A-Za-z", "alpha": "A-Za-z",
        "ascii": r"\x00-\x7f", "blank": r"\t ", "cntrl": r"\x00-\x1f\x7f", "digit": "0-9", "graph": "!-~",
        "lower": "a-z", "print": " -~", "punct": r"!-/:-@\[-`{-~", "space": r"\t-\r ", "upper": "A-Z",
        "word": "0-9A-Za-z_", "xdigit": "0-9A-Fa-f",
    }.items()
}  # fmt: skip


def _is_boundary(text: str, at: int) -> bool:
    return bool(at and _CLASSES["w"](text, at - 1)) != bool(_CLASSES["w"](text, at))


_ASSERTIONS: dict[str, Callable[[str, int], bool]] = {
    "A": lambda text, at: at == 0,
    "z": lambda text, at: at == len(text),
    "b": _is_boundary,
    "B": lambda text, at: not _is_boundary(text, at),
    "^": lambda text, at: at == 0 or text[at - 1] == "\n",
    "$": lambda text, at: at == len(text) or text[at] == "\n",
}


class Program(NamedTuple):
    """``groups``: the name of each group, or ""; group 0 is the match. Group n has the slots 2n and 2n+1."""

    steps: list[Step]
    groups: list[str]


@lru_cache(maxsize=64)
def compiled(pattern: str) -> Program:
    """Raises RenderError with the position of the error, but not the pattern, which may be a value."""
    parser = _Parser(pattern)
    steps = parser.alternatives(0)
    if parser.at < len(pattern):
        parser.fail("this ) has no (")
    return Program([(SAVE, 0), *steps, (SAVE, 1)], parser.groups)


class _Parser:
    def __init__(self, pattern: str) -> None:
        self.at = 0
        self.groups = [""]
        self._pattern = pattern
        self._flags: frozenset[str] = frozenset()

    def fail(self, reason: str) -> NoReturn:
        raise RenderError(f"regular expression, at character {self.at}: {reason}")

    def _take(self, text: str) -> bool:
        found = self._pattern.startswith(text, self.at)
        self.at += found * len(text)
        return found

    def _match(self, form: re.Pattern[str]) -> re.Match[str] | None:
        found = form.match(self._pattern, self.at)
        self.at = found.end() if found else self.at
        return found

    def _next(self, expected: str) -> str:
        if self.at == len(self._pattern):
            self.fail(f"expected {expected}")
        self.at += 1
        return self._pattern[self.at - 1]

    def _limit(self, count: int) -> None:
        if count > _MAX_STEPS:
            self.fail("the expression is too large")

    def alternatives(self, depth: int) -> list[Step]:
        if depth > _MAX_DEPTH:
            self.fail("the groups are nested too deeply")
        steps = self._sequence(depth)
        while self._take("|"):
            other = self._sequence(depth)
            steps = [(SPLIT, (1, len(steps) + 2)), *steps, (JUMP, len(other) + 1), *other]
            self._limit(len(steps))
        return steps

    def _sequence(self, depth: int) -> list[Step]:
        steps: list[Step] = []
        while self.at < len(self._pattern) and self._pattern[self.at] not in "|)":
            if self._take("\\Q"):
                quoted = self._pattern[self.at :].partition("\\E")[0]
                self.at = min(len(self._pattern), self.at + len(quoted) + 2)
                literals = [self._step(each.__eq__) for each in quoted]
                steps += [*literals[:-1], *self._repeated(literals[-1:])]
            else:
                steps += self._repeated(self._atom(depth))
            self._limit(len(steps))
        return steps

    def _repeated(self, body: list[Step]) -> list[Step]:
        found = self._match(_REPEAT)
        if found is None:
            return body
        if found[1]:
            least, most = {"*": (0, None), "+": (1, None), "?": (0, 1)}[found[1]]
        else:
            least, most = (
                int(found[2]),
                int(found[2]) if not found[3] else int(found[4]) if found[4] else None,
            )
        if not least <= (least if most is None else most) <= _MAX_REPEAT:
            self.fail(f"expected counts in rising order, at most {_MAX_REPEAT}")
        self._limit((len(body) + 1) * (most or least))
        order = -1 if self._take("?") != ("U" in self._flags) else 1
        if most is None:
            loop = [*body, (SPLIT, (-len(body), 1)[::order])]
            return body * (least - 1) + loop if least else [(SPLIT, (1, len(loop) + 1)[::order]), *loop]
        steps = body * least
        for left in range(most - least, 0, -1):
            steps += [(SPLIT, (1, left * (len(body) + 1))[::order]), *body]
        return steps

    def _atom(self, depth: int) -> list[Step]:
        if _REPEAT.match(self._pattern, self.at):
            self.fail("there is nothing to repeat")
        character = self._next("a character")
        if character == "(":
            return self._group(depth)
        if character == "[":
            return [self._class()]
        if character == ".":
            return [(CHARACTER, bool if "s" in self._flags else "\n".__ne__)]
        if character in "^$":
            return [
                (ASSERT, _ASSERTIONS[character if "m" in self._flags else {"^": "A", "$": "z"}[character]])
            ]
        if character != "\\":
            return [self._step(character.__eq__)]
        for name in "AzbB":
            if self._take(name):
                return [(ASSERT, _ASSERTIONS[name])]
        test = self._escaped_class()
        return [(CHARACTER, test) if test else self._step(self._escaped().__eq__)]

    def _folded(self, test: _Test) -> _Test:
        if "i" not in self._flags:
            return test
        return lambda each: any(test(form) for form in (each, each.lower(), each.upper()) if len(form) == 1)

    def _step(self, test: _Test) -> Step:
        return CHARACTER, self._folded(test)

    def _group(self, depth: int) -> list[Step]:
        outer, head = self._flags, self._match(_GROUP)
        if head is None and self._take("?"):
            self.fail("expected (?:, (?P<name> or flags; Go's syntax has no look-ahead or look-behind")
        slot = None
        if head is None or head[1]:
            slot = 2 * len(self.groups)
            self.groups.append(head[1] if head else "")
        else:
            self._flags = outer.union(head[2]).difference(head[3] or "")
            if head[4] == ")":
                return []
        steps = self.alternatives(depth + 1)
        self._next(")")
        self._flags = outer
        return steps if slot is None else [(SAVE, slot), *steps, (SAVE, slot + 1)]

    def _class(self) -> Step:
        is_negated = self._take("^")
        tests = [self._member()]
        while not self._take("]"):
            tests.append(self._member())
        return CHARACTER, lru_cache(256)(lambda each: any(test(each) for test in tests) != is_negated)

    def _member(self) -> _Test:
        if named := self._match(_NAMED_CLASS):
            if len(named[2]) == 1 or named[2] not in _CLASSES:
                self.fail("expected a class such as [:alpha:]")
            return self._named(named[2], bool(named[1]))
        low = self._next("]")
        if low == "\\" and (test := self._escaped_class()):
            return test
        low = high = self._escaped() if low == "\\" else low
        if not self._pattern.startswith("-]", self.at) and self._take("-"):
            high = self._escaped() if self._take("\\") else self._next("]")
        if high < low:
            self.fail("expected a range in rising order")
        return self._folded(lambda each: low <= each <= high)

    def _named(self, name: str, is_negated: bool) -> _Test:
        test = self._folded(lambda each: bool(_CLASSES[name](each)))
        return lambda each: test(each) != is_negated

    def _escaped_class(self) -> _Test | None:
        if found := self._match(_CATEGORY):
            category, is_negated = found[2] or found[3], found[1] == "P"
            return lambda each: unicodedata.category(each).startswith(category) != is_negated
        return next(
            (self._named(name.lower(), name.isupper()) for name in "dswDSW" if self._take(name)), None
        )

    def _escaped(self) -> str:
        if code := self._match(_CODE):
            return chr(int(code[3], 8) if code[3] else int(code[1] or code[2], 16))
        character = self._next("a character after the backslash")
        if character.isalnum() and character not in _CONTROLS:
            self.fail("unknown escape; there are no back-references, and \\p takes categories such as Lu")
        return _CONTROLS.get(character, character)
