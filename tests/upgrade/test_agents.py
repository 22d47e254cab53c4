"""Agents of an earlier release and of this one in one rollout group."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from itertools import accumulate
from pathlib import Path

import pytest

from etcd_client import Client
from tests.integration.fleet_support import AgentFleet
from tests.live import LiveServer
from tests.waiting import WAIT_S, wait_until


@pytest.mark.parametrize("canary_is_old", [False, True])
def test_a_mixed_group_keeps_its_limits(earlier: list[str], tmp_path: Path, canary_is_old: bool) -> None:
    with ExitStack() as stack:
        (tmp_path / "hosts").mkdir()
        server = stack.enter_context(LiveServer(tmp_path))
        client = stack.enter_context(Client(server.url, timeout_s=WAIT_S))
        fleet = stack.enter_context(AgentFleet(tmp_path / "hosts", 8, [server.url]))
        client.put("/app/value", "first")
        old = fleet.names[not canary_is_old :: 2]
        for name in old:
            agent = stack.enter_context(
                subprocess.Popen([f"{earlier[0]}-agent", "--config", fleet.config(name), "run"])
            )
            stack.callback(agent.terminate)
        fleet.start(*(name for name in fleet.names if name not in old))

        def all_get(value: str) -> None:
            wait_until(lambda: all(fleet.content(name).startswith(value) for name in fleet.names), value)
            wait_until(lambda: not client.get_prefix("/_agents/rollout/web/slot/").kvs, "free slots")

        all_get("first")
        # A host without files needs no slot for its reload.
        wait_until(lambda: all(("stop", name) in fleet.events for name in fleet.names), "the first reloads")
        before = first_reloads = len(fleet.events)
        client.put("/app/value", "BAD")
        wait_until(lambda: client.get("/_agents/rollout/web/halt"), "the halt")
        wait_until(lambda: b'"halted"' in client.get("/_agents/rollout/web/state/app").value, "its state")
        assert {name for _, name in fleet.events[before:]} == {fleet.canary}
        for value in ("second", "third"):
            before = len(fleet.events)
            client.put("/app/value", value)
            all_get(value)
            assert fleet.events[before] == ("start", fleet.canary)
        steps = [1 if kind == "start" else -1 for kind, _ in fleet.events[first_reloads:]]
        assert max(accumulate(steps)) <= 2
