"""python -m tests.upgrade.optimised [COMMIT]

Builds a release to be measured, by default the latest, and prints the folder of its programs. `make setup`
must have run.
"""

import filecmp
import os
import shutil
import subprocess
import sys

from tests.upgrade.__main__ import ROOT, RUST, checkout_of, is_unchanged, shared_crates


def optimise(checkout):
    """Replace the Rust libraries of a checkout by optimised ones. A second run builds nothing."""
    if checkout.parent == ROOT / "build/releases" and is_unchanged(checkout.name, RUST):
        for library in checkout.glob("etcd_server/**/*.abi3.so"):
            built = ROOT / library.relative_to(checkout)
            if not filecmp.cmp(built, library, shallow=False):
                library.unlink()  # A running server has mapped it.
                shutil.copy(built, library)
        return
    crates = shared_crates()
    if not (crates / "release").exists():
        shutil.copytree(ROOT / "build/crates/release", crates / "release")
    # Otherwise cargo would take the library of another commit for up to date.
    for crate in ("wire", "rows"):
        (checkout / crate / "src/lib.rs").touch()
    environment = {**os.environ, "CARGO_TARGET_DIR": str(crates)}
    subprocess.run([checkout / "scripts/build_crates.sh", "release"], env=environment, check=True)


if __name__ == "__main__":
    folder = checkout_of(sys.argv[1] if sys.argv[1:] else "latest")
    optimise(folder)
    print(folder / ".venv/bin")
