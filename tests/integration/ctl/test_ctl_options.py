"""The common options of etcd-pyctl: --debug, YAML, time limits; what is shown meanwhile."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from etcd_common.display import progress
from tests.ctl import run_ctl
from tests.markdown import ROOT
from tests.servers import Server, start_server
from tests.waiting import WAIT_S


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_server("etcd-py", tmp_path_factory.mktemp("server")) as member:
        yield member


def test_debug_shows_requests_and_no_secret(server: Server) -> None:
    import logging

    done = run_ctl(server.address, "get", "a", "--debug", "--user", "app:secret")
    for name in ("etcd_client", "etcd_ctl"):
        logging.getLogger(name).handlers.clear()
    assert f"ETCDCTL_ENDPOINTS={server.address}\n" in done.stderr
    assert "ETCDCTL_USER=***\n" in done.stderr and "secret" not in done.stderr
    assert f"{server.url}/v3/kv/range: 200 in " in done.stderr


@pytest.mark.parametrize("redirection", ["<&-", ">&-", "2>&-", "< input"])
def test_closed_streams_and_any_bytes(server: Server, redirection: str, tmp_path: Path) -> None:
    (tmp_path / "input").write_bytes(b"\nget \xff\n\n\n")
    program = f'"{sys.executable}" -c "from etcd_ctl import main; main()" --endpoints {server.url}'
    done = subprocess.run(
        f"{program} txn {redirection}", shell=True, cwd=tmp_path, stdin=subprocess.DEVNULL,
        capture_output=True, text=True, timeout=WAIT_S, check=False,
        env=os.environ | {"PYTHONIOENCODING": "utf-8:strict", "PYTHONPATH": str(ROOT)},
    )  # fmt: skip
    assert "Traceback" not in done.stderr
    assert done.returncode == (0 if "input" in redirection else 3), done.stderr


@pytest.mark.parametrize(
    ("module", "option"),
    [
        ("etcd_server.cli", "--help"),
        ("etcd_server.cli", "--version"),
        ("etcd_server.utl.main", "--help"),
        ("etcd_agent.cli.main", "--help"),
        ("etcd_ctl", "--help"),
    ],
)
def test_each_program_reports_output_to_a_full_disk(module: str, option: str) -> None:
    command = [sys.executable, "-c", f"import sys; from {module} import main; sys.exit(main())", option]
    with open("/dev/full", "wb") as full:
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, timeout=WAIT_S, check=False)
    assert done.returncode == 1
    assert done.stderr.count(b"\n") == 1 and b"No space left on device" in done.stderr


def test_yaml(server: Server) -> None:
    run_ctl(server.address, "put", "/y/text", "8080")
    run_ctl(server.address, "put", "/y/bytes", stdin=b"\xff")
    found = yaml.safe_load(run_ctl(server.address, "get", "--prefix", "/y/", "-w", "yaml").stdout)
    assert [(kv["key"], kv["value"]) for kv in found["kvs"]] == [("/y/bytes", b"\xff"), ("/y/text", "8080")]
    (status,) = yaml.safe_load(run_ctl(server.address, "endpoint", "status", "-w", "yaml").stdout)
    assert status["endpoint"] == server.address and status["dbSize"] > 0


def test_a_long_request_is_announced_on_a_terminal(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(progress, "_SILENT_S", 0.0)
    monkeypatch.setenv("TERM", "xterm")
    with progress.waiting("unseen"):
        assert threading.active_count() >= 1
    assert capsys.readouterr().err == "", "no terminal"
    shown = threading.Event()
    monkeypatch.setattr(
        progress.click, "echo", lambda text, **_: shown.set() if "reading: 0 s" in text else None
    )
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    with progress.waiting("reading"):
        assert shown.wait(WAIT_S)
