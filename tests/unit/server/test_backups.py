"""The processes that write snapshots for clients: they end before state.db is replaced."""

from __future__ import annotations

import queue
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api.errors import Internal
from etcd_server.runtime.snapshots import backups as module
from etcd_server.runtime.snapshots.backups import BackupRead, Backups
from etcd_server.services.turn.events import Effects
from etcd_server.storage.directory.datadir import DataDirectory
from tests.unit.machine.machines import Lab
from tests.waiting import WAIT_S, wait_until


def test_no_process_reads_the_state_while_it_is_replaced(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path)
    lab = Lab(tmp_path)
    for number in range(3_000):
        lab.put(b"%d" % number, bytes(1_000))
    lab.machine.commit()
    posted: queue.SimpleQueue[Any] = queue.SimpleQueue()
    backups = Backups(directory, posted.put, "3.6.0", lambda *durations_s: None)
    backups.perform(Effects(backups=(1,)))
    with backups.state_closed():
        ended = posted.get(timeout=WAIT_S)
        assert isinstance(ended, BackupRead) and isinstance(ended.part, Internal)
    backups.perform(Effects(backups=(2,)))
    part = posted.get(timeout=WAIT_S)
    assert part.stream_id == 2 and isinstance(part.part, bytes)
    backups.perform(Effects(backup_steps=((1, False), (2, False))))
    backups.close()
    directory.close()


@pytest.mark.parametrize("has_clients", [False, True])
def test_only_other_clients_make_the_parts_small(
    has_clients: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module.pacing, "REPORT_HOLDS_S", 3600.0)
    directory, lab = DataDirectory.open(tmp_path), Lab(tmp_path)
    lab.put(b"key", bytes(module.IDLE_PART_BYTES))
    lab.machine.commit()
    posted: queue.SimpleQueue[Any] = queue.SimpleQueue()
    backups = Backups(directory, posted.put, "3.6.0", lambda *durations_s: None)
    backups.perform(Effects(backups=(1,), answers=[(7, b"")] if has_clients else []))
    part = posted.get(timeout=WAIT_S).part
    assert (len(part) < module.IDLE_PART_BYTES) is has_clients
    backups.close()
    directory.close()


def test_the_process_is_told_about_clients(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    waits_for_a_report = "import select, sys; select.select([{reports}], [], []); sys.exit('told')"
    monkeypatch.setattr(module, "_PROGRAM", waits_for_a_report)
    directory = DataDirectory.open(tmp_path)
    Lab(tmp_path).machine.commit()
    posted: queue.SimpleQueue[Any] = queue.SimpleQueue()
    backups = Backups(directory, posted.put, "3.6.0", lambda *durations_s: None)
    backups.perform(Effects(backups=(1,)))

    def has_ended() -> bool:
        backups.perform(Effects(answers=[(7, b"")]))
        return not posted.empty()

    wait_until(has_ended, "the process has got a report")
    assert backups._running[1]._process.returncode == 1
    backups.close()
    directory.close()
