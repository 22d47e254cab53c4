"""A repository is signed only with a key that rpm of each EL accepts."""

import re
import shutil
import subprocess
import tempfile

import pytest

from tests.markdown import ROOT
from tests.waiting import WAIT_S

pytestmark = pytest.mark.skipif(not shutil.which("gpg"), reason="gpg is not installed")

GPG = "gpg --batch --quiet --passphrase ''"
NEW_KEY = "--faked-system-time 20200101T000000 --quick-generate-key a@example.invalid"
FINGERPRINT = "$(gpg --with-colons -K | awk -F: '$1 == \"fpr\" {print $10; exit}')"
BEGIN = '. packaging/signing.sh; begin_signing "$GNUPGHOME/repository" "$GNUPGHOME/KEY"'


@pytest.fixture
def shell(monkeypatch):
    def run(script):
        return subprocess.run(["sh", "-ec", script], cwd=ROOT, capture_output=True, text=True, timeout=WAIT_S)

    with tempfile.TemporaryDirectory() as home:  # The path of the agent's socket must be short.
        monkeypatch.setenv("GNUPGHOME", home)
        monkeypatch.setenv("SIGN_AS", "a@example.invalid")
        yield run
        run("gpgconf --kill gpg-agent")


def test_a_key_with_sha1_is_refused_until_the_printed_command_has_renewed_it(shell):
    shell(f"{GPG} --cert-digest-algo SHA1 {NEW_KEY} rsa2048 sign never").check_returncode()
    refused = shell(BEGIN)
    assert refused.returncode == 1 and "SHA-1" in refused.stderr
    shell(re.search("gpg --cert.* never", refused.stderr)[0]).check_returncode()
    assert shell(BEGIN).returncode == 0


@pytest.mark.parametrize(
    ("size", "change", "said"),
    [
        (
            2048,
            f"{GPG} --cert-digest-algo SHA1 --quick-add-key {FINGERPRINT} rsa2048 encr never",
            "self-signed",
        ),
        (2048, "echo digest-algo SHA1 >$GNUPGHOME/gpg.conf", "gpg.conf"),
        (2048, f"{GPG} --quick-add-key {FINGERPRINT} rsa1024 sign never", "2048 bits"),
        (1024, "true", "2048 bits"),
    ],
)
def test_other_weak_signatures_are_refused(shell, size, change, said):
    shell(f"{GPG} {NEW_KEY} rsa{size} sign never; {change}").check_returncode()
    refused = shell(BEGIN)
    assert refused.returncode == 1 and said in refused.stderr
