"""What pyproject.toml cannot declare: the version of a build, the console, and the check for Rust.

scripts/setup.sh sets ETCD_PY_IN_PLACE. It builds the crates and the console itself, and its installation
follows the working tree, so that has no commit in its version. ETCD_PY_LIBRARIES_FROM names a working tree
whose compiled libraries a wheel takes, instead of compiling them again.
"""

import contextlib
import os
import re
import runpy
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist
from setuptools_rust import RustExtension, build_rust

ROOT = Path(__file__).resolve().parent
IN_PLACE = "ETCD_PY_IN_PLACE" in os.environ
SCRIPT = runpy.run_path(str(ROOT / "scripts/version.py"))
FORMS = SCRIPT["forms"](ROOT)
VERSION = FORMS["version" if IN_PLACE else "pip"]
STATIC = "etcd_server/transport/http/console/static"


def tell(text: str) -> None:
    """pip shows the output of a build that succeeds only with -v, so the terminal gets the line too."""
    print(f"etcd-py: {text}", file=sys.stderr)
    if not sys.stderr.isatty():
        with contextlib.suppress(OSError), open("/dev/tty", "w") as terminal:
            print(f"\netcd-py: {text}", file=terminal)


def require_rust() -> None:
    needed = tomllib.loads((ROOT / "wire/Cargo.toml").read_text())["package"]["rust-version"]
    try:
        said = subprocess.run([os.environ.get("CARGO", "cargo"), "-V"], capture_output=True, text=True).stdout
    except OSError:
        said = ""
    found = re.search(r"(\d+)\.(\d+)", said)
    if not found or [*map(int, found.groups())] < [*map(int, needed.split("."))]:
        sys.exit(
            f"etcd-py: expected Rust {needed} or newer, found {found[0] if found else 'no cargo in PATH'}: "
            "install rustup, and run `rustup update stable`"
        )


class BuildPython(build_py):
    def run(self) -> None:
        if IN_PLACE:
            return super().run()
        console = subprocess.run([ROOT / "console/build.sh"]).returncode
        if console not in (0, 3):  # 3: no Node.js
            sys.exit("etcd-py: console/build.sh has failed")
        super().run()
        if console:
            # Files of an earlier build may not fit this server.
            shutil.rmtree(Path(self.build_lib, STATIC), ignore_errors=True)
            tell("installing without the web console: it needs Node.js 26 or newer, with npm")
        if not self.editable_mode:
            source = (ROOT / SCRIPT["MODULE"]).read_text()
            built = SCRIPT["STATEMENT"].sub(f'VERSION = "{VERSION}"', source)
            Path(self.build_lib, SCRIPT["MODULE"]).write_text(built)
        return None


class BuildRust(build_rust):
    def get_dylib_ext_path(self, ext: RustExtension, target_fname: str) -> str:
        """Name each library NAME.abi3.so. Python 3.15 adds the platform, which no earlier Python imports."""
        path = Path(super().get_dylib_ext_path(ext, target_fname))
        return str(path.with_name(f"{path.name.partition('.')[0]}.abi3.so"))

    def run(self) -> None:
        if tree := os.environ.get("ETCD_PY_LIBRARIES_FROM"):
            for extension in self.extensions:
                library = f"{extension.name.replace('.', '/')}.abi3.so"
                shutil.copy(Path(tree, library), Path(self.get_finalized_command("build").build_lib, library))
        elif not IN_PLACE:
            super().run()


class Sdist(sdist):
    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, files)
        stamp = Path(base_dir, SCRIPT["STAMP"])
        stamp.unlink()  # It is a hard link to the source's file.
        stamp.write_text(f"{FORMS['time']}\n")


# pip asks for dist_info before it downloads the dependencies. An sdist needs no Rust.
if not IN_PLACE and {"dist_info", "bdist_wheel", "editable_wheel"} & set(sys.argv):
    require_rust()
if not IN_PLACE and not FORMS["time"] and {"bdist_wheel", "sdist"} & set(sys.argv):
    tell(f"the source does not name its commit, so this build counts as the oldest of {VERSION}")
setup(version=VERSION, cmdclass={"build_py": BuildPython, "build_rust": BuildRust, "sdist": Sdist})
