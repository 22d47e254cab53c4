"""The machines are what TEST_MACHINES says, so that the tests beside this one prove something."""

import pytest

from tests.packages.booted.kinds import NAME

PERMITTED = {
    "user namespaces of units": "systemd-run --wait --property PrivateUsers=yes true",
    "user namespaces of commands": "unshare --user true",
    "programs in /tmp": "cp /bin/true /tmp && /tmp/true",
    "files for others": "echo >/srv/file && runuser -u nobody cat /srv/file",
    "BLAKE2 with a size": "python3 -IS -c 'import hashlib; hashlib.blake2b(digest_size=8)'",
    "MD5": "python3 -IS -c 'import hashlib; hashlib.new(\"md5\")'",
}


@pytest.fixture(scope="module")
def host(make):
    return make("host")


@pytest.mark.parametrize("what", PERMITTED)
def test_only_a_hardened_machine_refuses(host, what):
    (host.refuses if NAME == "hardened" else host.shell)(PERMITTED[what])


def test_the_version_of_systemd(host):
    assert host.shell("systemctl --version").split()[1] == ("257" if NAME == "debian13" else "252")
