"""etcd-pyctl as a program: output, errors in one line, exit statuses."""

from __future__ import annotations

import base64
import fcntl
import hashlib
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import click
import pytest

from etcd_ctl import commands
from etcd_server.version import VERSION
from tests.limits import expiring
from tests.servers import EtcdPy, Server, available_servers, free_ports, start_server
from tests.waiting import WAIT_S

PROGRAM = [sys.executable, "-c", "from etcd_ctl import main; main()"]


@pytest.fixture(scope="module", params=available_servers())
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    running = start_server(request.param, tmp_path_factory.mktemp("server"))
    yield running
    running.stop()


def run(
    endpoints: str, *arguments: str, stdin: bytes = b"", program: Sequence[str] = PROGRAM
) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(
        [*program, *arguments],
        env=os.environ | {"ETCDCTL_ENDPOINTS": endpoints},
        input=stdin,
        capture_output=True,
        timeout=WAIT_S,
        check=False,
    )


def output(server: Server, *arguments: str, stdin: bytes = b"") -> bytes:
    done = run(server.url, *arguments, stdin=stdin)
    assert (done.returncode, done.stderr) == (0, b"")
    return done.stdout


def test_keys(server: Server) -> None:
    assert output(server, "put", "/c/a", "1") == b"OK\n"
    assert output(server, "put", "/c/a", "2", "--prev-kv") == b"OK\n/c/a\n1\n"
    assert output(server, "put", "/c/b", stdin=b"\xff\x00") == b"OK\n"
    assert output(server, "put", "--", "/c/c", "-5") == b"OK\n"
    assert output(server, "get", "/c/a") == b"/c/a\n2\n"
    assert output(server, "get", "/c/none") == b""
    assert output(server, "get", "--prefix", "/c/", "--keys-only") == b"/c/a\n\n/c/b\n\n/c/c\n\n"
    assert output(server, "get", "--prefix", "/c/", "--count-only") == b"3\n"
    assert output(server, "get", "--prefix", "/c/", "--limit", "1", "--order", "descend") == b"/c/c\n-5\n"
    assert output(server, "get", "/c/b", "--print-value-only") == b"\xff\x00\n"
    assert output(server, "get", "/c/a", "/c/c", "--keys-only", "--consistency", "s") == b"/c/a\n\n/c/b\n\n"
    found = json.loads(output(server, "get", "/c/a", "-w", "json"))
    assert base64.b64decode(found["kvs"][0]["value"]) == b"2"
    assert (found["count"], found["kvs"][0]["version"]) == (1, 2)
    first = found["kvs"][0]["create_revision"]
    assert output(server, "get", "/c/a", "--rev", str(first)) == b"/c/a\n1\n"
    table = output(server, "-w", "table", "get", "--prefix", "/c/").decode()
    assert "│ KEY  │  VALUE   │" in table
    assert r"│ /c/b │ \xff\x00 │" in table
    assert output(server, "del", "/c/c", "--prev-kv") == b"1\n/c/c\n-5\n"
    assert output(server, "del", "--prefix", "/c/") == b"2\n"


def test_watch_prints_history_until_interrupted(server: Server) -> None:
    first = json.loads(output(server, "put", "/w/k", "1", "-w", "json"))["header"]["revision"]
    output(server, "put", "/w/k", "2")
    output(server, "del", "/w/k")
    watching = subprocess.Popen(
        [*PROGRAM, "--endpoints", server.url, "watch", "--prefix", "/w/", "--rev", str(first), "--prev-kv"],
        stdout=subprocess.PIPE,
    )
    try:
        assert watching.stdout is not None
        lines = [watching.stdout.readline() for _ in range(13)]
        watching.send_signal(signal.SIGINT)
        assert watching.wait(WAIT_S) == 130
    finally:
        watching.kill()
        watching.wait(WAIT_S)
    assert b"".join(lines) == b"PUT\n/w/k\n1\nPUT\n/w/k\n1\n/w/k\n2\nDELETE\n/w/k\n2\n/w/k\n\n"


@pytest.mark.parametrize(
    ("form", "addition"),
    [
        ("simple", ", {}"),
        ("table", "ETCD-PY VERSION"),
        ("fields", '"EtcdPyVersion" : "{}"'),
        ("json", '"EtcdPyVersion":"{}"'),
        ("yaml", "etcdPyVersion: {}"),
    ],
)
def test_only_status_adds_the_version_of_etcd_py(server: Server, form: str, addition: str) -> None:
    added = addition.format(VERSION).encode()
    assert (added in output(server, "status", "-w", form)) == isinstance(server, EtcdPy)
    if isinstance(server, EtcdPy):
        assert added not in output(server, "endpoint", "status", "-w", form)


