"""Finds the tests of a release that equal one of today's, by reading the source of both.

Two tests are equal if they have one name, in any file, and the same code in all that they reach: decorators,
fixtures, helpers, constants, and what their modules do at the import. No file that they may read has changed.
In doubt they differ. Comments and docstrings do not count, and neither does what only runs a test:

- The shared time limits, in tests/waiting.py and tests/limits.py. They end a test that hangs and decide no
  result. So one may change, replace a number, or be added or dropped as a keyword argument, and a call such
  as `expiring(0.1)` stands for its first argument. Any other change of a number counts.
- The root conftest.py, except for fixtures that a test asks for. The rest is the same for the tests of all
  parts, so it has the input or the expected result of none.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path, PurePath
from typing import Any, NamedTuple

from tests.compatibility.changed_files import ChangedFiles, texts_in
from tests.compatibility.definitions import (
    EFFECTS,
    OF_LIMITS,
    Definition,
    Meaning,
    Module,
    Tree,
    is_docstring,
    is_untraceable,
    origins,
    statements_of,
)

# FOREVER_S is no limit, but the input of a test.
_LIMIT = re.compile(rf"({'|'.join(OF_LIMITS)})\.(?!FOREVER_S)[A-Z_]+_S")
_SETS_LIMITS = re.compile(r"tests\.limits\.[a-z_]+")
_MODULE_OF_TESTS = re.compile(r"\b(?:plugins\.\w+\.)?tests(?:\.\w+)+")
Pair = tuple[Meaning, Meaning]
"""Something of the release, and what today's code has in its place."""


class Reached(NamedTuple):
    """What a pair with equal code leads to: further pairs, and words that may name a fixture."""

    pairs: Iterable[Pair] = ()
    words: Iterable[str] = ()


class Comparison:
    """Compares the tests below `release` with those in today's files that match the patterns."""

    def __init__(self, release: Path, today: Path, patterns: Iterable[str]) -> None:
        self._old, self._new = Tree(release), Tree(today)
        self._changed = ChangedFiles(release, today)
        self._reached = cache(self._compare)
        self._files: dict[str, list[PurePath]] = {}
        for path in (path for pattern in patterns for path in today.glob(pattern)):
            for name in re.findall(r"^(?:async )?def (test_\w+)", path.read_text(), re.MULTILINE):
                self._files.setdefault(name, []).append(path.relative_to(today))

    def is_kept(self, test: str) -> bool:
        """Whether one of today's tests equals the release's `FILE::TEST`."""
        file, _, name = test.partition("::")
        old = self._old.module_in(PurePath(file))
        namesakes = map(self._new.module_in, self._files.get(name, ()))
        return any(old and new and self._are_equal(old, new, name) for new in namesakes)

    def _are_equal(self, old: Module, new: Module, name: str) -> bool:
        (old_named, old_unasked), (new_named, new_unasked) = self._old.fixtures(old), self._new.fixtures(new)
        if len(old_unasked) != len(new_unasked):
            return False
        waiting: list[Pair] = [*zip(old_unasked, new_unasked, strict=True)]
        waiting.append((self._old.resolve(old, name), self._new.resolve(new, name)))
        seen: set[Pair] = set()
        fixtures = {*old_named, *new_named}
        while waiting:
            if (pair := waiting.pop()) in seen:
                continue
            seen.add(pair)
            if (reached := self._reached(*pair)) is None:
                return False
            waiting += reached.pairs
            for word in fixtures.intersection(reached.words):
                if len(old_named.get(word, ())) != len(new_named.get(word, ())):
                    return False
                waiting += zip(old_named[word], new_named[word], strict=True)
        return True

    def _compare(self, old: Meaning, new: Meaning) -> Reached | None:
        """Compare the two without what they reach; None if they differ."""
        if isinstance(old, Module) and isinstance(new, Module):
            return Reached([self._pair(old, new, name) for name in (*old.statements, EFFECTS)])
        if not (isinstance(old, tuple) and isinstance(new, tuple)):
            return Reached() if old == new else None
        if not _is_same(statements_of(old), statements_of(new), old[0], new[0]):
            return None
        nodes = [node for statement in statements_of(new) for node in ast.walk(statement)]
        texts = {text for statement in statements_of(old) for text in texts_in(statement)}
        if any(map(is_untraceable, nodes)) or self._may_read_a_changed_file(old, texts):
            return None
        # A module that a text names runs as a process.
        dotted = {name for text in texts for name in _MODULE_OF_TESTS.findall(text)}
        for node in nodes:
            if isinstance(node, ast.Import | ast.ImportFrom):
                dotted.update(origins(node).values())
        pairs = {*self._mentioned(old[0], new[0], nodes), self._pair(old[0], new[0], EFFECTS)}
        pairs.update((self._old.find(name), self._new.find(name)) for name in dotted)
        return Reached(pairs, texts | {node.arg for node in nodes if isinstance(node, ast.arg)})

    def _pair(self, old: Module, new: Module, name: str) -> Pair:
        return self._old.resolve(old, name), self._new.resolve(new, name)

    def _mentioned(self, old: Module, new: Module, nodes: list[ast.AST]) -> Iterator[Pair]:
        """What the names in code of the two modules mean. `helper.name` reaches only that name."""
        attributes = {node.value: node.attr for node in nodes if isinstance(node, ast.Attribute)}
        for node in nodes:
            if (
                not isinstance(node, ast.Name)
                or _is_from(_LIMIT, node, new)
                or _is_from(_SETS_LIMITS, node, new)
            ):
                continue
            before, now = (old, new) if node.id == "globals" else self._pair(old, new, node.id)
            if isinstance(before, Module) and isinstance(now, Module) and node in attributes:
                yield self._pair(before, now, attributes[node])
            else:
                yield before, now

    def _may_read_a_changed_file(self, definition: Definition, texts: set[str]) -> bool:
        homes = set(self._homes(definition, set()))
        # Code can list its own folder without naming anything. From tests/ itself, it only finds the root.
        beside = (
            str(home) for home in homes if home != PurePath("tests") and home == definition[0].file.parent
        )
        return any(self._changed.include(text, bool(homes)) for text in (*texts, *beside))

    def _homes(self, definition: Definition, seen: set[Definition]) -> Iterator[PurePath]:
        """The folders of the modules whose `__file__` the definition uses, itself or through constants."""
        module = definition[0]
        seen.add(definition)
        for node in (node for statement in statements_of(definition) for node in ast.walk(statement)):
            match node:
                case ast.Name("__file__"):
                    yield module.file.parent
                    continue
                case ast.Name(name):
                    used = self._old.resolve(module, name)
                case ast.Attribute(ast.Name(helper), name) if helper in module.imports:
                    used = self._old.find(f"{module.imports[helper]}.{name}")
                case _:
                    continue
            statements = statements_of(used) if isinstance(used, tuple) and used not in seen else ()
            if any(isinstance(each, ast.Assign | ast.AnnAssign) for each in statements):
                yield from self._homes(used, seen)


