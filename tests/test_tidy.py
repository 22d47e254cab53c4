"""Rules of the code that the linters of `make check` do not check.

Docstrings, swallowed exceptions, white space, who may import the wire; every module is installed, and used by
a program. Generated code is left out.
"""

from __future__ import annotations

import ast
import re
import subprocess
import tomllib
from collections.abc import Iterator
from functools import cache
from itertools import pairwise
from pathlib import Path

import pytest

from etcd_agent.cli.main import MODULES
from etcd_ctl import FAMILIES
from etcd_ctl.console import serving
from etcd_ctl.formats import FORMATS
from tests.waiting import WAIT_S

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = (
    "etcd_server",
    "etcd_client",
    "etcd_ctl",
    "etcd_fleet",
    "etcd_common",
    "etcd_agent",
    "plugins",
    "benchmarks",
    "scripts",
    "tools",
)
UNFINISHED = re.compile(r"\b(TO" + r"DO|FIX" + r"ME|XX" + r"X)\b")


@cache
def repository() -> tuple[Path, ...]:
    """The files of the repository, including new ones."""
    listed = subprocess.run(
        ["git", "ls-files", "-co", "--exclude-standard"],
        cwd=ROOT, capture_output=True, text=True, check=False, timeout=WAIT_S,
    )  # fmt: skip
    if listed.returncode:
        pytest.skip("not a git checkout")
    paths = (ROOT / line for line in listed.stdout.splitlines())
    return tuple(path for path in paths if path.is_file())


@cache
def tracked() -> tuple[Path, ...]:
    """The files that are not generated."""
    return tuple(path for path in repository() if not is_generated(path))


def is_generated(path: Path) -> bool:
    return "_pb2." in path.name or path.suffix == ".lock" or path.name == "LICENSE"


def text_of(path: Path) -> str:
    try:
        return path.read_text()
    except UnicodeDecodeError:
        return ""


@cache
def python_files() -> tuple[Path, ...]:
    return tuple(path for path in tracked() if path.suffix == ".py")


@cache
def tree_of(path: Path) -> ast.Module:
    return ast.parse(text_of(path), str(path))


def name_of(path: Path) -> str:
    """The dotted name of a module, "etcd_server.api.keys"."""
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def show(path: Path, line: int | None = None) -> str:
    return f"{path.relative_to(ROOT)}{'' if line is None else f':{line}'}"


def assert_none(found: list[str], what: str) -> None:
    assert not found, "\n".join([what, *found])


# --- the contents of a module -----------------------------------------------------------------------------


def test_every_module_has_a_docstring() -> None:
    found = [
        show(path)
        for path in python_files()
        if text_of(path).strip() and not ast.get_docstring(tree_of(path))
    ]
    assert_none(found, "modules without a docstring")


def test_no_exception_is_swallowed() -> None:
    """No bare `except`, no `except` that only passes, no `suppress` of all exceptions."""
    found = [show(path, line) for path in python_files() for line in _swallowed(tree_of(path))]
    assert_none(found, "exceptions swallowed")


def _swallowed(tree: ast.Module) -> Iterator[int]:
    for node in ast.walk(tree):
        if isinstance(node, ast.ExceptHandler):
            empty = all(isinstance(each, ast.Pass) for each in node.body)
            if node.type is None or empty:
                yield node.lineno
        elif (
            isinstance(node, ast.Call)
            and ast.unparse(node.func).endswith("suppress")
            and {ast.unparse(each) for each in node.args} & {"Exception", "BaseException"}
        ):
            yield node.lineno


def test_no_notes_of_unfinished_work() -> None:
    found = [
        show(path, number)
        for path in tracked()
        for number, line in enumerate(text_of(path).splitlines(), 1)
        if UNFINISHED.search(line)
    ]
    assert_none(found, "notes of unfinished work")


def test_every_package_is_installed() -> None:
    """An editable installation also finds those that `packages` in pyproject.toml omits; an RPM does not."""
    names = ("etcd_agent", "etcd_client", "etcd_common", "etcd_ctl", "etcd_fleet", "etcd_server")
    found = {name_of(path) for path in repository() if path.name == "__init__.py"}
    listed = set(tomllib.loads(text_of(ROOT / "pyproject.toml"))["tool"]["setuptools"]["packages"])
    assert {name for name in found if name.startswith(names)} == {
        name for name in listed if name.partition(".")[0] in names
    }


def test_white_space() -> None:
    found = []
    for path in tracked():
        text = text_of(path)
        for number, line in enumerate(text.splitlines(), 1):
            if line != line.rstrip() or ("\t" in line and path.name != "Makefile"):
                found.append(show(path, number))
        if text and not text.endswith("\n"):
            found.append(f"{show(path)}: no line feed at its end")
    assert_none(found, "tabs, spaces at the end of a line")


