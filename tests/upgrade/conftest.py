"""These tests need an earlier release, so only `python -m tests.upgrade` collects them."""

import os
from pathlib import Path

import pytest

CHECKOUTS = [Path(each) for each in os.environ.get("UPGRADE_FROM", "").split(os.pathsep) if each]
collect_ignore_glob = [] if CHECKOUTS else ["test_*.py"]


@pytest.fixture(params=CHECKOUTS, ids=lambda checkout: checkout.name)
def earlier(request: pytest.FixtureRequest) -> list[str]:
    """The command that starts the server of an earlier release."""
    return [str(request.param / ".venv" / "bin" / "etcd-py")]
