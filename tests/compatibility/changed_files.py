"""Tells by the texts in a release's test whether it may read a file that has changed since."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path


class ChangedFiles:
    """The files below `release` that have another content below `today`, or are gone there."""

    def __init__(self, release: Path, today: Path) -> None:
        files = (path.relative_to(release) for path in release.rglob("*") if path.is_file())
        self._paths = [
            str(file)
            for file in files
            if not (today / file).is_file() or (today / file).read_bytes() != (release / file).read_bytes()
        ]
        self.include = cache(self._include)

    def _include(self, text: str, is_near_a_path: bool) -> bool:
        """Whether the text may name one of them. `*` stands for a part that is computed.

        is_near_a_path: the code has a path in the repository, so the text may also be a folder or a pattern.
        """
        first, last = text.partition("/")[0], text.rpartition("/")[2]
        patterns = []
        if "*" not in first:
            patterns.append(text)
        if "*" not in last:
            patterns.append(f"*/{last}")
        if any(fnmatchcase(path, pattern) for pattern in patterns for path in self._paths):
            return True
        if not is_near_a_path or ("*" in text and not {".", "/"} & {*text}):
            return False
        # The modules of the tests are compared by their definitions.
        data = (path for path in self._paths if not path.endswith(".py"))
        return any(fnmatchcase(f"/{path}/", f"*/{text.strip('/')}/*") for path in data)


def texts_in(node: ast.AST) -> Iterator[str]:
    """The strings in the code, with `*` for each field of an f-string."""
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif isinstance(node, ast.JoinedStr):
        yield "".join(str(part.value) if isinstance(part, ast.Constant) else "*" for part in node.values)
        for part in node.values:
            if isinstance(part, ast.FormattedValue):
                yield from texts_in(part.value)
    else:
        for child in ast.iter_child_nodes(node):
            yield from texts_in(child)
