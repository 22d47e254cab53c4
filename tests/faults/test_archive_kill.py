"""SIGKILL of a server that writes an archive: states of random revisions and times are restored and compared
with the acknowledged writes.

A test run has 3 rounds; ARCHIVE_ROUNDS=50 for more. ARCHIVE_SEED selects other random numbers.
"""

from __future__ import annotations

import os
import random
import re
import signal
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest
import requests

from etcd_server.interchange.archive import ranges, rebuild
from etcd_server.storage.archive import folder as archive
from tests.archives import last_entry
from tests.live import Calls, LiveServer, assert_no_traceback
from tests.unit.machine.machines import Lab
from tests.waiting import WAIT_S, wait_until

ROUNDS = int(os.environ.get("ARCHIVE_ROUNDS", "3"))
SEED = int(os.environ.get("ARCHIVE_SEED", "1"))
CLIENTS, KEYS = 4, 5
RESTORES = ROUNDS + 1
"""Of revisions, and as many of times."""
LATENESS_S = 3.0
"""The times of the archive are exact to about a second; a loaded machine adds to it."""


@dataclass
class Write:
    """revision, acknowledged_s: 0 if there was no response."""

    key: bytes
    begun_s: float
    revision: int = 0
    acknowledged_s: float = 0.0


def write(server: LiveServer, name: str, ledger: dict[bytes, Write], draw: random.Random) -> None:
    """Put unique values until the server ends."""
    with server.calls() as calls:
        try:
            while True:
                value = b"%s %d" % (name.encode(), len(ledger))
                key = b"%s/%d" % (name.encode(), draw.randrange(KEYS))
                ledger[value] = made = Write(key, time.time())
                made.revision = calls.put(key, value).header.revision
                made.acknowledged_s = time.time()
        except grpc.RpcError as error:
            assert error.code() == grpc.StatusCode.UNAVAILABLE


def run_round(server: LiveServer, number: int, draw: random.Random) -> dict[bytes, Write]:
    """Write until the server is killed; returns the writes by their values."""
    ledgers: list[dict[bytes, Write]] = [{} for _ in range(CLIENTS)]
    threads = [
        threading.Thread(target=write, args=(server, f"{number}-{client}", ledger, random.Random(client)))
        for client, ledger in enumerate(ledgers)
    ]
    for thread in threads:
        thread.start()
    time.sleep(draw.uniform(0.3, 1.5))
    # The last write of each client may be unanswered.
    wait_until(lambda: sum(map(len, ledgers)) > 10 + CLIENTS, "enough writes")
    server.signal(signal.SIGKILL)
    server.wait_for_exit()
    for thread in threads:
        thread.join(WAIT_S)
        assert not thread.is_alive()
    return {value: made for ledger in ledgers for value, made in ledger.items()}


def restored(folder: Path, archived: Path, **wanted: int) -> dict[bytes, tuple[bytes, int]]:
    """Value and revision of each key in the restored state."""
    rebuild(str(archived), str(folder / "state.db"), **wanted)
    lab = Lab(folder)
    try:
        return {kv.key: (kv.value, kv.mod_revision) for kv in lab.range(b"\0", b"\0").kvs}
    finally:
        lab.machine.database.close()


def check(
    state: dict[bytes, tuple[bytes, int]], ledger: dict[bytes, Write], expected: Sequence[Write]
) -> None:
    """The state has the expected writes, or later ones of the same keys."""
    for made in expected:
        assert made.key in state and state[made.key][1] >= made.revision, made
    for key, (value, revision) in state.items():
        assert ledger[value].key == key and ledger[value].revision in (0, revision)


