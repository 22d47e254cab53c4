"""`make publish` with small packages: signatures, earlier builds, and keys that cannot be used."""

import gzip
import os
import shutil
import subprocess

import pytest

from tests.markdown import ROOT
from tests.waiting import WAIT_S

TOOLS = ("rpmbuild", "rpmsign", "createrepo_c", "gpg", "dpkg-deb", "apt-ftparchive")
pytestmark = pytest.mark.skipif(not all(map(shutil.which, TOOLS)), reason="run scripts/setup.sh packages")

SPEC = "Name: small\nVersion: {}\nRelease: 1\nSummary: s\nLicense: MIT\n%description\n%files\n"
CONTROL = "Package: small\nVersion: {}\nArchitecture: all\nMaintainer: m\nDescription: d\n"
LONG_AGO = ("--faked-system-time", "20200101T000000")


def run(*command, status=0, **variables):
    environment = {**os.environ, **{name: str(value) for name, value in variables.items()}}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=WAIT_S)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def new_key(name, lifetime, *options):
    run(
        "gpg", "--batch", "--passphrase=", *options, "--quick-generate-key", name, "rsa2048", "sign", lifetime
    )


@pytest.fixture(scope="module", autouse=True)
def keys(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GNUPGHOME", str(tmp_path_factory.mktemp("keys")))
        new_key("lasting@example.com", "never")
        new_key("other@example.com", "never")
        new_key("old@example.com", "30d", *LONG_AGO)
        yield
        run("gpgconf", "--kill", "gpg-agent")


@pytest.fixture(scope="module")
def builds(tmp_path_factory):
    """Folders with an RPM and a Debian package of the versions 1 and 2."""
    folders = {version: tmp_path_factory.mktemp("build") for version in (1, 2)}
    for version, folder in folders.items():
        (folder / "small.spec").write_text(SPEC.format(version))
        names = (f"-D_topdir {folder}", f"-D_rpmdir {folder}", f"-D_rpmfilename small-{version}.rpm")
        run("rpmbuild", "-bb", *names, folder / "small.spec")
        (folder / "deb/DEBIAN").mkdir(parents=True, mode=0o755)
        (folder / "deb/DEBIAN/control").write_text(CONTROL.format(version))
        run("dpkg-deb", "--build", folder / "deb", folder)
    return folders


def publish(build, to, key="lasting@example.com", status=0):
    settings = {"RPMS": build, "DEBS": build, "TO": to, "BASEURL": "https://example.com/r/", "SIGN_AS": key}
    return run("sh", "-c", 'umask 077 && exec "$0"', ROOT / "packaging/publish.sh", status=status, **settings)


def contents(folder):
    return {path: path.is_file() and path.read_bytes() for path in folder.rglob("*")}


def test_earlier_builds_stay_and_all_is_signed(builds, tmp_path):
    to = tmp_path / "web root"
    publish(builds[1], to)
    first = (to / "rpm/small-1.rpm").read_bytes()
    publish(builds[2], to)
    assert "has small-1.rpm already" in publish(builds[1], to)
    assert (to / "rpm/small-1.rpm").read_bytes() == first

    index = (to / "rpm/repodata/repomd.xml").read_text()
    [primary] = [path for path in to.glob("rpm/repodata/*primary.xml.gz") if path.name in index]
    assert gzip.decompress(primary.read_bytes()).count(b"<name>small</name>") == 2
    assert (to / "deb/Packages").read_text().count("Package: small") == 2
    run("gpg", "--verify", to / "rpm/repodata/repomd.xml.asc")
    run("gpg", "--verify", to / "deb/InRelease")
    rpmkeys = ("rpmkeys", "--dbpath", tmp_path / "rpmdb")
    run(*rpmkeys, "--import", to / "rpm/RPM-GPG-KEY-etcd-py")
    assert run(*rpmkeys, "--checksig", *to.glob("rpm/*.rpm")).count("digests signatures OK") == 2
    settings = set((to / "rpm/etcd-py.repo").read_text().split())
    assert {"baseurl=https://example.com/r/rpm", "gpgcheck=1", "repo_gpgcheck=1"} <= settings
    assert sorted(path.name for path in to.iterdir()) == ["deb", "rpm"]
    assert [path for path in (to, *to.rglob("*")) if not path.stat().st_mode & 0o004] == []


@pytest.mark.parametrize(
    ("key", "said"),
    [
        ("old@example.com", "has expired; extend it: gpg --quick-set-expire"),
        ("nobody@example.com", "gpg has no secret key nobody@example.com"),
        ("example.com", "several secret keys"),
        ("other@example.com", "which its clients trust"),
    ],
)
def test_a_key_that_cannot_be_used_changes_nothing(builds, tmp_path, key, said):
    publish(builds[1], tmp_path)
    before = contents(tmp_path)
    assert said in publish(builds[2], tmp_path, key, status=1)
    assert contents(tmp_path) == before


def test_an_expired_test_key_is_extended(builds, tmp_path, monkeypatch):
    (tmp_path / "key").mkdir(0o700)
    monkeypatch.setenv("GNUPGHOME", str(tmp_path / "key"))
    monkeypatch.delenv("SIGN_AS", raising=False)
    new_key("tests@etcd-py.invalid", "30d", *LONG_AGO)
    script = ROOT / "packaging/rpm/repository.sh"
    run(script, tmp_path / "rpm", builds[1] / "small-1.rpm", TEST_KEY=tmp_path / "key")
    assert "Good signature" in run("gpg", "--verify", tmp_path / "rpm/repodata/repomd.xml.asc")
