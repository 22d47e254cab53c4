"""The files of the packages for aarch64 run under qemu-user: `make test-night PARTS=arm`."""

import os
import shutil

import pytest

from tests.markdown import ROOT
from tests.packages.unpacked import LOAD_ALL, extract, run, unpack
from tests.waiting import SCENARIO_S, WAIT_S

pytestmark = pytest.mark.timeout(3 * SCENARIO_S)

RPMS, DEBS = (ROOT / f"build/{kind}-aarch64/repository" for kind in ("rpm", "deb"))
MIRROR = "$(apt-get indextargets --format '$(SITE)' | grep -v security | head -n 1)"


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """A script that runs Debian's Python for arm64. As `sys.executable` it also runs the children."""
    root = tmp_path_factory.mktemp("arm64") / "root"
    contents = "--variant=extract --architectures=arm64 --include=python3,libstdc++6"
    run("sh", "-c", f'mmdebstrap --quiet {contents} bookworm "$0" "{MIRROR}"', root)
    script = root / "usr/bin/python3.11"
    program = script.rename(script.with_name("python-arm64"))
    script.write_text(f'#!/bin/sh\nexec qemu-aarch64 -cpu cortex-a72 -L {root} -0 {script} {program} "$@"\n')
    script.chmod(0o755)
    return script


@pytest.fixture(scope="module")
def private(python, tmp_path_factory):
    """/usr/lib/etcd-py of the unpacked RPMs."""
    assert RPMS.exists(), "no packages; `make deb ARCH=aarch64` builds them"
    return unpack(RPMS.glob("*.aarch64.rpm"), tmp_path_factory.mktemp("rpm"), python)


def test_the_debian_packages_have_the_same_files(tmp_path):
    """So the demo, which takes minutes here, runs once for both."""
    for kind, packages in (("rpm", RPMS.glob("*.aarch64.rpm")), ("deb", DEBS.glob("*_arm64.deb"))):
        (tmp_path / kind).mkdir()
        extract(packages, tmp_path / kind)
    for folder in ("usr/bin", "usr/lib/etcd-py"):
        run("diff", "-r", "-x", "python-version", tmp_path / "rpm" / folder, tmp_path / "deb" / folder)


def test_each_library_loads(python, private):
    output = run(python, "-I", "-S", "-c", LOAD_ALL, private)
    assert output.startswith("aarch64 ")
    assert "_wire.abi3.so" in output and "_rows.abi3.so" in output


def test_the_demo(python, private, tmp_path):
    environment = {**os.environ, "PYTHONPATH": str(private / "site-packages"), "DEMO_LIMIT_S": str(WAIT_S)}
    run(python, "-S", shutil.copy(ROOT / "scripts/demo.py", tmp_path), cwd=tmp_path, env=environment)
