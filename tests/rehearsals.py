"""Whether this machine permits the namespaces of a rehearsal."""

from functools import cache

import pytest

from etcd_agent.rehearsal import launch
from etcd_agent.rehearsal.sites import Program
from tests.waiting import WAIT_S


@cache
def obstacle() -> str:
    """Return why nothing can be rehearsed here, or ""."""
    try:
        launch.answers(Program(command=["true"], check_command=[]), {}, {}, [], served=None, start_s=WAIT_S)
    except launch.NoRehearsalError as error:
        return str(error)
    return ""


def require_rehearsals() -> None:
    if obstacle():
        pytest.skip(f"a rehearsal needs root and namespaces: {obstacle()}")