@pytest.mark.timeout(max(800, 60 * ROUNDS))
def test_any_state_can_be_restored(tmp_path: Path) -> None:
    draw = random.Random(SEED)
    archived, work = tmp_path / "archive", tmp_path / "work"
    archived.mkdir()
    work.mkdir()
    flags = ("--archive-dir", str(archived), "--snapshot-count", "100000")
    server = LiveServer(tmp_path, flags=flags)
    ledger: dict[bytes, Write] = {}
    outages = []
    with server:
        wait_until(lambda: archive.bases(str(archived)), "a base copy")
        for number in range(ROUNDS):
            ledger |= run_round(server, number, draw)
            killed_s = time.time()
            server.start()
            outages.append((killed_s - LATENESS_S, time.time() + LATENESS_S))
        last = last_revision(server)
        end_s = time.time()
        wait_until(lambda: covers(archived, end_s), "the archive is complete")
    assert_no_traceback(server.output)
    acknowledged = [made for made in ledger.values() if made.revision]
    assert len(acknowledged) > 10 * ROUNDS
    first = archive.bases(str(archived))[0]
    for revision in (last, *(draw.randint(first.revision, last) for _ in range(RESTORES))):
        state = restored(work, archived, revision=revision)
        check(state, ledger, [made for made in acknowledged if made.revision <= revision])
        assert all(changed <= revision for _, changed in state.values())
    for _ in range(RESTORES):
        at_s = draw.uniform(first.time_ms / 1000, end_s)
        try:
            earliest = latest = restored(work, archived, time_ms=int(at_s * 1000))
        except archive.NotInArchive as refusal:
            # After a slow restart, the last writes before the kill have no time. The offers must enclose it.
            assert "was stopped" in str(refusal) and any(begin <= at_s <= end for begin, end in outages)
            offers = list(map(int, re.findall(r"--to-revision (\d+)", str(refusal))))
            earliest, latest = (restored(work, archived, revision=offers[at]) for at in (0, -1))
        check(latest, ledger, [made for made in acknowledged if made.acknowledged_s < at_s - LATENESS_S])
        assert all(ledger[value].begun_s <= at_s for value, _ in earliest.values())
    (found,), problems = ranges(str(archived))
    assert found.end_ms >= end_s * 1000 and problems == []


def last_revision(server: LiveServer) -> int:
    with server.calls() as calls:
        return int(calls.everything(count_only=True).header.revision)


def covers(archived: Path, time_s: float) -> bool:
    """Whether the archive is complete up to this time."""
    return last_entry(str(archived))[1] >= time_s * 1000


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_gap_is_known_and_closed(tmp_path: Path, is_killed: bool) -> None:
    """The device of the archive is missing until the log has been cut."""
    archived, away = tmp_path / "archive", tmp_path / "away"
    archived.mkdir()
    flags = ("--archive-dir", str(archived), "--snapshot-count", "50", "--snapshot-catchup-entries", "5")
    with LiveServer(tmp_path, flags=flags) as server, server.calls() as calls:
        wait_until(lambda: archive.bases(str(archived)), "a base copy")
        archived.rename(away)
        wait_until(lambda: "cannot write the archive" in server.output, "the failure is logged")
        for number in range(300):
            calls.put(b"key", b"%d" % number)
        wait_until(lambda: is_cut(tmp_path, server, calls), "the log is cut")
        if is_killed:
            server.signal(signal.SIGKILL)
            server.wait_for_exit()
            server.start()
        away.rename(archived)
        wait_until(lambda: len(archive.bases(str(archived))) == 2, "a new base copy")
        wait_until(lambda: not (archived / archive.REQUEST).exists(), "the gap is closed")
        calls.put(b"key", b"after")
        revision = last_revision(server)
        page = requests.get(f"{server.url}/metrics", timeout=WAIT_S).text
    assert "entries are missing in the archive" in server.output
    assert "\netcdpy_archive_gaps_total 1\n" in page
    found, problems = ranges(str(archived))
    assert len(found) == 2 and problems == []
    (tmp_path / "work").mkdir()
    assert restored(tmp_path / "work", archived)[b"key"] == (b"after", revision)


def is_cut(folder: Path, server: LiveServer, calls: Calls) -> bool:
    """Write a little, which makes the server cut its log, and see whether it did."""
    from etcd_server.storage.archive.source import LogReader

    calls.put(b"key", b"more")
    reader = LogReader(str(server.data_dir / "raft.db"))
    try:
        return reader.first_index() > 200
    finally:
        reader.close()
