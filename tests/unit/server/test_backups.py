"""The processes that write snapshots for clients: they end before state.db is replaced."""

from __future__ import annotations

import queue
from pathlib import Path
from typing import Any

from etcd_server.api.errors import Internal
from etcd_server.runtime.snapshots.backups import BackupRead, Backups
from etcd_server.services.turn.events import Effects
from etcd_server.storage.directory.datadir import DataDirectory
from tests.unit.machine.machines import Lab
from tests.waiting import WAIT_S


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
