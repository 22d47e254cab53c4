"""`etcd-pyutl defrag` and `migrate`, the options of all its commands, and its commands in `etcd-pyctl`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from etcd_server.api.proto import rpc_pb2
from etcd_server.utl.main import main
from tests.integration.server.test_snapshot_rpc import content
from tests.live import LiveServer
from tests.waiting import WAIT_S


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str]) -> Run:
    return Run(capsys)


class Run:
    """Runs the program in this process; returns all that it prints."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys

    def __call__(self, *words: object, status: int = 0) -> str:
        with pytest.raises(SystemExit) as ended:
            main(list(map(str, words)))
        printed = self._capsys.readouterr()
        assert ended.value.code == status, printed.err
        return printed.out + printed.err


def test_a_stopped_member_is_defragmented(run: Run, tmp_path: Path) -> None:
    server = LiveServer(tmp_path)
    directory = ("--data-dir", server.data_dir)
    with server, server.calls() as calls:
        for _ in range(20):
            revision = calls.put(b"key", bytes(100_000)).header.revision
        calls.call("/etcdserverpb.KV/Compact", rpc_pb2.CompactionRequest(revision=revision, physical=True))
        expected = content(calls)
        assert "in use" in run("defrag", *directory, "--timeout", "200ms", status=1)
        assert "in use" in run("--timeout=1ms", "migrate", *directory, "--target-version=3.6", status=1)
        server.kill()  # The latest changes are only in the journals.
    assert "defragmented from " in run("defrag", *directory)
    assert sum(each.stat().st_size for each in server.data_dir.glob("state.db*")) < 1_000_000
    assert "need no change for 3.5" in run("migrate", *directory, "--target-version", "3.5")
    assert "is not supported" in run("migrate", *directory, "--target-version", "3.8", status=1)
    run("migrate", *directory, "--target-version", "3.8", "--force")
    with server, server.calls() as calls:
        assert content(calls) == expected


def test_what_is_refused(run: Run, tmp_path: Path) -> None:
    migrate = ("migrate", "--data-dir", tmp_path, "--target-version")
    assert 'expected "X.Y", got "3"' in run(*migrate, "3", status=128)
    assert 'Minimal "3.5"' in run(*migrate, "3.4", status=128)
    assert "not a data directory" in run(*migrate, "3.6", status=1)
    assert "No such file" in run("defrag", "--data-dir", tmp_path / "none", status=1)
    assert "expected a duration" in run("defrag", "--data-dir", tmp_path, "--timeout", "soon", status=128)
    assert "Missing option" in run("defrag", status=1) and "No such command" in run("frob", status=1)
    assert "--mark-compacted" in run("snapshot", "restore", tmp_path, "--bump-revision=3", status=128)
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "member").mkdir()
    assert "etcd-pyutl import" in run("defrag", "--data-dir", tmp_path, status=1)


def test_the_common_options_stand_anywhere(run: Run, tmp_path: Path) -> None:
    assert run("version", "-w", "json", "--timeout", "0").startswith("etcdutl version: ")
    for words in (("-w=json", "status"), ("restore", "-w", "json", "--timeout=1s")):
        assert "No such file" in run("snapshot", *words, tmp_path / "none", status=1)


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish", "powershell"])
def test_the_completion_scripts(run: Run, shell: str) -> None:
    assert "_ETCD_PYUTL_COMPLETE" in run("completion", shell, "--timeout=1s")


def test_help_is_also_a_command(run: Run) -> None:
    assert run("help", "snapshot", "status") == run("snapshot", "status", "--help")


def test_etcd_pyctl_passes_commands_for_files_on(tmp_path: Path) -> None:
    program = Path(sys.executable).with_name("etcd-pyctl")
    for words in (("backup", "verify"), ("-w", "json", "snapshot", "status")):
        done = subprocess.run(
            [program, *words, tmp_path / "none"], capture_output=True, text=True, timeout=WAIT_S, check=False
        )
        assert (done.returncode, done.stderr.count("\n")) == (1, 1) and "No such file" in done.stderr