def _is_same(old: Any, new: Any, of_old: Module, of_new: Module) -> bool:
    """Whether parts of the two modules' syntax trees are equal, but for docstrings and shared limits."""
    old, new = _bare(old, of_old), _bare(new, of_new)
    if _is_from(_LIMIT, new, of_new):
        is_number = isinstance(old, ast.Constant) and type(old.value) in (int, float)
        return is_number or _is_from(_LIMIT, old, of_old)
    if type(old) is not type(new):
        return False
    if isinstance(old, ast.AST):
        return all(_is_same(getattr(old, name), getattr(new, name), of_old, of_new) for name in old._fields)
    if not isinstance(old, list):
        return bool(old == new)
    old, new = _counted(old, of_old, beside=new), _counted(new, of_new, beside=old)
    return len(old) == len(new) and all(
        _is_same(*both, of_old, of_new) for both in zip(old, new, strict=True)
    )


def _bare(node: Any, module: Module) -> Any:
    """The node without the calls around it that only set or mark limits."""
    while isinstance(node, ast.Call) and node.args and _is_from(_SETS_LIMITS, node.func, module):
        node = node.args[0]
    return node


def _counted(nodes: list[Any], module: Module, beside: list[Any]) -> list[Any]:
    """The nodes without docstrings, and without limits as keyword arguments that the other list lacks."""
    shared = {each.arg for each in beside if isinstance(each, ast.keyword)}
    own = (each for each in nodes if isinstance(each, ast.keyword) and each.arg not in shared)
    limits = [each for each in own if _is_from(_LIMIT, each.value, module)]
    return [each for each in nodes if not is_docstring(each) and each not in limits]


def _is_from(origin: re.Pattern[str], node: object, module: Module) -> bool:
    """Whether the node is a name that the module imports from such an origin."""
    return isinstance(node, ast.Name) and origin.fullmatch(module.imports.get(node.id, "")) is not None
