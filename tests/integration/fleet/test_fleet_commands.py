"""The commands `etcd-py-agent fleet` and `rollout` with a real store."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_client import Client
from etcd_fleet.protocol.paths import host_key, resource_key
from tests.integration.fleet_support import run_agent
from tests.limits import REQUEST_S, expiring
from tests.servers import Server, available_servers, free_ports, start_server
from tests.waiting import WAIT_S, wait_until

PREFIX = "/_agents/status"
STORES = [kind for kind in available_servers() if kind != "3.5"]
PROGRAM = [sys.executable, "-m", "etcd_agent.cli.main"]
ENVIRONMENT = {**os.environ, "COLUMNS": "200"}


@pytest.fixture(scope="module", params=STORES)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    running = start_server(request.param, tmp_path_factory.mktemp("server"))
    yield running
    running.stop()


@pytest.fixture
def client(server: Server) -> Iterator[Client]:
    with Client(server.url) as made:
        made.delete_prefix("/_agents/")
        yield made


@pytest.fixture
def config(server: Server, tmp_path: Path) -> Path:
    return written(tmp_path, server.url)


def written(folder: Path, url: str, timeout_s: float = REQUEST_S) -> Path:
    path = folder / "agent.toml"
    path.write_text(
        f'state_dir = "{folder}"\nnodes = ["{url}"]\n[rollout]\ngroup = "web"\n[report]\nenabled = true\n'
        f'[backend]\nrequest_timeout = "{timeout_s:g}s"\n'
    )
    return path


def run(config: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return run_agent("--config", config, *arguments)


def report(client: Client, host: str, state: str, *, alive: bool = True) -> None:
    lease = client.lease(60).lease_id
    if alive:
        client.put(host_key(PREFIX, host), json.dumps({"group": "web"}), lease=lease)
    document = {
        "state": state,
        "revision": 7,
        "hash": "abc",
        "since": 1.0,
        "error": "",
        "reload_pending": False,
    }
    client.put(resource_key(PREFIX, host, "nginx"), json.dumps(document))


def test_fleet(client: Client, config: Path) -> None:
    empty = run(config, "fleet")
    assert (empty.returncode, empty.stdout) == (6, "")
    assert empty.stderr.startswith("no host has reported under /_agents/status; does an agent run")
    report(client, "web1", "APPLIED")
    report(client, "web2", "APPLIED")
    well = run(config, "fleet")
    assert well.returncode == 0, well.stderr
    assert "\x1b" not in well.stdout
    assert well.stdout.splitlines()[-1] == "2 hosts, 2 alive; 2 resources: 2 APPLIED"
    report(client, "web3", "FAILED", alive=False)
    shown = run(config, "fleet", "--json")
    assert shown.returncode == 6
    assert [host["alive"] for host in json.loads(shown.stdout)["hosts"]] == [True, True, False]


def test_a_host_that_no_longer_exists_can_be_removed(client: Client, config: Path) -> None:
    report(client, "web1", "APPLIED")
    report(client, "web2", "APPLIED", alive=False)
    lives = run(config, "fleet", "--forget", "web1")
    assert lives.returncode == 1
    assert lives.stderr == "etcd-py-agent: web1 is alive and would report again; stop its agent first\n"
    assert run(config, "fleet", "--forget", "web2").stdout == "web2 is forgotten, with 1 report\n"
    assert run(config, "fleet", "--forget", "web2").returncode == 1
    assert run(config, "fleet").returncode == 0


@pytest.mark.parametrize("command", ["fleet", "rollout status"])
def test_watch(client: Client, config: Path, command: str) -> None:
    report(client, "web1", "APPLIED")
    lines: list[str] = []
    process = subprocess.Popen(
        [*PROGRAM, "--config", str(config), *command.split(), "--watch", "--json"],
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=ENVIRONMENT,
    )  # fmt: skip
    assert process.stdout is not None and process.stderr is not None
    reader = threading.Thread(target=lambda: lines.extend(process.stdout or ()))
    reader.start()
    try:
        wait_until(lambda: lines, "the first line")
        report(client, "web1", "FAILED")
        wait_until(lambda: '"FAILED"' in lines[-1], "the change")
        assert [host["well"] for host in json.loads(lines[-1])["hosts"]] == [False]
        if command != "fleet":
            assert run(config, "rollout", "halt").returncode == 0
            wait_until(lambda: json.loads(lines[-1])["halted"], "the halt")
        process.send_signal(2)
        assert process.wait(WAIT_S) == 130
        assert "Traceback" not in process.stderr.read()
    finally:
        process.kill()
        process.wait(WAIT_S)
        reader.join(WAIT_S)
        process.stdout.close()
        process.stderr.close()


def test_rollout(client: Client, config: Path) -> None:
    running = run(config, "rollout", "status")
    assert (running.returncode, running.stdout.splitlines()[1]) == (0, "state    running")
    assert run(config, "rollout", "resume").stdout == "group web was not halted\n"
    halted = run(config, "rollout", "halt", "--reason", "freeze")
    assert (halted.returncode, halted.stdout) == (0, "group web is halted\n")
    status = run(config, "rollout", "status", "web")
    assert status.returncode == 6
    assert "state    HALTED: halted by " in status.stdout and ": freeze, " in status.stdout
    for words in (
        "halt wbe",
        "resume wbe",
        "resume wbe --retry",
        "promote wbe",
        "undo wbe",
        "status wbe",
        "status wbe --wait",
    ):
        mistyped = run(config, "rollout", *words.split())
        assert mistyped.returncode == 1 and "no host has ever joined group wbe" in mistyped.stderr
    document = json.loads(run(config, "rollout", "status", "--json").stdout)
    assert (document["group"], document["halted"], document["halt"]["error"]) == ("web", True, "freeze")
    client.put("/_agents/rollout/web/failed/nginx/web1", "{}")
    for result in ("goes on", "was not halted"):
        assert run(config, "rollout", "resume", "web").stdout == f"group web {result}\n"
        assert client.get_prefix("/_agents/rollout/").count == 1


def test_without_a_store(tmp_path: Path) -> None:
    config = written(tmp_path, f"http://127.0.0.1:{free_ports(1)[0]}", timeout_s=expiring(1))
    for arguments in (("fleet",), ("rollout", "status"), ("rollout", "halt"), ("rollout", "resume")):
        done = run(config, *arguments)
        assert done.returncode == 4, arguments
        assert done.stderr.startswith("etcd-py-agent: store: cannot connect") and done.stderr.count("\n") == 1


def test_without_a_group(tmp_path: Path) -> None:
    config = tmp_path / "agent.toml"
    config.write_text(f'state_dir = "{tmp_path}"\n')
    done = run(config, "rollout", "status")
    assert (done.returncode, done.stderr) == (
        1, f"etcd-py-agent: {config} names no rollout.group; expected GROUP\n"
    )  # fmt: skip