# --- the time limits of tests -----------------------------------------------------------------------------

WITHOUT_A_CLOCK = (
    "tests/cluster.py", "tests/golden/", "tests/properties/", "tests/sim/", "tests/unit/services/",
    "tests/unit/storage/",     "tests/unit/agent/test_rollout_rules.py", "tests/unit/client/fakes.py",
    "tests/unit/client/test_client_dns.py", "tests/unit/client/test_client_time_limits.py",
)  # fmt: skip
"""Tests in virtual time, or in which nothing waits."""
ONLY_SETTINGS = (
    "plugins/", "tests/test_tidy.py", "tests/unit/agent/test_agent_config.py",
    "tests/unit/agent/test_confd_files.py", "tests/unit/server/test_config.py",
    "tests/unit/server/test_rendezvous.py",
)  # fmt: skip
"""Their limits are values that are parsed and compared."""
NAME_OF_A_LIMIT = re.compile(r"(?!start_)(\w+_)?(timeout(_s)?|limit_s)")
"""`start_timeout_s` is a property of a unit, which a stand-in for systemd reports."""
PLACE_OF_THE_LIMIT = {
    "communicate": 1, "create_connection": 1, "join": 0, "result": 0, "select": 3, "set_default_timeout": 0,
    "settimeout": 0, "wait": 0, "wait_for": 1, "wait_for_exit": 0, "wait_until": 2,
}  # fmt: skip
"""For each function that waits, the index of the argument."""
LIMIT_IN_A_TEXT = re.compile(r'--(command|dial|total)-timeout[= ]\d|\b(dial|request)_timeout = "\d')


def test_tests_share_their_time_limits() -> None:
    """A limit of its own lets a test fail on a slow machine. One that is meant to run out is `expiring`."""
    found = [
        show(path, line)
        for path in python_files()
        if is_test(name_of(path)) and not show(path).startswith((*WITHOUT_A_CLOCK, *ONLY_SETTINGS))
        for line in _literal_limits(tree_of(path))
    ]
    assert_none(found, "time limits other than those of tests/waiting.py and tests/limits.py")


@pytest.mark.parametrize(
    ("code", "is_refused"),
    [
        ("run(timeout=5)", True),
        ("Client(connect_timeout_s=0.5)", True),
        ("thread.join(3)", True),
        ("wait_until(is_up, 'the start', 2)", True),
        ("def ask(port, limit_s=1): ...", True),
        ("def ask(*, timeout_s=1): ...", True),
        ("ctl('--command-timeout=3s')", True),
        ("ctl('--command-timeout', '3s')", True),
        ("{'ETCDCTL_DIAL_TIMEOUT': '9s'}", True),
        ("{'timeout_s': 1}", True),
        ("run(timeout=WAIT_S)", False),
        ("event.wait(expiring(0.1))", False),
        ("lock(timeout_s=0)", False),
    ],
)
def test_a_literal_limit_is_found(code: str, is_refused: bool) -> None:
    assert any(_literal_limits(ast.parse(code))) is is_refused


