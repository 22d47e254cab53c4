"""rpmlint reports nothing except what its settings allow, with a reason for each."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.waiting import WAIT_S

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.skipif(shutil.which("rpmlint") is None, reason="there is no rpmlint")
def test_rpmlint(repository: Path) -> None:
    done = subprocess.run(
        ["rpmlint", "-c", ROOT / "packaging/rpm/rpmlint.toml", *repository.glob("*.rpm")],
        capture_output=True, text=True, timeout=WAIT_S, check=False,
    )  # fmt: skip
    assert ": E: " not in done.stdout and ": W: " not in done.stdout, done.stdout
    assert "0 errors, 0 warnings" in done.stdout, done.stdout
    assert done.returncode == 0, done.stdout
