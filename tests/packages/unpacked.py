"""Runs the files of unpacked packages with a Python that is not the system's."""

import shutil
import subprocess
from pathlib import Path

from tests.waiting import SCENARIO_S

LOAD_ALL = """
import ctypes, os, pathlib, sys
for path in pathlib.Path(sys.argv[1]).rglob("*.so"):
    if ".cpython-" not in path.name or sys.implementation.cache_tag in path.name:
        ctypes.CDLL(str(path), os.RTLD_NOW)
print(os.uname().machine, os.confstr("CS_GNU_LIBC_VERSION"))
print(open("/proc/self/maps").read())
"""
"""A program that loads each library below a folder. It prints the platform, and then what is mapped."""
_TO_TAR = {".rpm": 'rpm2archive -n - <"$0"', ".deb": 'dpkg-deb --fsys-tarfile "$0"'}


def run(*command, **options):
    """Return the output of a command, which must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=SCENARIO_S, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def extract(packages, root):
    for package in packages:
        run("sh", "-c", f"{_TO_TAR[package.suffix]} | tar -x --no-same-owner", package, cwd=root)


def unpack(packages, root, python):
    """Unpack packages into `root`, and return their /usr/lib/etcd-py. Their commands go beside `python`."""
    extract(packages, root)
    private = root / "usr/lib/etcd-py"
    for script in (private / "launch", private / "select-python"):
        script.write_text(script.read_text().replace("/usr/bin", str(python.parent)))
    for command in (root / "usr/bin").iterdir():
        copy = Path(shutil.copy(command, python.parent))
        copy.write_text(command.read_text().replace("/usr/lib/etcd-py", str(private)))
    run(private / "select-python")
    assert list(private.glob(f"site-packages/etcd_agent/__pycache__/*-3{python.suffix[1:]}.pyc"))
    return private
