"""A group of real agents whose store is restored from a backup, so that its revisions begin again lower."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from etcd_client import Client
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import WAIT_S, wait_until


class Day:
    def __init__(self, server, fleet):
        self.server, self.fleet = server, fleet

    def put(self, value, key="/app/value"):
        with Client(self.server.url) as client:
            client.put(key, value)

    def write_other_keys(self):
        with Client(self.server.url) as client:
            for _ in range(200):
                client.put("/other", "")

    def rollout(self):
        done = self.fleet.run("h00", "rollout", "status", "--json")
        return next(iter(json.loads(done.stdout)["rollouts"]), {})

    def exit_status(self):
        return self.fleet.run("h00", "rollout", "status", "--wait", "--timeout", "1s").returncode

    def values(self):
        return [self.fleet.content(name).partition(" ")[0] for name in self.fleet.names]

    def wait(self, reached, what):
        try:
            wait_until(reached, what)
        except AssertionError as error:
            logs = "\n\n".join(self.fleet.log(name)[-1200:] for name in self.fleet.names)
            shown = self.fleet.run("h00", "rollout", "status").stdout + self.fleet.run("h00", "fleet").stdout
            raise AssertionError(f"{what}: {self.values()}\n{shown}\n{logs}") from error

    def all_have(self, value):
        self.wait(lambda: set(self.values()) == {value}, f"{value} on all hosts")
        self.wait(lambda: self.rollout().get("state", "done") == "done", "the rollout's end")


def by_snapshot(server, folder):
    """Another cluster answers."""
    assert run_ctl(server.url, "snapshot", "save", str(folder / "backup")).returncode == 0
    yield
    server.stop()
    shutil.rmtree(server.data_dir)
    members = ["--initial-cluster", f"m1={server.peer_url}", "--initial-advertise-peer-urls", server.peer_url]
    where = ["--data-dir", str(server.data_dir), "--name", "m1", *members]
    utl = Path(sys.executable).with_name("etcd-pyutl")
    subprocess.run([utl, "snapshot", "restore", folder / "backup", *where], check=True, timeout=WAIT_S)
    server.start()
    yield


def by_copy(server, folder):
    """The same cluster answers."""
    server.stop()
    shutil.copytree(server.data_dir, folder / "backup")
    server.start()
    yield
    server.stop()
    shutil.rmtree(server.data_dir)
    os.rename(folder / "backup", server.data_dir)
    server.start()
    yield


@pytest.mark.parametrize("way", [by_snapshot, by_copy])
def test_a_group_follows_a_restored_store_once_it_is_accepted(way, tmp_path):
    (tmp_path / "hosts").mkdir()
    with (
        start_server("etcd-py", tmp_path) as server,
        AgentFleet(tmp_path / "hosts", 2, [server.url]) as fleet,
    ):
        for name in fleet.names:
            resource = fleet.folder / name / "conf.d/app.toml"
            resource.write_text(resource.read_text().replace('["/app"]', '["/app/value", "/app/common"]'))
        day, steps = Day(server, fleet), way(server, tmp_path)
        day.put("", "/app/common")
        day.put("saved")
        fleet.start(*fleet.names)
        day.all_have("saved")
        next(steps)
        day.write_other_keys()
        # They then know the subtree that never changes from a revision that will be lost.
        for name in fleet.names:
            fleet.restart(name, signal.SIGTERM)
        day.put("lost")
        day.all_have("lost")
        next(steps)
        day.wait(lambda: all("accept-cluster" in fleet.log(each) for each in fleet.names), "the refusals")
        assert set(day.values()) == {"lost"}
        day.wait(lambda: day.exit_status() == 6, "a true status")
        for name in fleet.names:
            assert fleet.run(name, "accept-cluster").returncode == 0
        day.wait(lambda: day.exit_status() == 0, "the end")
        assert set(day.values()) == {"saved"}
        day.put("next")
        day.all_have("next")
