"""What a release has offered to programs, scripts and configuration files is still there.

Do not remove a line of tools/surface/released.txt. If a name has moved, leave a module that forwards to it;
if a table of a program has moved, add its new place to tools/surface/programs.py.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from pathlib import Path

import pytest

from tools.surface import library, programs, recorded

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
    lines = set(library.lines(ROOT))
    assert "all etcd_client Client" in lines
    assert [line for line in lines if library.objection(line)] == []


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
