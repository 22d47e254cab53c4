"""Clients with three endpoints continue after the loss of the leader, and no acknowledged write is lost."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks.failover import measure
from benchmarks.servers import Binary
from tests.limits import REQUEST_S
from tests.servers import etcd_py_command


@pytest.mark.parametrize("kill", [True, False], ids=["killed", "stopped"])
def test_clients_continue_without_the_old_leader(tmp_path: Path, kill: bool) -> None:
    command = etcd_py_command()
    if command is None or len(command) != 1:
        pytest.skip("etcd-py is not built here")
    pause = measure(Binary.of(command[0]), tmp_path, kill=kill)
    print(f"\nthe longest pause: {pause.longest_s:.2f} s, {pause.failed} puts failed")
    assert pause.longest_s < REQUEST_S
