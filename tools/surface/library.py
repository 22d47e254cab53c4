"""The Python names of a release as lines, and whether such a line holds for the importable code.

    import etcd_agent.values                       the module can be imported
    run etcd_agent.cli                             `python -m` runs the module
    all etcd_client Client                         its `__all__` has the name
    name etcd_client.Lease.lost                    the attribute or field exists
    call etcd_client.ops.delete(key, *, prev_kv=_) each call that this signature accepts is accepted
    await etcd_client.aio.Client.close(self)       the same for a coroutine function
    base etcd_client.NotFound RequestError         an `except` or `isinstance` with that class matches

A name is public if the manual or the files of `plugin new` name it or its module, if it is in the `__all__`
of such a module, or if it is the type of a field of a public class.
"""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
import sys
from collections.abc import Iterator
from importlib import import_module
from inspect import Parameter, Signature
from pathlib import Path
from pkgutil import resolve_name
from types import ModuleType
from typing import Any

from tools.surface.layouts import find

KINDS = ("import", "run", "all", "name", "call", "await", "base")
_OURS = ("etcd_agent", "etcd_client")
_DOTTED = re.compile(r"(?<![\w/])etcd_(?:agent|agent_plugins|client)(?:\.\w+)+")
_FROM = re.compile(r"^from (etcd_(?:agent|client)[\w.]*) import ([\w, ]+)$", re.MULTILINE)
_RUN = re.compile(r'"-m", "(etcd_[\w.]+)"')
_FILE = re.compile(r"`(etcd_agent/[\w/]+|plugins/(?:common/)?\w+)\.py`")
_UNNAMED = (
    *(f"etcd_client.{name}" for name in ("auth", "session", "tls", "transport", "lease", "types")),
    "etcd_client.v2.keys.KeysV2",
    "etcd_client.connection.pages.Pages",
)
"""What the arguments and results of `Client` need, although the manual has no path for it."""
_PROTOCOLS = {
    f"__{name}__"
    for name in ("enter", "exit", "aenter", "aexit", "iter", "aiter", "next", "anext", "getitem", "contains")
}
_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIABLE = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def lines(checkout: Path) -> Iterator[str]:
    """The lines of the importable release, whose manual is in `checkout`."""
    seen: set[int] = set()
    text = _manual(checkout)
    yield from (f"run {module}" for module in _RUN.findall(text))
    for path in sorted(_named(checkout, _RUN.sub("", text)), key=lambda path: (path.count("."), path)):
        try:
            value = resolve_name(path)
        except (ImportError, AttributeError):
            continue  # of another release, or the name of a metric or a logger
        module = path if isinstance(value, ModuleType) else path.rpartition(".")[0]
        if module in sys.modules:
            yield f"import {module}"
        yield from _lines_of(path, value, seen)


def _manual(checkout: Path) -> str:
    """With the files of `plugin new`."""
    manual = (path for path in checkout.glob("docs/**/*.md") if path.parent.name != "adr")
    pages = [checkout / "README.md", *manual, *checkout.glob("plugins/*/README.md")]
    skeleton = find("etcd_agent.cli.new:files", "etcd_agent.skeleton:files")("name")
    return "\n".join([*(page.read_text() for page in pages), *skeleton.values()])


def _named(checkout: Path, text: str) -> set[str]:
    imported = {f"{module}.{name}" for module, names in _FROM.findall(text) for name in names.split(", ")}
    files = _FILE.findall("".join(page.read_text() for page in checkout.glob("docs/**/plugin*.md")))
    modules = {file.replace("/", ".").replace("plugins.", "etcd_agent_plugins.") for file in files}
    return {*_OURS, *_UNNAMED, *imported, *modules, *_DOTTED.findall(_FROM.sub("", text))}


def _lines_of(path: str, value: Any, seen: set[int]) -> Iterator[str]:
    """A class or module that has several paths is described at the first one."""
    is_new = id(value) not in seen
    if not isinstance(value, ModuleType | type) and not inspect.isfunction(value):
        yield f"name {path}"
        return
    seen.add(id(value))
    if isinstance(value, ModuleType):
        yield f"import {path}" if path in sys.modules else f"name {path}"
        if is_new:
            yield from _module(path, value, seen)
        return
    yield _call(path, value) if is_new else f"name {path}"
    if is_new and isinstance(value, type):
        yield from _class(path, value, seen)


def _module(path: str, module: ModuleType, seen: set[int]) -> Iterator[str]:
    exported = getattr(module, "__all__", ())
    for name in exported or _defined(module):
        value = getattr(module, name)
        yield from _lines_of(f"{path}.{name}", value, seen)
        if exported:
            yield f"all {path} {name}"
            # Tracebacks, editors and pickle use the path of the definition.
            if isinstance(value, type) or inspect.isfunction(value):
                yield from (f"import {value.__module__}", f"name {value.__module__}.{value.__name__}")


def _defined(module: ModuleType) -> Iterator[str]:
    """Its own classes, functions and constants."""
    for node in ast.parse(Path(str(module.__file__)).read_text()).body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names = [node.name]
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            names = [each.id for target in targets for each in ast.walk(target) if isinstance(each, ast.Name)]
        else:
            continue
        yield from (name for name in names if name[0] != "_" and len(name) > 1 and name != "logger")


def _class(path: str, kind: type, seen: set[int]) -> Iterator[str]:
    if issubclass(kind, BaseException):
        yield from (f"base {path} {base.__name__}" for base in kind.__mro__[1:-3])
    for name in _members(kind):
        value = getattr(kind, name, None)
        yield _call(f"{path}.{name}", value) if inspect.isroutine(value) else f"name {path}.{name}"
    for field in dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ():
        for word in re.findall(r"\w+", str(field.type)):
            inner = getattr(sys.modules[kind.__module__], word, None)
            if isinstance(inner, type) and inner.__module__.startswith(_OURS) and id(inner) not in seen:
                yield f"import {inner.__module__}"
                yield from _lines_of(f"{inner.__module__}.{word}", inner, seen)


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
    kind, path, rest = re.split(r" |(?=\()|$", line, maxsplit=2)
    owner, _, name = path.rpartition(".")
    try:
        if kind == "import":
            import_module(path)
            return ""
        if kind == "run":
            module = import_module(path)
            main = import_module(f"{path}.__main__") if hasattr(module, "__path__") else module
            return "" if '__name__ == "__main__"' in inspect.getsource(main) else "it runs nothing"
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
