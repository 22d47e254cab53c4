"""pip installs the wheel of `make rpm` outside the checkout, and the demo runs there. It needs no machine."""

from __future__ import annotations

import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from scripts.version import forms
from tests.markdown import ROOT
from tests.servers import free_ports
from tests.waiting import SCENARIO_S


def run(folder: Path, *command: str | Path) -> str:
    done = subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=SCENARIO_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def programs(repository: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder `bin` of a new environment. pip finds the dependencies among the wheels of the RPMs."""
    folder = tmp_path_factory.mktemp("wheel")
    venv.create(folder, symlinks=True)
    [wheel] = repository.glob("etcd_py-*.whl")
    pip = [sys.executable, "-m", "pip", "--python", folder / "bin/python"]
    run(folder, *pip, "install", "--no-index", "--find-links", ROOT / "build/rpm/wheels/bundled", wheel)
    return folder / "bin"


@pytest.mark.parametrize("program", ["etcd-py", "etcd-pyutl", "etcd-pyctl", "etcd-py-agent"])
def test_the_version_names_the_commit(programs: Path, program: str) -> None:
    assert forms(ROOT)["pip"] in run(programs, programs / program, "--version").split()


def test_the_demo(programs: Path, tmp_path: Path) -> None:
    run(tmp_path, programs / "python", "-I", shutil.copy(ROOT / "scripts/demo.py", tmp_path))


def test_the_console(programs: Path, tmp_path: Path) -> None:
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    flags = ["--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer]
    asking = [
        "curl",
        "-fs",
        "--retry",
        "60",
        "--retry-delay",
        "1",
        "--retry-all-errors",
        f"{client}/console/",
    ]
    with subprocess.Popen([programs / "etcd-py", *flags], cwd=tmp_path) as server:
        try:
            assert "<script" in run(tmp_path, *asking)
        finally:
            server.terminate()
