"""These tests need earlier releases, so only `make test-upgrade` collects them (`__main__.py`)."""

import os
from pathlib import Path

import pytest

CHECKOUTS = [Path(each) for each in os.environ.get("UPGRADE_FROM", "").split(os.pathsep) if each]
collect_ignore_glob = [] if CHECKOUTS else ["test_*.py"]


@pytest.fixture(params=CHECKOUTS, ids=lambda checkout: checkout.name)
def earlier(request: pytest.FixtureRequest) -> list[str]:
    """The command that starts the server of an earlier release."""
    return [str(request.param / ".venv" / "bin" / "etcd-py")]
