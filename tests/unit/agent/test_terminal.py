"""Progress and colours appear on a terminal only, and ``status`` tells scripts the state."""

from __future__ import annotations

import io
import json
import re
import sys
from contextlib import closing
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from etcd_agent.cli import preview, terminal
from etcd_agent.daemon.control_client import CONTROL
from etcd_agent.daemon.http import Listener, Page
from etcd_agent.daemon.status import AgentStatus, write_status
from etcd_agent.disk.locks import state_lock
from etcd_agent.model.results import ResourceStatus, State
from etcd_common.display import progress
from tests.unit.agent.command import run
from tests.unit.agent.support import KEY, Host, configure, load_config, snapshot
from tests.waiting import wait_until


class Screen(io.StringIO):
    def isatty(self) -> bool:
        return True


def screen_for(stream: str, monkeypatch: pytest.MonkeyPatch) -> Screen:
    screen = Screen()
    monkeypatch.setattr(sys, stream, screen)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    return screen


def test_progress_names_the_innermost_step_and_is_erased(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = screen_for("stderr", monkeypatch)
    monkeypatch.setattr(progress, "_SILENT_S", 3600.0)
    with terminal.progress("quick"):
        assert screen.getvalue() == ""
    monkeypatch.setattr(progress, "_SILENT_S", 0.0)
    with terminal.progress("outer"), terminal.progress("inner"):
        wait_until(lambda: re.search(r"inner: \d+ s\r", screen.getvalue()), "the line of progress")
    assert screen.getvalue().endswith("\x1b[K\r") and "\n" not in screen.getvalue()


def test_a_diff_has_colours_but_no_control_sequence_of_a_value(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = Host(tmp_path, configure(tmp_path))
    made = host.applier.plan(host.resource, snapshot({KEY: "a\x1b]0;title\x07"}))
    screen = screen_for("stdout", monkeypatch)
    preview.show([preview.Preview(host.resource, plan=made)])
    assert "\x1b[32m+a\\x1b]0;title\\x07\x1b[0m\n" in screen.getvalue()
    screen = screen_for("stdout", monkeypatch)
    monkeypatch.setenv("NO_COLOR", "1")
    preview.show([preview.Preview(host.resource, plan=made)])
    assert "+a" in screen.getvalue() and "\x1b" not in screen.getvalue()


APPLIED = ResourceStatus(name="a", state=State.APPLIED)


@pytest.mark.parametrize(
    ("resource", "store_error", "status"),
    [
        (APPLIED, "", 0),
        (APPLIED, "refused", 4),
        (replace(APPLIED, state=State.FAILED), "", 6),
        (replace(APPLIED, state=State.WAITING_SLOT), "", 6),
        (replace(APPLIED, state=State.NOT_RUNNING), "", 6),
        (replace(APPLIED, reload_pending=True), "", 6),
    ],
)
def test_the_exit_status_of_status(
    tmp_path: Path, resource: ResourceStatus, store_error: str, status: int
) -> None:
    config = load_config(tmp_path, {}, {})
    said = AgentStatus(1, config.source, 0.0, 0.0, (), 1, store_error, False, True, 7, {}, (resource,))
    pages = {"/status": lambda: Page(json.dumps(asdict(said)).encode())}
    with state_lock(config.state_dir):
        write_status(config.state_dir, replace(said, store_error="", resources=(APPLIED,)))
        with closing(Listener(f"unix:{config.state_dir}/{CONTROL}", pages)):
            assert run("--config", config.source, "status")[0] == status
        assert run("--config", config.source, "status")[0] == 1, "the agent does not answer"
    assert run("--config", config.source, "status")[0] == 1
