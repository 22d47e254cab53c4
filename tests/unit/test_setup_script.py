"""What scripts/setup.sh does about missing system packages, with a PATH that the test has filled."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.markdown import ROOT
from tests.waiting import WAIT_S

TOOLS = ("cut", "dirname", "grep", "paste", "sed", "sort")


def setup(folder: Path, command: tuple[str, ...] = ("scripts/setup.sh", "demo"), **programs) -> str:
    """The one line of a setup that stops, as a user who is not root. A program that is None is missing."""
    for name in ("Makefile", "scripts/setup.sh", "scripts/toolchains.sh", "wire/Cargo.toml"):
        (folder / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, folder / name)
    (folder / "bin").mkdir()
    for tool in TOOLS:
        (folder / "bin" / tool).symlink_to(shutil.which(tool) or tool)
    present = {"id": "echo 1000", "cc": "", "cargo": "echo cargo 9.0.0", "nginx": "", "python3": ""}
    for name, text in (present | programs).items():
        if text is None:
            continue
        program = folder / "bin" / name.replace("_", "-")
        program.write_text(f"#!/bin/sh\n{text}\n")
        program.chmod(0o755)
    done = subprocess.run(
        command, cwd=folder, env={"PATH": str(folder / "bin"), "HOME": str(folder)},
        capture_output=True, text=True, timeout=WAIT_S, check=False,
    )  # fmt: skip
    assert done.returncode == (1 if command[0] == "scripts/setup.sh" else 2)
    assert not (folder / ".venv").exists()
    [line] = (each for each in done.stderr.splitlines() if not each.startswith("make"))
    return line


@pytest.mark.parametrize(
    ("programs", "cure"),
    [
        ({"cargo": "exit 127"}, "; install rustup, and run"),
        ({"cargo": "echo cargo 1.96.0"}, "; install rustup, and run"),
        ({"cargo": "echo cargo 1.9.0", "rustup": ""}, "; run"),
    ],
)
def test_without_a_new_enough_rust_it_gives_the_command(tmp_path: Path, programs: dict, cure: str) -> None:
    line = setup(tmp_path, **programs)
    assert "Rust 1." in line
    assert line.endswith(f"{cure}: rustup update stable && rustup default stable")


@pytest.mark.parametrize("target", ["rpm", "srpm", "deb"])
def test_the_targets_that_build_packages_ask_for_their_tools(tmp_path: Path, target: str) -> None:
    line = setup(tmp_path, (shutil.which("make"), target), apt_get="", cc=None)
    packages = line.partition("--no-install-recommends")[2].split()
    assert {"rpm", "createrepo-c", "gnupg"} <= set(packages) and "chromium" not in packages
    assert ("apt-utils" in packages) == (target == "deb")


def test_the_checks_use_the_node_js_that_the_setup_has_installed(tmp_path: Path) -> None:
    for name in ("Makefile", "scripts/toolchains.sh", "wire/Cargo.toml", "console/package.json"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    for name in ("bin/python", "bin/lint-imports", "node/bin/npm"):
        program = tmp_path / ".venv" / name
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(f'#!/bin/sh\necho {name} "$@"\n')
        program.chmod(0o755)
    command = ["make", "--old-file", "setup-test", "check"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_S, check=False)
    assert "node/bin/npm run --silent check" in done.stdout, done.stderr
