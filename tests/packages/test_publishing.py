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
PINENTRY = """#!/bin/sh
echo OK
while read -r line; do
    case $line in 'OPTION ttyname=/dev/'*) typed=secret ;; GETPIN) echo "D $typed" ;; esac
    echo OK
done
"""
"""It gets the passphrase only if it is told a terminal."""
LONG_AGO = ("--faked-system-time", "20200101T000000")


def run(*command, status=0, stdin=subprocess.DEVNULL, **variables):
    environment = {**os.environ, **{name: str(value) for name, value in variables.items()}}
    done = subprocess.run(
        command, stdin=stdin, env=environment, capture_output=True, text=True, timeout=WAIT_S
    )
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def new_key(name, lifetime, *options, algorithm="rsa2048", passphrase=""):
    batch = ("--batch", "--pinentry-mode=loopback", f"--passphrase={passphrase}")
    run("gpg", *batch, *options, "--quick-generate-key", name, algorithm, "sign", lifetime)


@pytest.fixture(scope="module", autouse=True)
def keys(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GNUPGHOME", str(tmp_path_factory.mktemp("keys")))
        new_key("lasting@example.com", "never")
        new_key("other@example.com", "never")
        new_key("old@example.com", "30d", *LONG_AGO)
        new_key("curve@example.com", "never", algorithm="ed25519")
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


def publish(build, to, key="lasting@example.com", **options):
    settings = {"RPMS": build, "DEBS": build, "TO": to, "BASEURL": "https://example.com/r/", "SIGN_AS": key}
    return run("sh", "-c", 'umask 077 && exec "$0"', ROOT / "packaging/publish.sh", **settings | options)


def contents(folder):
    return {path: path.is_file() and path.read_bytes() for path in folder.rglob("*")}


def offered_rpms(to):
    index = (to / "rpm/repodata/repomd.xml").read_text()
    [primary] = [path for path in to.glob("rpm/repodata/*primary.xml.gz") if path.name in index]
    return gzip.decompress(primary.read_bytes()).count(b"<name>small</name>")


def test_earlier_builds_stay_and_all_is_signed(builds, tmp_path):
    to = tmp_path / "web root"
    publish(builds[1], to)
    first = (to / "rpm/small-1.rpm").read_bytes()
    publish(builds[2], to)
    assert "has small-1.rpm already" in publish(builds[1], to)
    assert (to / "rpm/small-1.rpm").read_bytes() == first

    assert offered_rpms(to) == 2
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


@pytest.mark.parametrize("pattern", ["*.rpm", "*.deb"])
def test_a_package_that_is_cut_off_changes_nothing(builds, tmp_path, pattern):
    publish(builds[1], tmp_path / "to")
    [package] = shutil.copytree(builds[2], tmp_path / "build").glob(pattern)
    package.write_bytes(package.read_bytes()[:-20])
    before = contents(tmp_path)
    assert package.name in publish(tmp_path / "build", tmp_path / "to", status=1)
    assert contents(tmp_path) == before


@pytest.mark.parametrize("pattern", ["rpm/*.rpm", "deb/*.deb"])
def test_a_published_package_that_is_cut_off_is_not_indexed_again(builds, tmp_path, pattern):
    publish(builds[1], tmp_path)
    [package] = tmp_path.glob(pattern)
    package.write_bytes(package.read_bytes()[:-20])
    before = contents(tmp_path)
    assert f"{package} is damaged" in publish(builds[2], tmp_path, status=1)
    assert contents(tmp_path) == before
    package.unlink()
    publish(builds[1], tmp_path)
    assert package.exists()


@pytest.mark.parametrize(
    ("setting", "said"),
    [
        ({"DEBS": "/typo"}, "no such package"),
        ({"RPMS": "/typo"}, "no such package"),
        ({"BASEURL": "example.com/r"}, "expected a URL"),
        ({"BASEURL": "https://example.com/a b"}, "expected a URL"),
        ({"SIGN_AS": "curve@example.com"}, "expected an RSA key"),
    ],
)
def test_a_wrong_setting_makes_no_repository(builds, tmp_path, setting, said):
    assert said in publish(builds[1], tmp_path, status=1, **setting)
    assert contents(tmp_path) == {}


def test_a_build_is_withdrawn(builds, tmp_path):
    assert f"adds small-1.rpm to {tmp_path}/www/rpm" in publish(builds[1], "~/www", HOME=tmp_path)
    publish(builds[2], tmp_path / "www")
    for package in tmp_path.glob("www/*/small?2*"):
        package.unlink()
    publish("none", tmp_path / "www")
    assert (tmp_path / "www/deb/Packages").read_text().count("Package: small") == 1
    assert offered_rpms(tmp_path / "www") == 1


def test_gpg_asks_for_the_passphrase_on_the_terminal(builds, tmp_path, monkeypatch):
    home = tmp_path / "key"
    home.mkdir(0o700)
    monkeypatch.setenv("GNUPGHOME", str(home))
    monkeypatch.delenv("GPG_TTY", raising=False)
    (home / "pinentry").write_text(PINENTRY)
    (home / "pinentry").chmod(0o755)
    (home / "gpg-agent.conf").write_text(f"pinentry-program {home}/pinentry\ns2k-count 65536\n")
    master, terminal = os.openpty()
    try:
        new_key("asks@example.com", "never", passphrase="secret")
        run("gpgconf", "--reload", "gpg-agent")
        publish(builds[1], tmp_path / "to", "asks@example.com", stdin=terminal)
        assert offered_rpms(tmp_path / "to") == 1
    finally:
        os.close(master)
        os.close(terminal)
        run("gpgconf", "--kill", "gpg-agent")


def test_an_expired_test_key_is_extended(builds, tmp_path, monkeypatch):
    (tmp_path / "key").mkdir(0o700)
    monkeypatch.setenv("GNUPGHOME", str(tmp_path / "key"))
    monkeypatch.delenv("SIGN_AS", raising=False)
    new_key("tests@etcd-py.invalid", "30d", *LONG_AGO)
    script = ROOT / "packaging/rpm/repository.sh"
    run(script, tmp_path / "rpm", builds[1] / "small-1.rpm", TEST_KEY=tmp_path / "key")
    assert "Good signature" in run("gpg", "--verify", tmp_path / "rpm/repodata/repomd.xml.asc")
