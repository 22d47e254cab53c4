"""Disks that the store fills with its own journals: writes succeed again without a restart, and a member that
starts without any free space leads, serves reads and refuses writes.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path

import grpc

from etcd_server.api.proto import rpc_pb2
from tests.faults.test_full_disk import (
    Case,
    Ledger,
    check_that_reading_goes_on,
    check_that_writing_is_refused,
    on_a_small_disk,
    on_each_disk,
)
from tests.limits import expiring
from tests.live import COMPACT, DELETE, Calls, in_mount_namespace
from tests.waiting import WAIT_S, wait_until


def fill(calls: Calls, ledger: Ledger, size: int) -> None:
    """Put until all writes are refused; the store frees space for a while after the first refusal."""

    def is_full() -> bool:
        ledger.put_until_refused(calls, size)
        try:
            wait_until(lambda: ledger.put(calls, size)[0] == grpc.StatusCode.OK, "room", expiring(3.0))
        except AssertionError:
            return True
        return False

    wait_until(is_full, "a full disk")


def scenario_filled_by_its_own_journals(kind: str, folder: str) -> None:
    ledger = Ledger()
    with on_a_small_disk(kind, folder, "20m") as (server, _):
        server.start()
        with server.calls() as calls:
            fill(calls, ledger, 100_000)
            check_that_reading_goes_on(server, calls, ledger)
            deletion = calls.call(DELETE, rpc_pb2.DeleteRangeRequest(key=b"0", range_end=b"9"))
            assert deletion.deleted >= len(ledger.acknowledged)
            ledger.acknowledged.clear()
            calls.call(COMPACT, rpc_pb2.CompactionRequest(revision=deletion.header.revision, physical=True))
            # Writes resume before all space is released, so a burst may reach the limit once more.
            for _ in range(20):
                ledger.put_until_taken(calls, 100_000)
            ledger.check(calls)
        assert server.stop() == 0
        assert server.verify().returncode == 0


def scenario_started_where_no_byte_is_left(kind: str, folder: str) -> None:
    """The log itself has reached the end of the disk, and the reserve is used up, too."""
    ledgers = [Ledger() for _ in range(4)]
    with on_a_small_disk(kind, folder, "40m") as (server, junk):
        server.start()
        with server.calls() as calls:
            assert ledgers[0].put(calls)[0] == grpc.StatusCode.OK

            def write(number: int, ledger: Ledger) -> None:
                ledger._count = number * 10_000
                for _ in range(10):
                    ledger.put(calls, 1_000_000, timeout_s=expiring(2))

            threads = [threading.Thread(target=write, args=each) for each in enumerate(ledgers, 1)]
            junk.take(16_000_000)  # The clients may fill all the rest, and its removal must make room.
            for thread in threads:
                thread.start()
            junk.fill()
            for thread in threads:
                thread.join(WAIT_S)
                assert not thread.is_alive()
        for _ in range(4):
            server.kill()
            junk.fill()
            server.start()
            junk.fill()
            with server.calls() as calls:
                for ledger in ledgers:
                    ledger.check(calls)
                check_that_writing_is_refused(calls, ledgers[0])
                check_that_reading_goes_on(server, calls, ledgers[0])
        junk.remove()
        with server.calls() as calls:
            ledgers[0].put_until_taken(calls)
        assert server.stop() == 0
        assert server.verify().returncode == 0


CASES: tuple[Case, ...] = (
    (scenario_filled_by_its_own_journals, "tmpfs"),
    (scenario_filled_by_its_own_journals, "ext4"),
    (scenario_started_where_no_byte_is_left, "tmpfs"),
    (scenario_started_where_no_byte_is_left, "ext4"),
)


@on_each_disk(CASES)
def test_small_disk(scenario: Callable[[str, str], None], kind: str, tmp_path: Path) -> None:
    in_mount_namespace("tests.faults.test_small_disk", scenario.__name__, kind, str(tmp_path))
