"""`make test-upgrade`: python -m tests.upgrade [COMMIT | FOLDER ...] [-- OPTIONS OF PYTEST]

Builds each earlier commit of this repository in build/releases/, once, and runs the tests of this folder
against it. A folder names a checkout that has been built already, with its programs in .venv/bin.
`latest` is the latest release; the default is all releases.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RELEASES = ("7cd90b6", "8e58883", "0b0d05f9", "39896998")
PROGRAM = ".venv/bin/etcd-py"


def checkout_of(name: str) -> Path:
    """The built checkout of a commit, or the folder itself. Ends the program if it cannot be had."""
    if (Path(name) / PROGRAM).exists():
        return Path(name).resolve()
    if name == "latest":
        name = RELEASES[-1]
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


def shared_crates() -> Path:
    """cargo's folder for all earlier commits. It begins as a copy of the one that `make test` has filled."""
    shared, own = ROOT / "build/releases/target", ROOT / "build/crates/debug"
    if own.exists() and not shared.exists():
        shutil.copytree(own, shared / "debug", ignore=shutil.ignore_patterns("incremental"))
    return shared


def build(commit: str, folder: Path) -> None:
    """Install the commit in a virtual environment of its own, without optimisation and without a console."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    files = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    # With the times of the commit, cargo would take the library of another commit for up to date.
    subprocess.run(["tar", "-x", "--touch", "-C", folder], input=files, check=True)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / ".venv"], check=True)
    environment = {
        **os.environ,
        "PATH": f"{os.environ['PATH']}:{Path.home()}/.cargo/bin",
        "SETUPTOOLS_RUST_CARGO_PROFILE": "dev",
        "CARGO_PROFILE_DEV_DEBUG": "false",
        "CARGO_TARGET_DIR": str(shared_crates()),
    }
    if (folder / "scripts/build_crates.sh").exists():
        # As in that commit's `make test`, so most of the crates are compiled already.
        subprocess.run([folder / "scripts/build_crates.sh", "dev"], env=environment, check=True)
        environment["ETCD_PY_IN_PLACE"] = "1"
    pip = [sys.executable, "-m", "pip", "--python", ".venv/bin/python", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", "--quiet", "--editable", "."], cwd=folder, env=environment, check=True)
    (folder / "built").touch()


def main(arguments: list[str]) -> int:
    end = arguments.index("--") if "--" in arguments else len(arguments)
    checkouts = os.pathsep.join(str(checkout_of(name)) for name in arguments[:end] or RELEASES)
    command = [sys.executable, "-m", "pytest", "tests/upgrade", *arguments[end + 1 :]]
    return subprocess.call(command, cwd=ROOT, env={**os.environ, "UPGRADE_FROM": checkouts})


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