def test_status(server: Server) -> None:
    table = output(server, "status", "-w", "table").decode()
    for expected in ("ENDPOINT", "DB SIZE", "kB", server.url, "true"):
        assert expected in table
    (status,) = json.loads(output(server, "status", "-w", "json"))
    assert status["Status"]["dbSize"] > 0
    dead = [f"http://127.0.0.1:{port}" for port in free_ports(2)]
    done = run(",".join([server.url, *dead]), "status", "-w", "json")
    assert done.returncode == 1
    assert done.stderr.decode().splitlines() == [
        f"Failed to get the status of endpoint {url} (cannot connect: Connection refused)" for url in dead
    ]
    assert [answer["Endpoint"] for answer in json.loads(done.stdout)] == [server.url]


@pytest.mark.parametrize(
    ("arguments", "status", "text"),
    [
        (["get", ""], 1, "key is not provided"),
        (["get", "k", "--rev", "999999"], 1, "future revision"),
        (["put", "k", "v", "--lease", "77"], 1, "lease not found"),
        (["put", "k", "v", "--lease", "xyz"], 128, "hexadecimal"),
        (["get", "k", "l", "--prefix"], 128, "exclude each other"),
        (["--endpoints", "ftp://x", "get", "k"], 128, "expected http://HOST:PORT"),
        (["get", "k", "--command-timeout", "soon"], 1, "expected a time such as"),
        (["--endpoints", ",", "endpoint", "status"], 128, "no endpoint given"),
        (["frobnicate"], 1, 'unknown command "frobnicate"'),
        (["get"], 128, "Missing argument"),
        (["get", "k", "--cert", "setup.cfg"], 1, "does not exist"),
    ],
)
def test_errors_are_one_line(server: Server, arguments: list[str], status: int, text: str) -> None:
    done = run(server.url, *arguments)
    assert done.returncode == status
    assert done.stdout == b""
    assert text in done.stderr.decode()
    assert done.stderr.startswith(b"Error: ")
    assert done.stderr.count(b"\n") == 1


def test_a_snapshot(server: Server, tmp_path: Path) -> None:
    output(server, "put", "/s/a", "1")
    path = tmp_path / "backup.db"
    lines = output(server, "snapshot", "save", str(path)).decode().splitlines()
    assert lines[0] == f"Snapshot saved at {path}"
    data = path.read_bytes()
    assert hashlib.sha256(data[:-32]).digest() == data[-32:] and b"/s/a" in data
    assert path.stat().st_mode & 0o777 == 0o600 and os.listdir(tmp_path) == ["backup.db"]
    with (tmp_path / "backup.db.part").open("wb") as part:
        fcntl.flock(part, fcntl.LOCK_EX)
        done = run(server.url, "snapshot", "save", str(path))
        assert done.returncode == 5 and b"another command" in done.stderr, (
            "e.g. by cron, before the last ended"
        )
    (tmp_path / "backup.db.part").write_bytes(bytes(10_000_000))
    (tmp_path / "backup.db.part").chmod(0o644)
    output(server, "snapshot", "save", str(path))
    assert path.stat().st_size < 10_000_000 and path.stat().st_mode & 0o777 == 0o600
    done = run(server.url, "snapshot", "save", str(tmp_path / "none" / "backup.db"))
    assert done.returncode == 5 and b"No such file" in done.stderr
    done = run(f"{server.url},{server.url}", "snapshot", "save", str(path))
    assert done.returncode == 5 and b"one selected node" in done.stderr


def test_a_full_disk_is_reported(server: Server) -> None:
    with open("/dev/full", "wb") as full:
        done = subprocess.run(
            [*PROGRAM, "--endpoints", server.url, "member", "list"],
            stdout=full, stderr=subprocess.PIPE, timeout=WAIT_S, check=False,
        )  # fmt: skip
    assert done.returncode == 1
    assert done.stderr == b"Error: the output cannot be written: No space left on device\n"


def test_no_server() -> None:
    done = run(f"http://127.0.0.1:{free_ports(1)[0]}", f"--command-timeout={expiring(0.3)}s", "put", "k", "v")
    assert done.returncode == 1
    assert b"Connection refused" in done.stderr and b"--endpoints" in done.stderr


def every_command(group: click.Group) -> Iterator[click.Command]:
    yield group
    for command in group.commands.values():
        yield from every_command(command) if isinstance(command, click.Group) else (command,)


def test_the_help_has_examples() -> None:
    for command in every_command(commands):
        assert re.search(r"Examples?:\n.*\betcd-pyctl ", command.help or ""), command.name
    assert b"Exit status:" in run("", "--help").stdout
