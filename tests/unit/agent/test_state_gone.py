"""The state directory, or the directory that all agents share, is removed or replaced while an agent runs."""

from __future__ import annotations

import logging
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from etcd_agent.daemon.control_client import order
from etcd_agent.disk.locks import DestinationLocks, StateLock, is_locked
from etcd_agent.errors import LockedError
from etcd_agent.model.results import State
from tests.unit.agent.live import MemoryStore, running
from tests.unit.agent.support import KEY, ROOT, configure
from tests.waiting import WAIT_S, wait_until

SECOND = """
import sys
from etcd_agent.errors import LockedError
from etcd_agent.disk.locks import DestinationLocks
try:
    DestinationLocks(sys.argv[1]).take([sys.argv[2]])
except LockedError as error:
    print(error)
"""


def second(lock: Path, dest: Path) -> str:
    """The error of another process that tries to write ``dest``."""
    command = [sys.executable, "-c", SECOND, str(lock), str(dest)]
    return subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_S, check=True
    ).stdout


def test_the_agent_locks_it_again_and_no_second_one_can_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    config, store, state = configure(tmp_path), MemoryStore(), tmp_path / "state"
    store.put({KEY: "one"})
    with running(monkeypatch, config, store) as live:
        live.wait(state=State.APPLIED)
        os.rename(state, tmp_path / "moved")
        assert "another agent" in second(tmp_path / "run/destinations.lock", state), "not even immediately"
        wait_until(lambda: is_locked(str(state)), "it is taken again")
        with pytest.raises(LockedError, match="in use by another agent"):
            StateLock(str(state))
        wait_until(
            lambda: (state / "resources/app/manifest.json").exists(), "what is in force is noted again"
        )
        answer = order(str(state), "/apply", {"resource": "app"}, 10.0)
        assert answer["exit_status"] == 0, "commands reach the agent"
        store.put({KEY: "two"})
        wait_until(lambda: (tmp_path / "a.conf").read_text() == "two\n", "it goes on")
    assert live.result == 0
    errors = [each.message for each in caplog.records if each.levelno >= logging.ERROR]
    assert len(errors) == 1 and "was removed or replaced while the agent runs" in errors[0]


def test_the_agent_ends_if_another_one_has_locked_the_new_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    store, state = MemoryStore(), tmp_path / "state"
    store.put({KEY: "one"})
    theirs = StateLock(str(tmp_path / "other"))
    with running(monkeypatch, configure(tmp_path), store) as live:
        live.wait(state=State.APPLIED)
        link = tmp_path / "link"
        link.symlink_to("other")
        os.rename(state, tmp_path / "moved")
        os.rename(link, state)
        live.thread.join(WAIT_S)
        assert live.result == 1
    assert "stopping: " in caplog.text and "in use by another agent" in caplog.text
    theirs.close()


def test_destinations_stay_held_when_their_lock_file_is_removed(tmp_path: Path) -> None:
    path, dest = tmp_path / "run/destinations.lock", tmp_path / "a.conf"
    locks = DestinationLocks(str(path))
    locks.take([str(dest)])
    locks.renew()
    shutil.rmtree(tmp_path / "run")
    assert second(path, dest) == "", "another agent creates a new lock file"
    locks.renew()
    assert f"{dest} is written by another agent" in second(path, dest)
    locks.close()
