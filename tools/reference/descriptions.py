"""Reads the files `descriptions.toml`, and checks that they describe the names that the code has."""

from __future__ import annotations

import ast
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]


class Mismatch(Exception):
    """The code and its descriptions disagree. The text says where."""


def load(folder: str) -> dict[str, Any]:
    """Return the descriptions in a folder of the repository."""
    return tomllib.loads((ROOT / folder / "descriptions.toml").read_text())


def expect_same(folder: str, in_code: Iterable[str], described: Iterable[str]) -> None:
    """Raise Mismatch unless the descriptions of a folder have exactly the names of the code."""
    wanted, found = set(in_code), set(described)
    if missing := sorted(wanted - found):
        raise Mismatch(f"{folder}/descriptions.toml: expected a description of {', '.join(missing)}")
    if stale := sorted(found - wanted):
        raise Mismatch(f"{folder}/descriptions.toml: the code does not have {', '.join(stale)}")


def calls_in(folder: str) -> Iterator[ast.Call]:
    """Yield each call in the Python source below a folder of the repository."""
    for path in sorted((ROOT / folder).rglob("*.py")):
        yield from (node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Call))
