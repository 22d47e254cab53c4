"""The guest with our packages; only with TEST_SELINUX=1 in the environment, as `make test-night` sets it.

It needs root, qemu, mmdebstrap, and the packages of `make deb`. ETCD_PY_DEB_REPOSITORY names another folder
of them, ETCD_PY_MACHINES the directory for the guest's disk.
"""

import os
import subprocess
import tarfile
from pathlib import Path

import pytest

from tests.selinux.guest import SLOW_S, Guest

HERE = Path(__file__).resolve().parent

if os.environ.get("TEST_SELINUX") != "1":
    collect_ignore_glob = ["test_*.py"]


@pytest.fixture(scope="session")
def guest(tmp_path_factory):
    image = Path(os.environ.get("ETCD_PY_MACHINES", "/var/tmp/etcd-py-machines"), "selinux")
    subprocess.run([HERE / "make_image.sh", image], check=True, timeout=SLOW_S)
    repository = Path(os.environ.get("ETCD_PY_DEB_REPOSITORY", HERE.parents[1] / "build/deb/repository"))
    folder = tmp_path_factory.mktemp("guest")
    with tarfile.open(folder / "packages.tar", "w") as archive:
        for name in ("etcd-py", "etcd-pyctl", "etcd-py-libs", "etcd-py-agent"):
            packages = list(repository.glob(f"{name}_*.deb"))
            assert packages, f"{repository} has no package {name}: run `make deb`"
            archive.add(max(packages, key=os.path.getmtime), f"{name}.deb")
    booted = Guest(image, folder / "packages.tar", folder)
    try:
        booted.run("cd /tmp; tar -xf /dev/vdb; dpkg -i etcd-py*.deb")
        yield booted
    finally:
        booted.close()
