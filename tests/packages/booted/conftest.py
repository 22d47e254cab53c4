"""Booted machines for tests; only with TEST_PACKAGES=1 in the environment, as `scripts/test.sh` sets it.

They need root, systemd-nspawn, and the packages of `make deb`. ETCD_PY_REPOSITORY and ETCD_PY_DEB_REPOSITORY
name other repositories, ETCD_PY_MACHINES the directory for the machines' disks. With UNOPTIMISED=1 they take
the packages of `make rpm-unoptimised`. kinds.py has the kinds of machines.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.packages.booted.computer import Computer, Make
from tests.packages.booted.kinds import KIND
from tests.packages.booted.network import Host, Network
from tests.packages.booted.ssh import connect_by_ssh
from tests.waiting import WAIT_S

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
LIMIT_S = 900

if os.environ.get("TEST_PACKAGES") != "1":
    collect_ignore_glob = ["test_*.py", "deployments", "containers"]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Longer timeouts for the first test, which creates the root file system, and for the first
    with newer packages."""
    for item in items:
        if HERE in item.path.parents:
            item.add_marker(pytest.mark.timeout(LIMIT_S))


@pytest.fixture(scope="session")
def disks() -> Path:
    return Path(os.environ.get("ETCD_PY_MACHINES", "/var/tmp/etcd-py-machines"), KIND.folder)


@pytest.fixture(scope="session")
def base(disks: Path) -> Path:
    """The root file system that all machines share."""
    for tool in ("systemd-nspawn", "mmdebstrap", "rpmbuild", "nsenter"):
        assert shutil.which(tool), f"{tool} is missing; scripts/setup.sh names its package"
    subprocess.run([HERE / "make_base.sh", disks / "base", KIND.suite], check=True, timeout=LIMIT_S)
    return disks / "base"


@pytest.fixture(scope="session")
def repository() -> Path:
    target = "rpm-unoptimised" if os.environ.get("UNOPTIMISED") else "rpm"
    found = Path(os.environ.get("ETCD_PY_REPOSITORY", ROOT / "build" / target / "repository"))
    assert (found / "repodata").exists(), f"{found}: no repository; `make {target}` makes one"
    return found


@pytest.fixture(scope="session")
def offered(base: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A package that declares to rpm what the machine's Debian packages provide."""
    folder = tmp_path_factory.mktemp("offered")
    subprocess.run([HERE / "make_offered.sh", base, folder], check=True, timeout=WAIT_S)
    return folder / "offered.rpm"


@pytest.fixture(scope="module")
def make(disks: Path, base: Path, repository: Path, offered: Path) -> Iterator[Make]:
    """Boots machines with the repository at /srv/etcd-py and its .repo file, but without our packages."""
    made: list[Computer] = []

    def make(
        name: str, host: Host | None = None, backups: Path | None = None, layer: Path | None = None
    ) -> Computer:
        computer = Computer(disks / f"run-{os.getpid()}", base, name, host, backups, layer)
        made.append(computer)
        shutil.copytree(repository, computer.root / "srv/etcd-py")
        shutil.copy(offered, computer.root / "srv/offered.rpm")
        # Its address on the machine; both lines of the file contain it.
        text = re.sub(
            r"file://[^\n]*?(?=/RPM-GPG|\n)", "file:///srv/etcd-py", (repository / "etcd-py.repo").read_text()
        )
        computer.write("/srv/etcd-py/etcd-py.repo", f"{text}metadata_expire=0\n")
        computer.write("/etc/yum.repos.d/etcd-py.repo", f"{text}metadata_expire=0\n")
        computer.start()
        computer.shell("rpm -i /srv/offered.rpm")
        return computer

    yield make
    for computer in made:
        computer.throw_away()
    if made:
        (disks / f"run-{os.getpid()}").rmdir()


@pytest.fixture(scope="session")
def debian_repository() -> Path:
    found = Path(os.environ.get("ETCD_PY_DEB_REPOSITORY", ROOT / "build/deb/repository"))
    assert (found / "InRelease").exists(), f"{found}: no repository; `make deb` makes one"
    return found


@pytest.fixture(scope="module")
def site(make: Make) -> Iterator[dict[str, Computer]]:
    """m1, m2, m3 and admin at 10.0.0.1 to 10.0.0.4, without our packages; they reach each other by ssh."""
    network = Network(4)
    site = {
        name: make(name, host) for name, host in zip(("m1", "m2", "m3", "admin"), network.hosts, strict=True)
    }
    site["admin"].shell("ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/key")
    for name, computer in site.items():
        connect_by_ssh(computer, name, site["admin"])
    yield site
    network.take_down()
