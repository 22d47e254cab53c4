"""What a release has offered to programs, scripts and configuration files is still there.

Remove a line of tools/surface/released.txt only where users gain by the break, and give the upgrade step in
the changelog. If a table of a program has moved, name its new place in tools/surface/programs.py.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from pathlib import Path

import pytest

import etcd_client
from tools.surface import library, listed, programs, recorded

ROOT = Path(__file__).resolve().parents[2]


def is_python(line: str) -> bool:
    return line.partition(" ")[0] in library.KINDS


def test_the_python_names_of_all_releases() -> None:
    lines = list(filter(is_python, recorded()))
    broken = [f"{line}: {objection}" for line in lines if (objection := library.objection(line))]
    assert lines and not broken, "\n".join(broken)


def test_the_programs_of_all_releases() -> None:
    lines = {line for line in recorded() if not is_python(line)}
    missing = sorted(lines.difference(programs.lines(ROOT)))
    assert lines and not missing, "\n".join(missing)


def test_the_next_release_can_be_recorded() -> None:
    lines = set(library.lines(listed(ROOT), recorded()))
    assert lines and [line for line in lines if library.objection(line)] == []


def test_the_list_has_no_released_name() -> None:
    """A class that stayed in the list would make its later members public."""
    released = {library.parts(line)[1] for line in filter(is_python, recorded())}
    assert released.intersection(listed(ROOT)) == set()


def test_a_new_name_is_recorded_only_if_it_is_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    before = set(library.lines([], recorded()))
    monkeypatch.setattr("etcd_client.ops.novel", lambda key: None, raising=False)
    monkeypatch.setattr("etcd_client.novel", 1, raising=False)
    monkeypatch.setattr("etcd_client.__all__", [*etcd_client.__all__, "novel"])
    monkeypatch.setattr("etcd_client.Client.novel", lambda self: None, raising=False)
    assert set(library.lines([], recorded())) == before
    names = ["etcd_client.ops.novel", "etcd_client.novel", "etcd_client.Client.novel"]
    assert set(library.lines(names, recorded())).difference(before, recorded()) == {
        "call etcd_client.ops.novel(key)",
        "name etcd_client.novel",
        "all etcd_client novel",
        "call etcd_client.Client.novel(self)",
    }


def test_a_listed_class_includes_its_members_but_a_module_does_not() -> None:
    assert set(library.lines(["etcd_client.ops"], [])) <= set(recorded())
    assert not any("delete" in line for line in library.lines(["etcd_client.ops"], []))
    lines = set(library.lines(["etcd_client.Lease", "etcd_client.NotFound"], []))
    assert {"name etcd_client.Lease.lost", "base etcd_client.NotFound RequestError"} <= lines


def test_a_new_argument_of_a_released_function_is_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcd_client.ops.delete", lambda key, novel=1: None)
    assert list(library.lines([], ["call etcd_client.ops.delete(key)"])) == [
        "call etcd_client.ops.delete(key, novel=_)"
    ]


@pytest.mark.parametrize(
    "line",
    [
        "import etcd_client.nothing",
        "name etcd_client.Lease.nothing",
        "all etcd_client import_module",
        "base etcd_client.NotFound NotNow",
        "call etcd_client.ops.delete(key, nothing=_)",
        "await etcd_client.Client.close(self)",
    ],
)
def test_a_wrong_line_is_noticed(line: str) -> None:
    assert library.objection(line)


@pytest.mark.parametrize(
    ("new", "is_accepted"),
    [
        (lambda a, b=1, *, c=1: None, True),
        (lambda a=1, b=1, c=1, d=1, **more: None, True),
        (lambda a, b, *, c=1: None, False),
        (lambda a, b=1, *, c=1, d: None, False),
        (lambda a, d=1, b=1, *, c=1: None, False),
        (lambda a, *, b=1, c=1: None, False),
        (lambda a, /, b=1, *, c=1: None, False),
        (lambda a, b=1: None, False),
    ],
)
def test_a_signature_may_only_accept_more(new: Callable[..., None], is_accepted: bool) -> None:
    old = inspect.signature(lambda a, b=1, *, c=1: None)
    assert (library.difference(old, inspect.signature(new)) == "") is is_accepted
