"""Agents of an earlier release and of this one in one rollout group, and on one host in turn."""

from __future__ import annotations

import re
import subprocess
import sys
from contextlib import ExitStack
from itertools import accumulate
from pathlib import Path

import pytest

from etcd_client import Client
from tests.integration.fleet_support import AgentFleet
from tests.live import LiveServer
from tests.stored import holds
from tests.stored.agent import Agent
from tests.stored.content import Api
from tests.stored.packing import unpack
from tests.stored.stops import MEMBERS, Stops
from tests.upgrade.__main__ import checkout_of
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
            path = fleet.config(name)
            path.write_text(path.read_text().partition("[render]")[0])  # The first release lacks that table.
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


def test_holds_and_a_pending_reload_survive_going_back_and_forth(earlier: list[str], tmp_path: Path) -> None:
    def once(agent: Agent) -> list[str]:
        agent.call("once")
        return [(agent.folder / f"{name}.conf").read_text().strip() for name in (*holds.RESOURCES, "pending")]

    with LiveServer(tmp_path) as server:
        (tmp_path / "agent").mkdir()
        new = holds.agent_of(Path(sys.executable).parent, tmp_path, server.url)
        old, api = holds.agent_of(Path(earlier[0]).parent, tmp_path, server.url), Api(server.url)
        holds.write(new, api)
        new.add_resource("pending", "[rollback]\nenabled = false\n")
        api.call("kv/put", key=b"/pending/value", value=b"bad")
        assert once(new) == ["good", "good", "bad"]
        for agent in (old, new):
            agent.write("reloads", "")
            assert once(agent) == ["good", "good", "bad"]
            assert (agent.folder / "reloads").read_text() == "pending\n"
        api.call("kv/put", key=b"/failed/value", value=b"better")
        assert once(old) == once(new) == ["better", "good", "bad"]
    assert not list(tmp_path.rglob("*.damaged"))


def test_no_stopped_value_returns_after_the_cures_that_downgrade_names(tmp_path):
    def cure(host):
        """Run the commands that `downgrade` prints; returns whether it has no objection left."""
        agent = stops.hosts[host]
        done = agent.call("downgrade", "0.5.0", "--yes")
        for command in re.findall(r"(?:next: |&& )etcd-py\S+ ([^&\n]+)", done.stderr):
            stops.ctl(*command.split(), *["--yes"] * ("--yes" not in command))
        return "You can now install" in done.stdout

    unpack("82167240", tmp_path)
    with LiveServer(tmp_path, name="stops") as server:
        stops = Stops(Path(sys.executable).parent, tmp_path, server.url)
        assert not cure("lone") and stops.hosts["lone"].call("once").returncode == 0 and cure("lone")
        assert not cure("b")
        with stops.running():
            wait_until(lambda: cure("a") and cure("b"), "the end of all holds")
        older = Stops(checkout_of("d20b7092") / ".venv/bin", tmp_path, server.url)
        older.hosts["lone"].run("once")
        with older.running():
            assert older.move("parts", "blog", "newest", "--wait") == 0
            assert older.ctl("rollout", "status", "web", "--wait") == 0
        assert not older.stopped_values_in_use()


@pytest.mark.parametrize("older", MEMBERS)
def test_a_group_with_an_agent_of_0_6_0_keeps_what_that_release_holds(tmp_path, older):
    unpack("82167240", tmp_path)
    with LiveServer(tmp_path, name="stops") as server:
        stops = Stops(Path(sys.executable).parent, tmp_path, server.url)
        stops.hosts[older] = Stops(checkout_of("82167240") / ".venv/bin", tmp_path, server.url).hosts[older]
        with stops.with_program(), stops.running():
            assert stops.move("parts", "blog", "newest", "--wait") == 0
            assert stops.move("parts", "shop", "better", "--wait") == 0
            assert [stops.servers(host) for host in MEMBERS] == [["newest", "better", "good"]] * 2
            assert not stops.stopped_values_in_use()

            assert stops.move("parts", "shop", "sick", "--wait") != 0
            assert stops.move("parts", "blog", "last", "--wait") == 0
            assert [stops.servers(host) for host in MEMBERS] == [["last", "better", "good"]] * 2
            assert "sick" not in (stops.hosts["b"].folder / "loaded").read_text()
            assert stops.ctl("put", "/undone/value", "corrected", "--wait") == 0
