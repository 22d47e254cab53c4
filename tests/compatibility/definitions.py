"""Reads the modules of a tree of tests, and finds what a name in one of them means. Nothing is imported."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path, PurePath

EFFECTS = "<effects>"
"""The name for the statements of a module that act without being mentioned."""
OF_LIMITS = ("tests.waiting", "tests.limits")
"""These modules are not read, so their names count like those of another project."""
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
_CALLED_BY_PYTEST = ("pytest", "setup_module", "setup_function", "teardown_")


class Module:
    """The top-level statements of a file by the name that they define, and the origins of its imports."""

    def __init__(self, file: str, source: str) -> None:
        self.file = PurePath(file)
        self.statements: dict[str, list[ast.stmt]] = {}
        self.imports: dict[str, str] = {}
        for statement in ast.parse(source).body:
            if isinstance(statement, ast.Import | ast.ImportFrom) and _is_plain(statement):
                self.imports |= origins(statement)
            elif not is_docstring(statement):
                names = _defined_by(statement)
                if not names or names[0].startswith(_CALLED_BY_PYTEST) or self._may_register(statement):
                    names.append(EFFECTS)
                for name in names:
                    self.statements.setdefault(name, []).append(statement)

    def _may_register(self, statement: ast.stmt) -> bool:
        """Whether it is a helper with a decorator of the tests' own, which may add it to a table."""
        if not isinstance(statement, _DEFINITIONS) or statement.name.startswith("test_"):
            return False
        names = (ast.unparse(each).partition("(")[0].partition(".")[0] for each in statement.decorator_list)
        return any(name in self.statements or "tests" in self.imports.get(name, "") for name in names)


Definition = tuple[Module, str]
Meaning = Definition | Module | str
"""A text is the dotted name of something that is not compared, such as the product."""


class Tree:
    """The modules of the tests below `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.module = cache(self._module)
        self.fixtures = cache(self._fixtures)

    def _module(self, dotted: str) -> Module | None:
        file = f"{dotted.replace('.', '/')}.py"
        is_of_tests = dotted not in OF_LIMITS and {"tests", "conftest"} & {*dotted.split(".")}
        path = self._root / file
        return Module(file, path.read_text()) if is_of_tests and path.is_file() else None

    def module_in(self, file: PurePath) -> Module | None:
        return self.module(".".join(file.with_suffix("").parts))

    def resolve(self, module: Module, name: str) -> Meaning:
        """What a name means in the module. An unknown one is a definition without statements."""
        if name in module.imports and name not in module.statements:
            return self.find(module.imports[name])
        return module, name

    def find(self, dotted: str) -> Meaning:
        parent, _, name = dotted.rpartition(".")
        if module := self.module(dotted):
            return module
        return self.resolve(module, name) if (module := self.module(parent)) else dotted

    def _fixtures(self, module: Module) -> tuple[dict[str, list[Definition]], list[Definition]]:
        """The fixtures that the module's tests can ask for, by name, and what runs for them unasked.

        Nothing of the root conftest.py counts as unasked.
        """
        conftests = (self.module_in(folder / "conftest.py") for folder in module.file.parents)
        named: dict[str, list[Definition]] = {}
        unasked: list[Definition] = []
        for scope in (module, *filter(None, conftests)):
            automatic = [(scope, EFFECTS)]
            for name in sorted({*scope.statements, *scope.imports} - {EFFECTS}):
                if isinstance(definition := self.resolve(scope, name), tuple):
                    for options in _fixture_options(definition):
                        named.setdefault(options.get("name", name).strip("'"), []).append(definition)
                        if "autouse" in options:
                            automatic.append(definition)
            if scope.file != PurePath("conftest.py"):
                unasked += automatic
        return named, unasked


def statements_of(definition: Definition) -> list[ast.stmt]:
    module, name = definition
    return module.statements.get(name, [])


def origins(statement: ast.Import | ast.ImportFrom) -> dict[str, str]:
    """The dotted name of each thing that the statement imports."""
    prefix = f"{statement.module}." if isinstance(statement, ast.ImportFrom) else ""
    return {alias.asname or alias.name: prefix + alias.name for alias in statement.names}


def is_docstring(node: object) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


def is_untraceable(node: ast.AST) -> bool:
    """Whether it is a relative import, or one of all names."""
    return isinstance(node, ast.ImportFrom) and (node.level > 0 or node.names[0].name == "*")


def _is_plain(statement: ast.Import | ast.ImportFrom) -> bool:
    """Whether the import gives one name to each thing, unlike `import tests.live`."""
    return not is_untraceable(statement) and not any("tests." in name for name in origins(statement))


def _defined_by(statement: ast.stmt) -> list[str]:
    match statement:
        case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
            return [name]
        case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
            return [name]
        case ast.Assign([ast.Tuple(targets)]) if all(isinstance(each, ast.Name) for each in targets):
            return [ast.unparse(each) for each in targets]
    return []


def _fixture_options(definition: Definition) -> Iterator[dict[str, str]]:
    """The source of the keyword arguments of each `fixture` that decorates the definition, or makes it."""
    for statement in statements_of(definition):
        makers = [statement.value] if isinstance(statement, ast.Assign) else []
        for maker in getattr(statement, "decorator_list", makers):
            nodes = list(ast.walk(maker))
            if any(getattr(node, "attr", getattr(node, "id", "")) == "fixture" for node in nodes):
                yield {
                    str(node.arg): ast.unparse(node.value) for node in nodes if isinstance(node, ast.keyword)
                }
