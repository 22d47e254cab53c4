"""The functions of templates, with their arguments and examples. A unit test runs the examples."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from etcd_agent.model.results import NO_KEYS
from etcd_agent.model.settings import Resource
from etcd_agent.store.keyspace import View
from etcd_agent.templates.functions import FUNCTIONS, functions_of
from tools.reference.descriptions import expect_same, load
from tools.reference.markup import code, codes, joined, one_line, table

_FOLDER = "etcd_agent/templates"


def functions() -> str:
    """Return a section for each family of functions. Each function needs an example."""
    resource = Resource("a", "a.toml", "", ("",), (), interval_s=60)
    known = {**FUNCTIONS, **functions_of(View(resource, NO_KEYS))}
    families = load(_FOLDER)["family"]
    shown = [name for family in families for row in family["rows"] for name in _names(row["examples"])]
    expect_same(_FOLDER, known, shown)
    blocks = []
    for family in families:
        rows = (_row(row, known) for row in family["rows"])
        text = one_line(family.get("text", ""))
        blocks += [f"## {family['title']}", text, table(("example", "result", "function"), rows)]
    return joined(*blocks)


def _names(examples: Sequence[str]) -> list[str]:
    """Return the functions that some examples call, each once."""
    return list(dict.fromkeys(re.findall(r"(?<![.\w])(\w+)\(", " ".join(examples))))


def _row(row: Mapping[str, Any], known: Mapping[str, Callable[..., Any]]) -> tuple[str, str, str]:
    result = f"error: {code(row['error'])}" if "error" in row else codes(row["results"])
    calls = codes(call(name, known[name]) for name in row.get("shows") or _names(row["examples"]))
    return codes(row["examples"]), result, f"{calls}. {row.get('text', '')}"


def call(name: str, function: Callable[..., Any], skip: int = 0) -> str:
    """Return how a function is called, without its first `skip` parameters. Optional ones are in brackets."""
    if inspect.isbuiltin(inspect.unwrap(function)):  # Only some versions of Python know its signature.
        return f"{name}()"
    bound = getattr(function, "keywords", {})
    shown = []
    for each in list(inspect.signature(function).parameters.values())[skip:]:
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            shown.append(f"{each.name}...")
        elif each.name not in bound:
            shown.append(each.name if each.default is each.empty else f"[{each.name}]")
    return f"{name}({', '.join(shown)})"
