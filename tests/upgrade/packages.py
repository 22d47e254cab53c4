"""python -m tests.upgrade.packages [COMMIT ...] builds the RPMs of earlier commits, once."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.upgrade.__main__ import ROOT, checkout_of

# Each has the hashes of what it was made from, so the earlier commit's build replaces those that do not fit.
REUSED = ("build/site/tools", "console/node_modules", "etcd_server/transport/http/console/static")
DOWNLOADS = ("tools", "wheels", "crates")


def packages_of(commit: str) -> list[Path]:
    """Build the packages with the commit's own script. From 0.5.0 on, that needs no compiler."""
    checkout = checkout_of(commit)
    tree = checkout.with_name(f"{checkout.name}-rpm")
    repository = tree / "build/rpm/repository"
    if not (repository / "etcd-py.repo").exists():
        shutil.rmtree(tree, ignore_errors=True)
        subprocess.run(["git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, tree], check=True)
        subprocess.run(["git", "checkout", "--quiet", checkout.name], cwd=tree, check=True)
        for library in checkout.glob("etcd_server/**/*.abi3.so"):
            shutil.copy(library, tree / library.relative_to(checkout))
        for name in REUSED:
            _copy(ROOT / name, tree / name)
        for name in DOWNLOADS:
            _copy(ROOT / "build/rpm-unoptimised" / name, repository.parent / name)
        environment = {**os.environ, "UNOPTIMISED": "1", "OUTPUT": str(repository.parent)}
        subprocess.run([tree / "packaging/rpm/build.sh"], cwd=tree, env=environment, check=True)
    return sorted(repository.glob("*.rpm"))


def _copy(folder: Path, to: Path) -> None:
    if folder.exists():
        to.parent.mkdir(parents=True, exist_ok=True)
        subprocess.run(["cp", "-a", "-T", folder, to], check=True)


if __name__ == "__main__":
    for argument in sys.argv[1:] or ["latest"]:
        print(*packages_of(argument), sep="\n")