def _literal_limits(tree: ast.Module) -> Iterator[int]:
    """The lines that have a number as a limit. Zero is none, because nothing is waited for."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and LIMIT_IN_A_TEXT.search(str(node.value)):
            yield node.lineno
        for limit in _limits_in(node):
            if isinstance(limit, ast.Constant) and re.match(r"[0.]*[1-9]", str(limit.value)):
                yield limit.lineno


def _limits_in(node: ast.AST) -> Iterator[ast.expr | None]:
    """The arguments, default values and entries of this node that are time limits."""
    if isinstance(node, ast.keyword) and NAME_OF_A_LIMIT.fullmatch(node.arg or ""):
        yield node.value
    elif isinstance(node, ast.arguments):
        positional = zip(reversed(node.args), reversed(node.defaults), strict=False)
        for parameter, default in (*positional, *zip(node.kwonlyargs, node.kw_defaults, strict=True)):
            if NAME_OF_A_LIMIT.fullmatch(parameter.arg):
                yield default
    elif isinstance(node, ast.Dict):
        for key, value in zip(node.keys, node.values, strict=True):
            if re.fullmatch(r"\w*timeout_s|ETCDCTL_\w+_TIMEOUT", _constant_text(key)):
                yield value
    elif isinstance(node, ast.Call):
        function = getattr(node.func, "attr", None) or getattr(node.func, "id", None)
        if (place := PLACE_OF_THE_LIMIT.get(function)) is not None:
            yield from node.args[place : place + 1]
        for flag, value in pairwise(node.args):
            if _constant_text(flag) in ("--command-timeout", "--dial-timeout"):
                yield value


def _constant_text(node: ast.expr | None) -> str:
    return str(node.value) if isinstance(node, ast.Constant) else ""


# --- imports; the layers are contracts of import-linter, in pyproject.toml --------------------------------


@cache
def modules() -> dict[str, Path]:
    return {name_of(path): path for path in repository() if path.suffix == ".py"}


@cache
def imports(name: str) -> frozenset[str]:
    """The modules of this repository that a module imports anywhere in its code, and their packages."""
    found = set()
    for node in ast.walk(tree_of(modules()[name])):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            origin = _origin(name, node)
            found |= {origin, *(f"{origin}.{alias.name}" for alias in node.names)}
    found |= {".".join(each.split(".")[:depth]) for each in found for depth in range(1, each.count(".") + 1)}
    return frozenset(found & modules().keys())


def _origin(name: str, node: ast.ImportFrom) -> str:
    if not node.level:
        return node.module or ""
    is_package = modules()[name].name == "__init__.py"
    package = name.split(".")[: None if is_package else -1]
    package = package[: len(package) - node.level + 1]
    return ".".join([*package, *([node.module] if node.module else [])])


def reached_from(roots: set[str]) -> set[str]:
    reached: set[str] = set()
    waiting = set(roots)
    while waiting:
        name = waiting.pop()
        reached.add(name)
        waiting |= imports(name) - reached
    return reached


def ours() -> set[str]:
    """The modules of the product and its tools, without tests."""
    return {name for name in modules() if name.startswith(PACKAGES) and not is_test(name)}


def is_test(name: str) -> bool:
    return "tests" in name.split(".")


def entry_points() -> set[str]:
    """The modules where programs start: commands, plugins, libraries, and `python -m`."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    folders = project["tool"]["setuptools"]["package-dir"]
    declared = {target.partition(":")[0] for target in project["project"]["scripts"].values()}
    for group in project["project"]["entry-points"].values():
        for target in group.values():
            package, _, rest = target.partition(".")
            declared.add(f"{folders.get(package, package)}.{rest}")
    run = {name for name, path in modules().items() if '\nif __name__ == "__main__":\n' in text_of(path)}
    return declared | run | {"etcd_client", "etcd_client.aio", "etcd_agent"} | imported_by_name()


def imported_by_name() -> set[str]:
    """The modules with the commands, output formats and answers of etcd-pyctl, and the agent's commands."""
    places = [place.partition(":")[0] for family in FAMILIES.values() for place in family.values()]
    of_ctl = {f"etcd_ctl.{name}" for name in (*places, *(f"formats.{name}" for name in FORMATS))}
    of_ctl |= {f"etcd_ctl.console.{name}" for name in ("serving", *serving.MODULES)}
    return of_ctl | {f"etcd_agent.cli.{name}" for name in MODULES.values()}


def test_every_module_is_used() -> None:
    used = reached_from({name for name in entry_points() if not is_test(name)})
    packages = {name for name in ours() if not text_of(modules()[name]).strip()}
    assert_none(sorted(ours() - used - packages), "modules that no program imports")


def test_the_wire_is_imported_by_few_modules() -> None:
    """A search of the text, because import-linter does not see compiled modules."""
    wire = re.compile(
        r"^\s*(from\s+\S*\b_wire\s+import|import\s+\S*\b_wire\b|from\s+\S+\s+import\s.*\b_wire\b)"
    )
    importers = {
        name for name in ours() if any(wire.match(line) for line in text_of(modules()[name]).splitlines())
    }
    assert importers == {
        f"etcd_server.transport.{name}" for name in ("port", "grpc", "peer.port", "http.protojson")
    }


def test_plugins_import_only_the_agent_and_what_is_below_it() -> None:
    own = {name for name in ours() if name.startswith("plugins.")}
    allowed = ("plugins", "etcd_agent", "etcd_client", "etcd_common")
    strangers = [f"{name}: {each}" for name in own for each in imports(name) if not each.startswith(allowed)]
    assert_none(strangers, "plugins that import another part")


def test_pluggy_is_imported_in_two_places() -> None:
    pluggy = re.compile(r"^\s*(import|from)\s+pluggy\b", re.MULTILINE)
    importers = {name for name in ours() if pluggy.search(text_of(modules()[name]))}
    assert importers == {"etcd_agent.hooks.specs", "etcd_agent.hooks.loader"}
