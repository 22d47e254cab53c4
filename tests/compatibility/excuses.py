"""A plugin of pytest for the tests of a release: only the chosen run, and those in excused.toml must fail."""

import os
import re
import tomllib
from pathlib import Path

import pytest

import tests  # noqa: F401  (moved_names.py, which must be active before a test module is imported)


def _is_repeated_on_etcd(test, all_tests):
    """Whether the test has etcd as its store, and also exists with etcd-py."""
    twin = re.sub(r"\b3\.\d\b", "etcd-py", test, count=1)
    return twin != test and twin in all_tests


def pytest_collection_modifyitems(items):
    chosen = set(Path("chosen").read_text().splitlines())
    items[:] = [item for item in items if item.nodeid.partition("[")[0] in chosen]
    if not os.environ.get("EVERY_STORE"):
        all_ids = {item.nodeid for item in items}
        items[:] = [item for item in items if not _is_repeated_on_etcd(item.nodeid, all_ids)]
    excuses = tomllib.loads(Path(__file__).resolve().with_name("excused.toml").read_text()).get("excuse", ())
    by_test = {test: excuse for excuse in excuses for test in excuse["tests"]}
    for item in items:
        if excuse := by_test.get(item.nodeid) or by_test.get(item.nodeid.partition("[")[0]):
            item.add_marker(pytest.mark.xfail(reason=excuse["reason"], strict=not excuse.get("may_pass")))
