"""The packages that `make` and the RPMs install are the project's dependencies, pinned with hashes."""

from __future__ import annotations

import re
import runpy
import tomllib
from importlib.metadata import packages_distributions
from itertools import combinations

import pytest

from tests.markdown import ROOT, read

NAME = re.compile(r"^[A-Za-z0-9._-]+")
LOCKS = (
    "requirements",
    "build-requirements",
    "cross-requirements",
    "driver-requirements",
    "node-requirements",
    "test-requirements",
    "encryption-requirements",
)


def normal(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def names(requirements: list[str]) -> set[str]:
    return {normal(found[0]) for each in requirements if (found := NAME.match(each))}


def pinned(lock: str = "requirements") -> dict[str, str]:
    """{name: the rest of its entry, with version and hashes}."""
    entries = re.split(r"\n(?=\S)", read(f"packaging/rpm/{lock}.txt").strip())
    return {normal(entry.partition("==")[0]): entry for entry in entries}


def test_every_dependency_is_pinned() -> None:
    """`packaging/rpm/relock.sh --keep` pins a dependency that was added to pyproject.toml."""
    document = tomllib.loads((ROOT / "pyproject.toml").read_text())
    project = document["project"]
    assert names(project["dependencies"]) - pinned().keys() == set()
    assert names(document["build-system"]["requires"]) - pinned("build-requirements").keys() == set()
    assert names(project["optional-dependencies"]["encryption"]) == pinned("encryption-requirements").keys()
    tests = names(project["optional-dependencies"]["dev"])
    assert tests - pinned("test-requirements").keys() - pinned().keys() == set()


@pytest.mark.parametrize("lock", [*LOCKS, "site-requirements"])
def test_every_pin_has_hashes(lock: str) -> None:
    for name, entry in pinned(lock).items():
        assert re.search(r"==\S+ \\\n    --hash=sha256:[0-9a-f]{64}", entry), name


def test_a_package_has_one_pinned_version() -> None:
    """So the tested versions are those in the RPMs."""
    for one, other in combinations(LOCKS, 2):
        assert pinned(one).keys() & pinned(other).keys() == set(), (one, other)
    of_site = pinned("site-requirements")  # It has an environment of its own, and so repeats some.
    for lock in LOCKS:
        for name in of_site.keys() & pinned(lock).keys():
            assert of_site[name].split()[0] == pinned(lock)[name].split()[0]


def test_the_demo_installs_only_what_it_uses() -> None:
    table = re.findall(r"^(?:needs=')?(\S+) \S+ \S+ ([a-z,*-]+)'?$", read("scripts/setup.sh"), re.MULTILINE)
    assert len(table) > 15
    assert {tool for tool, purposes in table if {"demo", "*"} & set(purposes.split(","))} == {"cc", "nginx"}


def imported_modules(folder: str) -> set[str]:
    """The top-level names that the source in a folder imports anywhere, also within a function."""
    sources = (path.read_text() for path in (ROOT / folder).rglob("*.py") if "tests" not in path.parts)
    statement = re.compile(r"^ *(?:import (\w+)|from (\w+)\S* import )", re.MULTILINE)
    return {plain or source for text in sources for plain, source in statement.findall(text)}


@pytest.mark.parametrize(
    "folder", ["etcd_server", "etcd_ctl", "etcd_agent", "etcd_fleet", "etcd_client", "etcd_common"]
)
def test_each_package_has_what_it_imports(folder: str) -> None:
    """A host may have only the server's package, or only the agent's."""
    layout = runpy.run_path(str(ROOT / "packaging/rpm/layout.py"))
    installed = {"libs", layout["PART_OF"].get(folder, "libs")}
    modules = imported_modules(folder) | (imported_modules("plugins") if folder == "etcd_agent" else set())
    distributions = packages_distributions()
    needed = {normal(name) for module in modules for name in distributions.get(module, ())}
    assert needed
    assert {name for name in needed if layout["PACKAGE_OF"].get(name, "libs") not in installed} == set()
