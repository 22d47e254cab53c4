"""Finds the tests of a release that use only what is public, by reading their source.

A test is private if it reaches a name of the product that tools/surface/released.txt does not have, either
itself or through its fixtures and helpers. The search ends at DRIVERS.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from tools.surface import recorded

DRIVERS = (
    "etcd_agent.render.renderer.Renderer",
    "etcd_agent.cli.main.cli",
    "etcd_agent.cli.main.main",
    "etcd_agent.config.agent_file",
    "etcd_agent.errors",
    "etcd_agent.model.settings.AgentConfig",
    "etcd_client.certificates.issue.Use",
    "etcd_client.connection.transport",
    "etcd_ctl.main",
    "etcd_server.api.methods",
    "etcd_server.api.proto",
    "etcd_server.utl.main.main",
    "tests.convert.support",
    "tests.integration.doctor_support",
    "tests.integration.fleet_support",
    "tests.name_server",
    "tests.plugin_support",
    "tests.tls",
    "tests.web_site",
)
"""With these a test does what a user does: run a command, load a file, render a template, send a request."""
_OF_THE_PRODUCT = re.compile(
    r"(etcd_(agent|agent_plugins|client|common|ctl|fleet|server)|plugins|benchmarks|scripts|tools)\b"
)


class Suite:
    """The test modules below `root`, as a graph of dotted names."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._public = {re.split(r"[ (]", line)[1] for line in recorded()}
        self._modules: dict[str, dict[str, set[str]]] = {}

    def public_tests(self, path: Path) -> list[str]:
        """The IDs of the file's public tests, for pytest."""
        file = path.relative_to(self._root)
        module = ".".join(file.with_suffix("").parts)
        tests = [name for name in self._references(module) if name.startswith("test_")]
        return [f"{file}::{test}" for test in tests if not any(self.private_names(f"{module}.{test}", set()))]

    def private_names(self, dotted: str, seen: set[str]) -> Iterator[str]:
        """The private names that this one reaches."""
        is_driver = any(f"{dotted}.".startswith(f"{driver}.") for driver in DRIVERS)
        if is_driver or dotted in seen or dotted in self._public:
            return
        seen.add(dotted)
        if _OF_THE_PRODUCT.match(dotted) and ".tests." not in dotted:
            yield dotted
        elif "tests." in dotted:
            module, _, name = dotted.rpartition(".")
            for reference in self._references(module).get(name, ()):
                yield from self.private_names(reference, seen)

    def _references(self, module: str) -> dict[str, set[str]]:
        if module not in self._modules:
            path = self._root / f"{module.replace('.', '/')}.py"
            self._modules[module] = references(module, path.read_text()) if path.exists() else {}
        return self._modules[module]


def references(module: str, source: str) -> dict[str, set[str]]:
    """For each top-level name of a module, the dotted names that its definition mentions."""
    found: dict[str, set[str]] = {}
    imported: dict[str, str] = {}
    for statement in ast.parse(source).body:
        match statement:
            case ast.Import() | ast.ImportFrom():
                imported |= _imported(statement)
            case (
                ast.FunctionDef(name)
                | ast.AsyncFunctionDef(name)
                | ast.ClassDef(name)
                | ast.AnnAssign(ast.Name(name))
                | ast.Assign([ast.Name(name), *_])
            ):
                found[name] = set(_mentioned(module, statement, imported))
    return {name: {origin} for name, origin in imported.items()} | found


def _imported(statement: ast.Import | ast.ImportFrom) -> dict[str, str]:
    prefix = f"{statement.module}." if isinstance(statement, ast.ImportFrom) else ""
    return {alias.asname or alias.name.partition(".")[0]: prefix + alias.name for alias in statement.names}


def _mentioned(module: str, definition: ast.stmt, imported: dict[str, str]) -> Iterator[str]:
    for node in ast.walk(definition):
        match node:
            case ast.Name(name) | ast.arg(name):  # an argument may name a fixture
                yield f"{module}.{name}"
            case ast.Attribute(ast.Name(helper), name) if imported.get(helper, "").startswith("tests."):
                yield f"{imported[helper]}.{name}"
            case ast.Import() | ast.ImportFrom():
                yield from _imported(node).values()
            case ast.Call(ast.Attribute(attr="setattr" | "import_module"), [ast.Constant(str(dotted)), *_]):
                yield dotted
            case ast.Call(ast.Name("plugin_module"), [ast.Constant(str(inner))]) if "." in inner:
                yield f"etcd_agent_plugins.{inner}"
