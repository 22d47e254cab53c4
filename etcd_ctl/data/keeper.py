"""The process that keeps the leases alive after `make-mirror --move`, until the source is gone.

It is not the command itself, because a script moves the clients and stops the source only after that has
ended. The settings of both clusters arrive on standard input, so that no password is among its arguments.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from dataclasses import asdict, replace
from math import inf

from etcd_client.copies.leases import Leases
from etcd_client.errors import EtcdError
from etcd_common.display.streams import drop_output
from etcd_ctl.commandline import Failure
from etcd_ctl.settings import Settings

_READY = b"ready\n"
_START_S = 30.0
"""How long the destination is waited for at the start, while the command waits for this process."""


class Keeper:
    """The process, from the side of the command. It outlives the command and its terminal."""

    def __init__(self, source: Settings, destination: Settings, ids: tuple[int, ...]) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", __name__],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, start_new_session=True,
        )  # fmt: skip
        assert self._process.stdin is not None
        both = [asdict(replace(each, debug=False)) for each in (source, destination)]
        with self._process.stdin as file:
            file.write(json.dumps([*both, ids]).encode())

    def wait_until_ready(self) -> int:
        """Wait for the keeper, and return its process ID, once it has renewed each lease. Raises Failure."""
        assert self._process.stdout is not None
        with self._process.stdout as file:
            if file.readline() != _READY:
                raise Failure(
                    f"the process that keeps the leases has ended with status {self._process.wait()}"
                )
        self._process.returncode = 0  # It is not waited for; Popen would warn that it still runs.
        return self._process.pid


def main() -> None:
    *both, ids = json.load(sys.stdin)
    source, destination = (Settings(**fields) for fields in both)
    ready_by_s = time.monotonic() + _START_S

    def wait(error: EtcdError) -> None:
        if time.monotonic() > ready_by_s:
            raise error

    with source.client(lasting=True) as old, destination.client(lasting=True) as new:
        leases = Leases(old, new, wait)
        leases.start(ids)
        ready_by_s = inf
        try:
            sys.stdout.buffer.write(_READY)
            sys.stdout.flush()
        except OSError:  # The command has been interrupted; the leases are needed nevertheless.
            drop_output()
        leases.outlast_source()


if __name__ == "__main__":
    main()
