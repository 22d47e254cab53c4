"""These tests need MySQL, so only `make test-release PARTS=logins` runs them."""

import os
from contextlib import ExitStack

import pytest

collect_ignore_glob = [] if os.environ.get("TEST_LOGINS") else ["test_*.py"]


@pytest.fixture
def stack():
    with ExitStack() as made:
        yield made
