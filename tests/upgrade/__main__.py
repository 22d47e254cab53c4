"""`make test-upgrade`: python -m tests.upgrade [COMMIT | FOLDER ...] [-- OPTIONS OF PYTEST]

Builds each earlier commit of this repository in build/releases/, once, and runs the tests of this folder
against it. A folder names a checkout that has been built already, with its programs in .venv/bin.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RELEASES = ("7cd90b6", "8e58883", "0b0d05f9")
PROGRAM = ".venv/bin/etcd-py"


def checkout_of(name: str) -> Path:
    """The built checkout of a commit, or the folder itself. Ends the program if it cannot be had."""
    if (Path(name) / PROGRAM).exists():
        return Path(name).resolve()
    asked = ["git", "rev-parse", "--verify", "--quiet", "--short=7", f"{name}^{{commit}}"]
    commit = subprocess.run(asked, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()
    if not commit:
        sys.exit(
            f'test-upgrade: "{name}" is neither a commit of this repository nor a folder with {PROGRAM}; '
            "in a shallow clone, run `git fetch --unshallow`"
        )
    folder = ROOT / "build" / "releases" / commit
    if not (folder / "built").exists():
        print(f"test-upgrade: building {commit} in {folder} (some minutes, once)", file=sys.stderr)
        try:
            build(commit, folder)
        except subprocess.CalledProcessError as error:
            sys.exit(f"test-upgrade: {commit} cannot be built: {error}")
    return folder


def build(commit: str, folder: Path) -> None:
    """Install the commit in a virtual environment of its own, without optimisation and without a console."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    files = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "-x", "-C", folder], input=files, check=True)
    subprocess.run([sys.executable, "-m", "venv", folder / ".venv"], check=True)
    environment = {
        **os.environ,
        "PATH": f"{os.environ['PATH']}:{Path.home()}/.cargo/bin",
        "SETUPTOOLS_RUST_CARGO_PROFILE": "dev",
        "CARGO_PROFILE_DEV_DEBUG": "false",
    }
    environment.setdefault("CARGO_TARGET_DIR", str(folder.parent / "target"))  # The commits share crates.
    install = [".venv/bin/pip", "install", "--quiet", "--disable-pip-version-check", "--editable", "."]
    subprocess.run(install, cwd=folder, env=environment, check=True)
    (folder / "built").touch()


def main(arguments: list[str]) -> int:
    end = arguments.index("--") if "--" in arguments else len(arguments)
    checkouts = os.pathsep.join(str(checkout_of(name)) for name in arguments[:end] or RELEASES)
    command = [sys.executable, "-m", "pytest", "tests/upgrade", *arguments[end + 1 :]]
    return subprocess.call(command, cwd=ROOT, env={**os.environ, "UPGRADE_FROM": checkouts})


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
