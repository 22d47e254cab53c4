"""A plugin of pytest that runs seeds for a time: `pytest -p tests.levels.budget --minutes 10 FILE ...`.

It takes the tests that have a seed as a parameter, and gives each the same share of its seeds. The highest
seeds come first, because `make test` runs the lowest.
"""

import time
from collections import defaultdict
from itertools import pairwise

import pytest

SEEDS = frozenset({"seed", "first", "first_seed"})
"""The names of parameters that are a seed, or the first of several."""


def pytest_addoption(parser):
    parser.addoption("--minutes", type=float, required=True, help="begin no seed after so long")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    stories = defaultdict(list)
    for item in items:
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        if SEEDS & parameters.keys():
            others = repr([value for name, value in parameters.items() if name not in SEEDS])
            stories[item.path, item.originalname, others].append(item)
    shares = {
        item: place / len(seeds) for seeds in stories.values() for place, item in enumerate(reversed(seeds))
    }
    items[:] = sorted(shares, key=shares.get)


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session):
    if session.testsfailed or session.config.option.collectonly:
        return None  # pytest's own loop reports the errors of the collection.
    end_s = time.monotonic() + 60 * session.config.option.minutes
    for item, following in pairwise([*session.items, None]):
        is_last = time.monotonic() >= end_s
        item.ihook.pytest_runtest_protocol(item=item, nextitem=None if is_last else following)
        if is_last:
            break
    return True
