"""The Python interfaces: the client library, and the hooks and names for plugins.

A name is shown if tools/surface lists it as public. Signatures are read from the source, where they have the
same text with each version of Python.
"""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from importlib import import_module
from itertools import pairwise
from pkgutil import resolve_name

import etcd_agent
import etcd_client
from etcd_agent.hooks.specs import AgentSpecs
from tools import surface
from tools.reference.descriptions import ROOT
from tools.reference.markup import code, fenced, joined, paragraphs, plain, table
from tools.surface.library import KINDS, parts

Function = ast.FunctionDef | ast.AsyncFunctionDef
_CLIENT_MODULES = (
    "changeset", "changelog", "past", "sealing", "admin.users", "admin.gateway", "copies.mirror",
    "copies.takeover",
)  # fmt: skip
"""The modules for programs that `etcd_client` does not import itself."""
_WIDTH = 84
"""What a block of code on the site has room for."""


def of_client() -> str:
    """Return the reference of `etcd_client`."""
    modules = (_module(f"etcd_client.{name}") for name in _CLIENT_MODULES)
    return joined(
        _package("etcd_client", sorted(etcd_client.__all__, key=lambda name: name != "Client")), *modules
    )


def of_agent() -> str:
    """Return the reference of what plugins import from `etcd_agent`."""
    return _package("etcd_agent", etcd_agent.__all__)


def hooks() -> str:
    """Return a section for each hook. The kind of a hook is in italics in its docstring."""
    methods = [node for node in _class_node(AgentSpecs).body if isinstance(node, Function)]
    return re.sub(
        r"\\\*(\w+\.)\\\*", r"*\1*", joined(*(_function("###", each.name, each) for each in methods))
    )


def _package(package: str, names: Iterable[str]) -> str:
    """Return the names of a package, and then the modules among them."""
    paths = [f"{package}.{name}" for name in names]
    modules = [path for path in paths if inspect.ismodule(resolve_name(path))]
    return joined(f"## {package}", _members(paths), *map(_module, modules))


def _module(path: str) -> str:
    """Return the public names that a module defines itself."""
    module = resolve_name(path)
    own = (node.name for node in _tree(module.__name__).body if isinstance(node, Function | ast.ClassDef))
    shown = (name for name in own if not name.startswith("Base"))  # Their subclasses show them.
    public = [f"{path}.{name}" for name in shown if _is_public(f"{path}.{name}")]
    return joined(f"## {path}", paragraphs((module.__doc__ or "").partition("\n\n")[0]), _members(public))


def _members(paths: Iterable[str]) -> str:
    """Return a section for each class and function, and one table for the exceptions."""
    blocks, errors, owner = [], [], ""
    for path in paths:
        value = resolve_name(path)
        owner, _, name = path.rpartition(".")
        title = path.partition(".")[2]
        if inspect.isclass(value) and issubclass(value, BaseException):
            errors.append((code(name), code(value.__bases__[0].__name__), plain(value.__doc__ or "")))
        elif inspect.isclass(value):
            blocks.append(_class(path, title, value))
        elif inspect.isfunction(value):
            nodes = (each for each in _tree(value.__module__).body if isinstance(each, Function))
            blocks.append(
                _function("###", title, [each for each in nodes if each.name == value.__name__][-1])
            )
    if errors:
        blocks += [f"### Exceptions of {owner}", table(("exception", "base class", "meaning"), errors)]
    return joined(*blocks)


def _class(path: str, title: str, value: type) -> str:
    """Return a class with its constructor, its fields and its methods, also the inherited ones."""
    nodes = [_class_node(base) for base in value.__mro__ if base.__module__.startswith("etcd_")]
    methods = _methods(nodes)

    def is_public(name: str) -> bool:
        return name[0] != "_" and _is_public(f"{path}.{name}")

    constructor = methods.get("__init__")
    # What a class shares with its twin for asyncio is explained in the base class, which has the constructor.
    explained = [nodes[0], *(each for each in nodes[1:] if constructor in each.body), constructor]
    fields = {name: line for node in reversed(nodes) for name, line in _fields(node) if name not in methods}
    lines = [line for name, line in fields.items() if is_public(name)]
    return joined(
        f"### {title}",
        _signature(value.__name__, constructor) if constructor else "",
        *(paragraphs(ast.get_docstring(each) or "") for each in explained if each),
        "\n".join(lines),
        *(_function("####", f"{title}.{name}", each) for name, each in methods.items() if is_public(name)),
    )


def _methods(nodes: Sequence[ast.ClassDef]) -> dict[str, Function]:
    """Return the methods of a class and its bases. `get = blocking(Base._get)` counts as that coroutine."""
    methods: dict[str, Function] = {}
    for statement in (each for node in reversed(nodes) for each in node.body):
        match statement:
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                methods[statement.name] = statement
            case ast.Assign([ast.Name(name)], ast.Call(ast.Name("blocking"), [ast.Attribute(attr=private)])):
                methods[name] = methods[private]
    return dict(sorted(methods.items()))


def _fields(node: ast.ClassDef) -> Iterator[tuple[str, str]]:
    """Yield the name of each field or constant of a class, and an item of a list with its docstring."""
    for statement, following in pairwise([*node.body, ast.Pass()]):
        match statement:
            case ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]):
                item = f"- {code(ast.unparse(statement))}"
                match following:
                    case ast.Expr(value=ast.Constant(value=str(text))):
                        item += f". {plain(text)}"
                yield name, item


def _function(level: str, title: str, node: Function) -> str:
    return joined(
        f"{level} {title}",
        _signature(title.rpartition(".")[2], node),
        paragraphs(ast.get_docstring(node) or ""),
    )


def _signature(name: str, node: Function) -> str:
    """Return the signature as a caller sees it; a long one has a line for each parameter."""
    result = ast.unparse(node.returns) if node.returns and node.name != "__init__" else ""
    if any(ast.unparse(each).endswith("property") for each in node.decorator_list):
        return fenced(f"{name}: {result}", "python")
    # A comma separates parameters if a name with a colon, or a marker, follows it.
    parameters = re.split(r", (?=\*{0,2}\w+: |[*/](?:,|$))", ast.unparse(node.args))
    parameters = [each.replace("=", " = ", 1) for each in parameters if each not in ("self", "cls")]
    end = f") -> {result}" if result else ")"
    line = f"{name}({', '.join(parameters)}{end}"
    if len(line) > _WIDTH:
        line = f"{name}(\n" + "".join(f"    {each},\n" for each in parameters) + end
    return fenced(line, "python")


def _is_public(path: str) -> bool:
    """Whether a name is public. A listed class includes its members."""
    listed = surface.listed(ROOT)
    return path in _released() or path in listed or path.rpartition(".")[0] in listed


@cache
def _released() -> frozenset[str]:
    return frozenset(parts(line)[1] for line in surface.recorded() if line.split()[0] in KINDS)


@cache
def _tree(module: str) -> ast.Module:
    return ast.parse(inspect.getsource(import_module(module)))


def _class_node(value: type) -> ast.ClassDef:
    nodes = (each for each in _tree(value.__module__).body if isinstance(each, ast.ClassDef))
    return next(each for each in nodes if each.name == value.__name__)
