"""The findings of `etcd-pyctl doctor`. Their names and levels are found in its source."""

from __future__ import annotations

import ast

from tools.reference.descriptions import calls_in, expect_same, load
from tools.reference.markup import code, table

_FOLDER = "etcd_ctl/cluster"
_LEVELS = ("warning", "critical")


def checks() -> str:
    """Return the table of the findings."""
    levels, described = _levels(), load(_FOLDER)
    expect_same(_FOLDER, levels, described)
    rows = (
        (code(name), " or ".join(sorted(levels[name], reverse=True)), each["finding"], each["action"])
        for name, each in described.items()
    )
    return table(("check", "level", "finding", "what to do"), rows)


def _levels() -> dict[str, set[str]]:
    """Return the levels of each check. One that is computed can be either."""
    found: dict[str, set[str]] = {}
    for call in calls_in(_FOLDER):
        match call.func, call.args:
            case ast.Name(id="Finding"), [level, ast.Constant(value=str(check)), *_]:
                name = ast.unparse(level).lower()
                found.setdefault(check, set()).update([name] if name in _LEVELS else _LEVELS)
    return found
