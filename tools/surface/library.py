"""The Python names of a release as lines, and whether such a line holds for the importable code.

    import etcd_client.ops                         the module can be imported
    all etcd_client Client                         its `__all__` has the name
    name etcd_client.Lease.lost                    the attribute or field exists
    call etcd_client.ops.delete(key, *, prev_kv=_) each call that this signature accepts is accepted
    await etcd_client.aio.Client.close(self)       the same for a coroutine function
    base etcd_client.NotFound RequestError         an `except` or `isinstance` with that class matches

A name is public if it is recorded, or listed in `public.txt`. Neither the manual nor `__all__` makes it so.
"""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Iterable, Iterator
from importlib import import_module
from inspect import Parameter, Signature
from pathlib import Path
from pkgutil import resolve_name
from types import ModuleType
from typing import Any

KINDS = ("import", "all", "name", "call", "await", "base")
_OURS = ("etcd_agent", "etcd_client")
_PROTOCOLS = {
    f"__{name}__"
    for name in ("enter", "exit", "aenter", "aexit", "iter", "aiter", "next", "anext", "getitem", "contains")
}
_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIABLE = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def lines(listed: Iterable[str], recorded: Iterable[str]) -> Iterator[str]:
    """The lines of the importable release: those of the listed names, and the present recorded signatures."""
    for path in listed:
        yield from _lines_of(path)
    for path in {parts(line)[1] for line in recorded if line.startswith(("call ", "await "))}:
        yield _call(path, resolve_name(path))


def parts(line: str) -> list[str]:
    """The kind, the dotted name and the rest of a line."""
    return re.split(r" |(?=\()|$", line, maxsplit=2)


def _lines_of(path: str) -> Iterator[str]:
    """The lines of a listed name. A class includes its members; a module includes none of its names."""
    parent, _, name = path.rpartition(".")
    owner = resolve_name(parent) if parent else None
    if isinstance(owner, type) and name in _members(owner):
        yield _member(path, owner, name)
        return
    value = resolve_name(path)
    if isinstance(owner, ModuleType):
        yield f"import {parent}"
        if name in getattr(owner, "__all__", ()):
            yield f"all {parent} {name}"
    if isinstance(value, ModuleType):
        yield f"import {path}" if path in sys.modules else f"name {path}"
    elif isinstance(value, type):
        yield _call(path, value)
        yield from (_member(f"{path}.{member}", value, member) for member in _members(value))
        if issubclass(value, BaseException):
            yield from (f"base {path} {base.__name__}" for base in value.__mro__[1:-3])
    else:
        yield _call(path, value) if inspect.isfunction(value) else f"name {path}"


def _member(path: str, kind: type, name: str) -> str:
    value = getattr(kind, name, None)
    return _call(path, value) if inspect.isroutine(value) else f"name {path}"


def _members(kind: type) -> set[str]:
    """Methods, properties, fields, and the attributes that a constructor sets."""
    names: set[str] = set()
    for base in kind.__mro__:
        if base.__module__.startswith(_OURS):
            names.update(vars(base), inspect.get_annotations(base))
            if code := getattr(vars(base).get("__init__"), "__code__", None):
                is_written = Path(code.co_filename).is_file()
                names.update(
                    re.findall(r"self\.(\w+)(?::.*)? = ", inspect.getsource(code)) if is_written else ()
                )
    return {name for name in names if name[0] != "_" or name in _PROTOCOLS}


def _call(path: str, value: Any) -> str:
    try:
        parameters = inspect.signature(value).parameters.values()
    except ValueError:  # an exception with the constructor of Python's
        return f"name {path}"
    if isinstance(value, type) and (hasattr(value, "__members__") or getattr(value, "_is_protocol", False)):
        return f"name {path}"
    bare = [
        each.replace(annotation=each.empty, default=each.empty if each.default is each.empty else ...)
        for each in parameters
    ]
    kind = "await" if inspect.iscoroutinefunction(value) else "call"
    return f"{kind} {path}{Signature(bare)}".replace("=Ellipsis", "=_")


def objection(line: str) -> str:
    """Why a line of one of the KINDS does not hold; "" if it does."""
    kind, path, rest = parts(line)
    owner, _, name = path.rpartition(".")
    try:
        if kind == "import":
            import_module(path)
            return ""
        if kind == "name" and isinstance(parent := resolve_name(owner), type) and name in _members(parent):
            return ""
        value = resolve_name(path)
    except (ImportError, AttributeError) as error:
        return str(error)
    if kind == "all" and rest not in getattr(value, "__all__", ()):
        return "it is not in __all__"
    if kind == "base" and rest not in (base.__name__ for base in value.__mro__):
        return "it is no subclass of that"
    if kind in ("call", "await"):
        if inspect.iscoroutinefunction(value) != (kind == "await"):
            return "only one of the two is a coroutine function"
        return difference(_signature(rest), inspect.signature(value))
    return ""


def _signature(text: str) -> Signature:
    names: dict[str, Any] = {"_": None}
    exec(f"def function{text}: ...", names)
    return inspect.signature(names["function"])


def difference(old: Signature, new: Signature) -> str:
    """Why `new` refuses a call that `old` accepts, or gives an argument to another parameter; else ""."""
    parameters = list(old.parameters.values())
    named = [each for each in parameters if each.kind not in _VARIABLE]
    if lost := {each.kind for each in parameters if each.kind in _VARIABLE}.difference(
        each.kind for each in new.parameters.values()
    ):
        return f"it takes no {lost.pop().description} arguments"
    positions = (
        [each for each in side.parameters.values() if each.kind in _POSITIONAL] for side in (old, new)
    )
    for before, now in zip(*positions, strict=False):
        if before.kind is not Parameter.POSITIONAL_ONLY and before.name != now.name:
            return f"{now.name} has the position of {before.name}"
    try:
        for given in (named, [each for each in named if each.default is each.empty]):
            for by_position in (_POSITIONAL, _POSITIONAL[:1]):
                keywords = {each.name: None for each in given if each.kind not in by_position}
                new.bind(*[None] * (len(given) - len(keywords)), **keywords)
    except TypeError as error:
        return str(error)
    return ""
