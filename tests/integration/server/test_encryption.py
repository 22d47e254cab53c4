"""Runs `tests/encryption` with an `apsw` that can encrypt, which `scripts/setup.sh test` installs, too."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.waiting import SCENARIO_S

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ROOT / ".venv" / "encryption"


@pytest.mark.parametrize("name", ["encrypted_archive", "encrypted_files", "encrypted_members", "rekey"])
def test_with_encryption(name: str, tmp_path: Path) -> None:
    if not (PACKAGES / "apsw").exists():
        pytest.skip(f"{PACKAGES}: missing; scripts/setup.sh test installs it")
    paths = (str(PACKAGES), str(ROOT), os.environ.get("PYTHONPATH", ""))
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-n0",
            "-p",
            "no:cacheprovider",
            f"--basetemp={tmp_path}",  # Otherwise it also removes the folders of earlier runs.
            f"tests/encryption/test_{name}.py",
        ],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, paths))},
        capture_output=True,
        text=True,
        timeout=SCENARIO_S,
        check=False,
    )
    assert done.returncode == 0 and "skipped" not in done.stdout, done.stdout[-8000:] + done.stderr[-4000:]
