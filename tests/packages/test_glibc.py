"""The files of the RPMs run on the glibc of EL 8, with each Python that they are for.

conda-forge's sysroot_linux-64 2.28 is the glibc of AlmaLinux 8. Each Python comes from conda-forge too, and
is changed to load that glibc instead of this machine's. ETCD_PY_REPOSITORY names another repository of RPMs.
"""

import os
import re
import shutil
from pathlib import Path

import pytest

from tests.markdown import ROOT, read
from tests.packages.unpacked import LOAD_ALL, run, unpack
from tests.waiting import SCENARIO_S

pytestmark = [
    pytest.mark.skipif(not shutil.which("micromamba"), reason="there is no micromamba to get EL 8's glibc"),
    pytest.mark.timeout(3 * SCENARIO_S),
]

PYTHONS = re.search(r'^PYTHONS="(.*)"', read("packaging/rpm/build.sh"), re.MULTILINE)[1].split()
REPOSITORY = Path(os.environ.get("ETCD_PY_REPOSITORY", ROOT / "build/rpm/repository"))
NEWEST_GLIBCXX = (3, 4, 25)
"""Of EL 8's libstdc++, which the sysroot does not have."""


def from_conda(name, *packages):
    prefix = ROOT / "build/conda" / name
    if not (prefix / "complete").exists():
        shutil.rmtree(prefix, ignore_errors=True)
        run("micromamba", "create", "--yes", "--prefix", prefix, "--channel", "conda-forge", *packages)
        (prefix / "complete").touch()
    return prefix


@pytest.fixture(scope="module", params=PYTHONS)
def python(request):
    """A Python that runs on EL 8's glibc."""
    tools = from_conda("el8", "sysroot_linux-64=2.28", "patchelf")
    glibc = tools / "x86_64-conda-linux-gnu/sysroot/lib64"
    prefix = from_conda(request.param, f"python={request.param}", "libstdcxx")
    program = prefix / f"bin/python{request.param}"
    patchelf, changed = tools / "bin/patchelf", prefix / "changed"
    # Into a new file, because the original may be a hard link into micromamba's cache.
    run(patchelf, "--set-interpreter", glibc / "ld-linux-x86-64.so.2", "--output", changed, program)
    run(patchelf, "--force-rpath", "--set-rpath", f"{glibc}:{prefix}/lib", changed)
    changed.chmod(0o755)
    changed.replace(program)
    return program


@pytest.fixture(scope="module")
def private(python, tmp_path_factory):
    """/usr/lib/etcd-py of the unpacked RPMs."""
    return unpack(REPOSITORY.glob("*.x86_64.rpm"), tmp_path_factory.mktemp("root"), python)


def test_each_library_loads(python, private):
    platform, *maps = run(python, "-I", "-S", "-c", LOAD_ALL, private).splitlines()
    assert platform == "x86_64 glibc 2.28"
    libraries = {line.split()[-1] for line in maps if ".so" in line}
    assert any(name.endswith("_wire.abi3.so") for name in libraries)
    assert {name for name in libraries if name.startswith(("/lib", "/usr/lib"))} == set()


@pytest.mark.parametrize("encrypted", [False, True])
def test_the_demo(python, private, tmp_path, encrypted):
    environment = {**os.environ, "PYTHONPATH": str(private / "site-packages")}
    aside = private / "aside"
    if encrypted:
        (tmp_path / "key").touch(0o600)
        (tmp_path / "key").write_text("17" * 32)
        environment["ETCD_DATA_KEY_FILE"] = str(tmp_path / "key")
    else:
        (private / "sqlite3mc").rename(aside)
    try:
        run(python, "-S", shutil.copy(ROOT / "scripts/demo.py", tmp_path), cwd=tmp_path, env=environment)
    finally:
        if aside.exists():
            aside.rename(private / "sqlite3mc")


def test_the_libstdcxx_of_el8_is_enough():
    required = run("rpm", "--query", "--package", "--requires", *REPOSITORY.glob("*.rpm"))
    versions = [tuple(map(int, each.split("."))) for each in re.findall(r"GLIBCXX_([\d.]+)", required)]
    assert versions and max(versions) <= NEWEST_GLIBCXX
