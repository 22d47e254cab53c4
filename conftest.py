"""What holds for all tests."""

from __future__ import annotations

import gc
import logging
import os
import signal

import pytest
from hypothesis import HealthCheck, settings

from tests import limits

pytest_plugins = (
    "tests.levels.selection",
    "tests.levels.skips",
    "tests.levels.cpu_time",
    "tests.levels.pages",
)

# The agent forks processes for rendering. Where a test has used grpcio in the same process before, grpcio's
# handlers of forks would hang or end the children.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

limits.apply()

# With the defaults, garbage collection takes a quarter of the CPU time of a process that runs tests.
gc.set_threshold(20_000)

# A job in the background of a script ignores SIGINT, and so would each program that a test interrupts.
signal.signal(signal.SIGINT, signal.default_int_handler)

# Each run tries the same examples, whatever the machine's load. `--hypothesis-profile default` tries others.
settings.register_profile(
    "seeded", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("seeded")

SLOW = (
    "tests/packages/booted/",
    "tests/sim/",
    "tests/namespaces/",
    "tests/properties/",
    "tests/integration/utl/test_recovery_matrix.py",
    "tests/integration/fleet/test_fleet_agents.py",
    "tests/faults/",
    "tests/console/",
    "tests/integration/",
)


@pytest.fixture(autouse=True)
def _level_of_logs():
    """A command that runs in this process sets it, and would hide warnings from the tests after it."""
    level = logging.getLogger().level
    yield
    logging.getLogger().setLevel(level)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Slow files come first, so that no process works alone at the end."""
    items.sort(key=lambda item: [*map(item.nodeid.startswith, SLOW), True].index(True))


def pytest_collection_finish() -> None:
    """The modules and the collected tests live until the end, so the garbage collector may skip them."""
    gc.freeze()
