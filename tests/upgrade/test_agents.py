"""Agents of the latest release and of this one in one rollout group, and on one host in turn."""

from __future__ import annotations

import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from etcd_agent.disk.locks import is_locked
from etcd_client import Client
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.live import LiveServer
from tests.stored import holds
from tests.stored.agent import Agent
from tests.stored.content import Api
from tests.stored.packing import unpack
from tests.stored.stops import Stops
from tests.upgrade.__main__ import LATEST
from tests.waiting import WAIT_S, wait_until

PROGRAMS = Path(sys.executable).parent
TEMPLATE = "{{ getv('/app/value') }} {{ getv('/app/leader') }}"


class Group:
    """h00, h01 and h02 run the earlier release, and have their first files. h03 has not started yet."""

    def __init__(self, stack, folder, earlier):
        self._stack, self._program, self._old = stack, f"{earlier[0]}-agent", {}
        (folder / "hosts").mkdir()
        self.server = stack.enter_context(LiveServer(folder))
        self.client = stack.enter_context(Client(self.server.url, timeout_s=WAIT_S))
        self.fleet = stack.enter_context(AgentFleet(folder / "hosts", 4, [self.server.url]))
        self._lease = self.client.lease(3600)
        self.client.put("/app/value", "first")
        self.lead("pg1")
        for name in self.fleet.names:
            (self.fleet.folder / name / "templates/app.j2").write_text(TEMPLATE)
        for name in self.fleet.names[:3]:
            self.start_old(name)
        self.await_files("first pg1", "first pg1", "first pg1", "")
        self._old_ctl = [f"{earlier[0]}ctl", "--endpoints", self.server.url]
        wait_until(lambda: self.old_ctl("rollout status web --wait") == 0, "the first rollout")

    def start_old(self, name):
        process = subprocess.Popen([self._program, "--config", self.fleet.config(name), "run"])
        self._old[name] = self._stack.enter_context(process)
        self._stack.callback(process.terminate)

    def stop(self, name):
        if name in self._old:
            self._old[name].terminate()
            self._old.pop(name).wait(WAIT_S)
        else:
            self.fleet.signal(name, signal.SIGTERM)
            wait_until(lambda: not is_locked(str(self.fleet.folder / name / "state")), "the end of the agent")

    def upgrade(self, name, version="last good"):
        self.stop(name)
        self.fleet.start(name)
        wait_until(lambda: version in self.versions_of(name), f"{name} as a member")

    def go_back(self, name):
        self.stop(name)
        self.start_old(name)

    def deploy_to_old(self, template):
        for name, process in self._old.items():
            (self.fleet.folder / name / "templates/app.j2").write_text(template)
            process.send_signal(signal.SIGHUP)

    def old_ctl(self, line):
        """Return the exit status of a command of the earlier release."""
        return subprocess.call([*self._old_ctl, *shlex.split(line)], timeout=WAIT_S)

    def versions_of(self, name):
        lines = self.ctl("rollout status web").stdout.splitlines()
        return "\n".join(line for line in lines if line.startswith("version") and name in line)

    def lead(self, leader):
        self.client.put("/app/leader", leader, lease=self._lease)

    def ctl(self, line):
        return run_ctl(self.server.url, *shlex.split(line))

    def await_files(self, *texts):
        def found():
            return tuple(map(self.fleet.content, self.fleet.names))

        wait_until(lambda: found() == texts, lambda: f"{texts}, not {found()}")


@pytest.fixture
def group(earlier, tmp_path):
    with ExitStack() as stack:
        yield Group(stack, tmp_path, earlier)


def test_changes_wait_for_old_agents_and_a_failover_does_not(group):
    reloads = group.fleet.events
    group.upgrade("h00")
    assert group.fleet.events == reloads, "an upgrade reloads no service"

    done = group.ctl("put /app/value second --wait")
    assert done.returncode == 8 and "upgraded: h01, h02" in done.stdout
    for command in ("status web", "status web --wait", "undo web --yes", "promote web --now"):
        done = group.ctl(f"rollout {command}")
        assert done.returncode and "h01, h02" in done.stdout + done.stderr, command
    assert "h01, h02" in group.ctl("doctor").stdout

    group.fleet.start("h03")
    group.lead("pg2")
    group.await_files(*["first pg2"] * 4)

    before = len(group.fleet.events)
    group.upgrade("h01")
    group.upgrade("h02")
    group.await_files(*["second pg2"] * 4)
    assert next(name for _, name in group.fleet.events[before:] if name != "h03") == group.fleet.canary
    assert group.ctl("put /app/value third --wait").returncode == 0


def test_the_printed_command_goes_on_without_the_old_agents(group):
    group.upgrade("h00")
    advice = group.ctl("put /app/value second --wait").stdout.partition("next: etcd-pyctl ")[2]
    assert group.ctl(advice).returncode == 0
    group.await_files("second pg1", "first pg1", "first pg1", "")
    group.lead("pg2")
    group.await_files("second pg2", "first pg2", "first pg2", "")
    group.upgrade("h01")
    group.await_files("second pg2", "second pg2", "first pg2", "")


