"""python -m tests.upgrade [COMMIT | FOLDER ...] [-- OPTIONS OF PYTEST]

Builds each earlier commit of this repository in build/releases/, once, and runs the tests of this folder
against it. A folder names a checkout that has been built already, with its programs in .venv/bin.
`latest`, the default, is the latest release.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LATEST = "2fe9098e"
PROGRAM = ".venv/bin/etcd-py"
RUST = ("wire", "rows", ".cargo", ":!*.md")
DEPENDENCIES = ("packaging/rpm/requirements.txt", "packaging/rpm/build-requirements.txt")


def checkout_of(name: str, python: str = sys.executable) -> Path:
    """The built checkout of a commit, or the folder itself. Ends the program if it cannot be had."""
    if (Path(name) / PROGRAM).exists():
        return Path(name).resolve()
    if name == "latest":
        name = LATEST
    asked = ["git", "rev-parse", "--verify", "--quiet", "--short=7", f"{name}^{{commit}}"]
    commit = subprocess.run(asked, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()
    if not commit:
        sys.exit(
            f'test-upgrade: "{name}" is neither a commit of this repository nor a directory with {PROGRAM}; '
            "in a shallow clone, run `git fetch --unshallow`"
        )
    folder = ROOT / "build" / "releases" / commit
    if python != sys.executable:
        folder = folder.with_name(f"{commit}-{Path(python).resolve().name}")
    if not (folder / "built").exists():
        print(f"test-upgrade: building {commit} in {folder} (once)", file=sys.stderr)
        try:
            build(commit, folder, python)
        except subprocess.CalledProcessError as error:
            sys.exit(f"test-upgrade: {commit} cannot be built: {error}")
    return folder


def shared_crates() -> Path:
    """cargo's folder for all earlier commits. It begins as a copy of the one that `make test` has filled."""
    shared, own = ROOT / "build/releases/target", ROOT / "build/crates/debug"
    if own.exists() and not shared.exists():
        shutil.copytree(own, shared / "debug", ignore=shutil.ignore_patterns("incremental"))
    return shared


def is_unchanged(commit: str, paths: tuple[str, ...]) -> bool:
    """Whether the working tree has the commit's files at these paths."""
    return subprocess.call(["git", "diff", "--quiet", commit, "--", *paths], cwd=ROOT) == 0


def copy_libraries(folder: Path) -> None:
    """Put today's Rust libraries where the checkout expects its own."""
    for module in tomllib.loads((folder / "pyproject.toml").read_text())["tool"]["setuptools-rust"][
        "ext-modules"
    ]:
        target = folder / f"{module['target'].replace('.', '/')}.abi3.so"
        (built,) = ROOT.glob(f"etcd_server/**/{target.name}")
        shutil.copy(built, target)


def share_dependencies(folder: Path) -> None:
    """Let the checkout import today's third-party packages.

    Python reads no .pth file in a folder that is added in this way, so today's product stays out of reach.
    """
    (packages,) = folder.glob(".venv/lib/python*/site-packages")
    (packages / "shared.pth").write_text(sysconfig.get_path("purelib"))


def build(commit: str, folder: Path, python: str = sys.executable) -> None:
    """Install the commit in a virtual environment of its own, without optimisation and without a console.

    Rust libraries and dependencies that have not changed since are taken from today's build.
    """
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    files = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    # With the times of the commit, cargo would take the library of another commit for up to date.
    subprocess.run(["tar", "-x", "--touch", "-C", folder], input=files, check=True)
    subprocess.run([python, "-m", "venv", "--without-pip", folder / ".venv"], check=True)
    environment = {
        **os.environ,
        "PATH": f"{os.environ['PATH']}:{Path.home()}/.cargo/bin",
        "SETUPTOOLS_RUST_CARGO_PROFILE": "dev",
        "CARGO_PROFILE_DEV_DEBUG": "false",
    }
    if is_unchanged(commit, RUST):
        copy_libraries(folder)
        environment["ETCD_PY_IN_PLACE"] = "1"
    else:
        environment["CARGO_TARGET_DIR"] = str(shared_crates())
        if (folder / "scripts/build_crates.sh").exists():
            # As in that commit's `make test`, so most of the crates are compiled already.
            subprocess.run([folder / "scripts/build_crates.sh", "dev"], env=environment, check=True)
            environment["ETCD_PY_IN_PLACE"] = "1"
    install = ["install", "--quiet", "--editable", "."]
    if python == sys.executable and is_unchanged(commit, DEPENDENCIES):
        share_dependencies(folder)
        install += ["--no-deps", "--no-build-isolation", "--ignore-installed"]
    pip = [sys.executable, "-m", "pip", "--python", ".venv/bin/python", "--disable-pip-version-check"]
    subprocess.run([*pip, *install], cwd=folder, env=environment, check=True)
    (folder / "built").touch()


def main(arguments: list[str]) -> int:
    end = arguments.index("--") if "--" in arguments else len(arguments)
    checkouts = os.pathsep.join(str(checkout_of(name)) for name in arguments[:end] or [LATEST])
    command = [sys.executable, "-m", "pytest", "tests/upgrade", *arguments[end + 1 :]]
    # Without the bytecode, each start of an earlier program would compile its modules again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    signal.signal(signal.SIGINT, lambda *_: None)  # pytest gets it too, and must stop its servers
    return subprocess.call(command, cwd=ROOT, env={**os.environ, "UPGRADE_FROM": checkouts})


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
