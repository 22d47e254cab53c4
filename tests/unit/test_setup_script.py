"""What scripts/setup.sh does about missing system packages, with a PATH that the test has filled."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.markdown import ROOT

TOOLS = ("cut", "dirname", "grep", "paste", "sed", "sort")


def setup(folder: Path, **programs: str) -> str:
    """The one line of a setup for the demo that stops, as a user who is not root."""
    for name in ("scripts/setup.sh", "scripts/toolchains.sh", "wire/Cargo.toml"):
        (folder / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, folder / name)
    (folder / "bin").mkdir()
    for tool in TOOLS:
        (folder / "bin" / tool).symlink_to(shutil.which(tool) or tool)
    present = {"id": "echo 1000", "cc": "", "nginx": "", "python3": ""}
    for name, text in (present | programs).items():
        program = folder / "bin" / name.replace("_", "-")
        program.write_text(f"#!/bin/sh\n{text}\n")
        program.chmod(0o755)
    done = subprocess.run(
        [folder / "scripts/setup.sh", "demo"], env={"PATH": str(folder / "bin"), "HOME": str(folder)},
        capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 1
    assert not (folder / ".venv").exists()
    [line] = done.stderr.splitlines()
    return line


@pytest.mark.parametrize(
    ("programs", "cure"),
    [
        ({"apt_get": ""}, "sudo apt-get install --no-install-recommends cargo-web"),
        (
            {"apt_get": "", "cargo": "echo cargo 1.65.0"},
            "sudo apt-get install --no-install-recommends cargo-web",
        ),
        ({"dnf": "", "cargo": "echo cargo 1.9.0"}, "sudo dnf install --setopt=strict=0 cargo"),
        ({"apt_get": "", "rustup": ""}, "rustup update stable && rustup default stable"),
        (
            {"apt_get": "", "apt_cache": '[ "$2" = gcc ] && echo Filename: gcc.deb'},
            "sudo apt-get install rustup && rustup default stable",
        ),
    ],
)
def test_without_a_new_enough_rust_it_gives_the_command(tmp_path: Path, programs: dict, cure: str) -> None:
    line = setup(tmp_path, **programs)
    assert "Rust 1." in line
    assert line.endswith(f"; run: {cure}")
