"""A plugin of pytest that leaves tests to a higher level.

With TEST_LEVEL=release those are the repetitions with etcd as the store; with TEST_LEVEL=ci also the tests
that ci.toml leaves to the release.
"""

import os
import re
import tomllib
from pathlib import Path

import pytest

CI = tomllib.loads(Path(__file__).with_name("ci.toml").read_text())


def is_below(test, name):
    """Whether the ID of a test is `name`, or belongs to that folder, file or parametrised test."""
    return test == name or test.startswith((f"{name}/", f"{name}::", f"{name}["))


def runs_in_ci(test):
    """The longest entry of ci.toml that names the test decides. A test that it does not name runs."""
    entries = [(name, kind) for kind in ("leave", "keep") for name in CI[kind] if is_below(test, name)]
    return not entries or max(entries)[1] == "keep"


def is_repeated_on_etcd(test, all_tests):
    """Whether the test has a release of etcd as its store, and also exists with etcd-py."""
    twin = re.sub(r"\b3\.\d\b", "etcd-py", test, count=1)
    return twin != test and twin in all_tests


def chosen_for_release(tests):
    """The IDs of the tests that `make test-release` runs."""
    all_tests = set(tests)
    return {
        test
        for test in tests
        if not is_repeated_on_etcd(test, all_tests) or any(is_below(test, name) for name in CI["each_store"])
    }


def chosen_for_ci(tests):
    """The IDs of the tests that CI runs."""
    return set(filter(runs_in_ci, chosen_for_release(tests)))


def pytest_ignore_collect(collection_path, config):
    """Save the import of a file of which CI runs nothing."""
    if os.environ.get("TEST_LEVEL") != "ci" or not collection_path.is_relative_to(config.rootpath):
        return None
    name = str(collection_path.relative_to(config.rootpath))
    is_needed = runs_in_ci(name) or any(is_below(kept, name) for kept in CI["keep"])
    return None if is_needed else True


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if choose := {"ci": chosen_for_ci, "release": chosen_for_release}.get(os.environ.get("TEST_LEVEL")):
        chosen = choose([item.nodeid for item in items])
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in chosen])
        items[:] = [item for item in items if item.nodeid in chosen]
