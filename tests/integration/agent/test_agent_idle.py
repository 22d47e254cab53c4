"""An idle, healthy agent logs nothing, although its watch is replaced and the store compacts."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from etcd_agent.model.results import State
from etcd_client import Client
from tests.servers import available_servers, start_server
from tests.unit.agent.live import LiveAgent
from tests.unit.agent.support import KEY, configure
from tests.waiting import wait_until


def test_an_idle_agent_logs_nothing(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    (tmp_path / "store").mkdir()
    server = start_server(available_servers()[0], tmp_path / "store")
    head = (
        f'nodes = ["{server.url}"]\ninterval = "1h"\n[backend]\nwatch_idle = "1s"\n[report]\nenabled = true\n'
    )
    try:
        with Client(server.url) as client:
            client.put(KEY, "one")
            live = LiveAgent(configure(tmp_path, head=head))
            try:
                live.wait(state=State.APPLIED)
                wait_until(lambda: "READY=1" in live.sent)
                caplog.clear()
                client.compact(max(client.put("/other", "").revision for _ in range(3)))
                wait_until(
                    lambda: "listing again" in caplog.text, "the watch is replaced and finds the compaction"
                )
                assert [each.message for each in caplog.records if each.levelno > logging.DEBUG] == []
            finally:
                live.stop()
    finally:
        server.stop()
