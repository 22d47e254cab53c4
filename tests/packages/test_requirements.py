"""The packages that `make` and the RPMs install are the project's dependencies, pinned with hashes."""

from __future__ import annotations

import re
import tomllib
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


@pytest.mark.parametrize("lock", LOCKS)
def test_every_pin_has_hashes(lock: str) -> None:
    for name, entry in pinned(lock).items():
        assert re.search(r"==\S+ \\\n    --hash=sha256:[0-9a-f]{64}", entry), name


def test_a_package_has_one_pinned_version() -> None:
    """So the tested versions are those in the RPMs."""
    for one, other in combinations(LOCKS, 2):
        assert pinned(one).keys() & pinned(other).keys() == set(), (one, other)


def test_the_demo_installs_only_what_it_uses() -> None:
    table = re.findall(r"^(?:needs=')?(\S+) \S+ \S+ ([a-z,*-]+)'?$", read("scripts/setup.sh"), re.MULTILINE)
    assert len(table) > 15
    assert {tool for tool, purposes in table if {"demo", "*"} & set(purposes.split(","))} == {"cc", "nginx"}