def test_old_agents_that_join_after_the_upgrade_hold_nobody_up(group):
    for name in group.fleet.names[:3]:
        group.upgrade(name)
    group.start_old("h03")
    group.await_files(*["first pg1"] * 4)
    done = group.ctl("put /app/value second --wait")
    assert done.returncode == 8 and "upgraded: h03" in done.stdout
    assert [group.fleet.content(name) for name in group.fleet.names] == [*["second pg1"] * 3, "first pg1"]


def test_rollouts_of_the_earlier_release_can_be_undone(group):
    for value in ("second", "third"):
        assert group.old_ctl(f"put /app/value {value} --wait") == 0
    wait_until(lambda: group.old_ctl("rollout status web --wait") == 0, "the end of the rollout")
    assert group.ctl(f"compaction {group.client.range('/app').revision}").returncode == 0
    for name in group.fleet.names[:3]:
        group.upgrade(name)
    assert group.ctl("rollout history web").stdout.count("completed") == 3
    done = group.ctl("rollout undo web --to 1 --no-keys --yes")
    assert done.returncode == 0, done.stdout + done.stderr
    group.await_files(*["first pg1"] * 3, "")


def test_a_stopped_value_stays_out_on_a_host_that_returns_alone_with_the_earlier_release(group):
    assert group.old_ctl("put /app/value BAD --wait") != 0
    group.stop("h02")
    reloads = group.fleet.events
    for name in ("h00", "h01"):
        group.upgrade(name)
    group.lead("pg2")
    group.await_files("first pg2", "first pg2", "first pg1", "")
    assert group.ctl("put /app/other value --wait --allow-stopped").returncode == 0
    for name in ("h00", "h01"):
        group.stop(name)

    group.start_old("h02")
    group.await_files("first pg2", "first pg2", "first pg2", "")
    group.fleet.start("h00", "h01", "h03")
    group.upgrade("h02")
    group.await_files(*["first pg2"] * 4)
    assert group.ctl("rollout status web").returncode == 6
    started = [name for kind, name in group.fleet.events[len(reloads) :] if kind == "start"]
    assert sorted(started) == group.fleet.names, "each host has loaded only the failover"


@pytest.mark.parametrize("word", ["BAD", "unwanted"])
def test_a_template_that_was_rolled_back_or_undone_stays_out(group, word):
    group.deploy_to_old(f"{word} {TEMPLATE}")
    if word == "unwanted":
        group.await_files(*["unwanted first pg1"] * 3, "")
        wait_until(lambda: group.old_ctl("rollout status web --wait") == 0, "the end of the rollout")
        group.old_ctl("rollout undo web --no-keys --yes")
    wait_until(lambda: group.old_ctl("rollout status web") == 6, "the stop")
    group.await_files(*["first pg1"] * 3, "")
    reloads = group.fleet.events
    for name in group.fleet.names[:3]:
        group.upgrade(name, version="version")
    assert group.ctl("put /app/value second --wait").returncode == 0
    group.await_files(*["second pg1"] * 3, "")
    assert len(group.fleet.events) == len(reloads) + 2 * 3, "each host has loaded only the later write"
    assert group.ctl("rollout status web").returncode == 6


def test_going_back_as_the_manual_says_and_upgrading_again(group):
    names = group.fleet.names[:3]
    for name in names:
        group.upgrade(name)
    assert group.ctl("put /app/value second --wait").returncode == 0
    assert group.ctl("put /app/value BAD --wait").returncode != 0
    assert group.ctl("rollout undo web --keys --yes").returncode == 0
    wait_until(lambda: group.ctl("rollout status web").returncode == 0, "the end of all holds")

    reloads = group.fleet.events
    for name in names:
        group.go_back(name)
    assert group.old_ctl("del /_agents/rollout/web/protocol") == 0
    wait_until(lambda: group.old_ctl("rollout status web --wait") == 0, "the earlier release")
    group.await_files(*["second pg1"] * 3, "")
    assert group.fleet.events == reloads, "going back reloads no service"
    assert group.old_ctl("put /app/value third --wait") == 0
    assert group.fleet.events[len(reloads)] == ("start", group.fleet.canary)
    assert group.old_ctl("put /app/value BAD --wait") != 0
    group.await_files(*["third pg1"] * 3, "")

    reloads = group.fleet.events
    for name in names:
        group.upgrade(name)
    group.fleet.start("h03")
    group.await_files(*["third pg1"] * 4)
    assert {name for _, name in group.fleet.events[len(reloads) :]} <= {"h03"}
    assert group.ctl("rollout status web").returncode == 6
    assert group.ctl("put /app/value fourth --wait").returncode == 0
    group.await_files(*["fourth pg1"] * 4)


def test_a_host_without_a_group_keeps_a_value_stopped_after_going_back(earlier, tmp_path):
    unpack(LATEST, tmp_path)
    with LiveServer(tmp_path, name="stops") as server:
        for programs, blog in ((PROGRAMS, "upgraded"), (Path(earlier[0]).parent, "back")):
            stops = Stops(programs, tmp_path, server.url)
            stops.move("lone", "blog", blog)
            stops.hosts["lone"].call("once")
            assert stops.servers("lone") == [blog, "good", "good"]
            assert not stops.stopped_values_in_use()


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
