"""A snapshot delays a single client little, and still ends soon on a busy member."""

from __future__ import annotations

import subprocess
import sys
from unittest.mock import Mock

import pytest

from etcd_server.interchange import pacing
from etcd_server.raft.messages import Ready
from etcd_server.runtime.loop import Loop
from etcd_server.runtime.snapshots import backups
from etcd_server.services.turn.events import Effects
from tests.markdown import ROOT
from tests.waiting import WAIT_S

_PACED = """
import os
from etcd_server.interchange import pacing
pauses = []
pacing.pause_s = lambda passed_s, cpu_s: pauses.append(cpu_s) or 1e-6
pacing.begin(os.open('/dev/zero', os.O_RDONLY))
while len(pauses) < 20:
    pass
os._exit(0)
"""


def test_code_without_pauses_of_its_own_is_interrupted() -> None:
    subprocess.run([sys.executable, "-c", _PACED], cwd=ROOT, timeout=WAIT_S, check=True)


_REPORTED = """
import os, signal
from etcd_server.interchange import pacing
reading, writing = os.pipe2(os.O_NONBLOCK)
pauses, steps, set_timer = [], [], signal.setitimer
pacing.pause_s = lambda passed_s, cpu_s: pauses.append(cpu_s) or 1e-6
signal.setitimer = lambda which, step_s: (steps.append(step_s), set_timer(which, step_s))
pacing.begin(reading)
while len(steps) < 20:
    pass
assert not pauses, "no client was reported"
os.write(writing, b".")
while not pauses or steps[-1] != pacing.IDLE_STEP_S:
    pass
os._exit(0)
"""


def test_pauses_begin_with_a_report_of_clients_and_end_without_one() -> None:
    subprocess.run([sys.executable, "-c", _REPORTED], cwd=ROOT, timeout=WAIT_S, check=True)


def test_a_process_that_has_waited_for_a_processor_makes_no_pause() -> None:
    assert pacing.pause_s(passed_s=2.5, cpu_s=1.0) > 0
    assert pacing.pause_s(passed_s=6.0, cpu_s=1.0) == 0


def test_the_parts_grow_with_the_turns_of_the_loop() -> None:
    """One part is sent in a turn, and a turn with a thousand clients takes 10 ms or more."""
    assert backups.part_bytes(backups.PAUSE_S) == backups.SMALLEST_PART_BYTES
    assert backups.part_bytes(0.01) / 0.01 >= 20e6
    assert backups.part_bytes(3600.0) == backups.LARGEST_PART_BYTES


@pytest.mark.parametrize(
    ("others", "is_alone"),
    [
        ({}, False),
        ({"_exchange.running_backups": 1}, True),
        ({"_engine.state.reading": {7: None}}, True),
        ({"_engine.hub.stream_count": 1}, True),
        ({"_engine.state.proposals": ["first", "second"]}, True),
    ],
    ids=["read", "snapshot", "long read", "watch", "change"],
)
def test_which_second_call_can_wait_for_a_write(others: dict[str, object], is_alone: bool) -> None:
    one_change = {
        "_transport.open_calls": 2,
        "_exchange.running_backups": 0,
        "_engine.state.reading": {},
        "_engine.hub.stream_count": 0,
        "_engine.state.proposals": ["first"],
    }
    assert Loop._is_alone(Mock(**one_change | others), Effects(persist=[Ready(1)])) is is_alone
