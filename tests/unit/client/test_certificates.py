"""`etcd-pyctl cert`: its output, the files that it keeps, and that OpenSSL in strict mode
accepts the result."""

from __future__ import annotations

import datetime
import glob
import json
import re
import shutil
import ssl
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from cryptography import x509

from etcd_client.certificates import CertificateError, cluster
from etcd_client.certificates.folder import Folder
from etcd_client.certificates.issue import Use, Wanted, hosts_from
from etcd_client.certificates.pem import read_certificates, read_key, read_revocation_list
from etcd_ctl import commands
from tests import markdown
from tests.waiting import WAIT_S

NOW = datetime.datetime(2026, 5, 1, 12, tzinfo=datetime.UTC)
DAY = datetime.timedelta(days=1)
OPENSSL = shutil.which("openssl")


def cert(folder: Path, *arguments: str) -> Result:
    """Run `etcd-pyctl cert ...`, which must succeed."""
    done = CliRunner().invoke(commands, ["cert", *arguments, "--dir", str(folder)], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done


def refusal(folder: Path, *arguments: str) -> str:
    with pytest.raises(CertificateError) as caught:
        cert(folder, *arguments)
    assert "\n" not in str(caught.value)
    return str(caught.value)


def only(path: Path) -> x509.Certificate:
    (certificate,) = read_certificates(path)
    return certificate


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    cert(tmp_path, "init-ca")
    return tmp_path


def verified(folder: Path, name: str, purpose: str, *, authority: str = "ca") -> str:
    """OpenSSL's result for a certificate, with its extensions and the revocation list."""
    assert OPENSSL is not None
    done = subprocess.run(
        [
            OPENSSL, "verify", "-x509_strict", "-purpose", purpose, "-crl_check",
            "-CRLfile", f"{authority}.crl", "-CAfile", f"{authority}.crt", name,
        ],
        cwd=folder, capture_output=True, text=True, timeout=WAIT_S, check=False,
    )  # fmt: skip
    return done.stdout + done.stderr


@pytest.mark.skipif(OPENSSL is None, reason="the openssl program is not installed")
def test_openssl_accepts_valid_certificates(folder: Path) -> None:
    cert(folder, "server", "--hosts", "10.0.0.1,m1.example.com")
    cert(folder, "peer", "--hosts", "10.0.0.1,*.example.com")
    cert(folder, "client", "--cn", "app")
    assert verified(folder, "server.crt", "sslserver") == "server.crt: OK\n"
    assert verified(folder, "server.crt", "sslclient") == "server.crt: OK\n"
    assert verified(folder, "peer.crt", "sslserver", authority="peer-ca") == "peer.crt: OK\n"
    assert verified(folder, "app.crt", "sslclient") == "app.crt: OK\n"
    assert "unsuitable certificate purpose" in verified(folder, "app.crt", "sslserver")
    assert "unable to get local issuer" in verified(folder, "app.crt", "sslclient", authority="peer-ca")
    cert(folder, "revoke", str(folder / "app.crt"))
    assert "certificate revoked" in verified(folder, "app.crt", "sslclient")
    assert verified(folder, "server.crt", "sslserver") == "server.crt: OK\n"


def test_keys_are_private_and_are_kept(folder: Path) -> None:
    key_path, path = folder / "m1/server.key", folder / "m1/server.crt"
    for arguments, what in (((), "new key"), ((), "key kept"), (("--force",), "new key")):
        before = key_path.read_bytes() if key_path.exists() else b""
        done = cert(folder, "server", "--hosts", "10.0.0.1", "--name", "m1/server", *arguments)
        assert what in done.output
        assert (key_path.read_bytes() == before) == (what == "key kept")
        assert only(path).public_key() == read_key(key_path).public_key()
    assert {each.stat().st_mode & 0o777 for each in folder.rglob("*.key")} == {0o600}
    assert key_path.parent.stat().st_mode & 0o777 == 0o700
    assert not list(folder.rglob(".*"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path, key_path)


def test_an_authority_is_replaced_only_with_force(folder: Path) -> None:
    before = (folder / "ca.key").read_bytes()
    assert refusal(folder, "init-ca").startswith(f"{folder}/ca.key exists: expected ")
    assert (folder / "ca.key").read_bytes() == before
    cert(folder, "init-ca", "--force")
    assert (folder / "ca.key").read_bytes() != before
    assert refusal(folder, "server", "--hosts", "a", "--name", "ca").startswith("ca: expected another name")


def test_a_certificate_is_not_replaced_by_one_for_another_name_or_use(folder: Path) -> None:
    cert(folder, "server", "--hosts", "a")
    before = (folder / "server.crt").read_bytes()
    assert refusal(folder, "client", "--cn", "server").startswith(
        f"{folder}/server.crt is for OU=server: expected"
    )
    assert "is for OU=server" in refusal(folder, "client", "--name", "server")
    assert (folder / "server.crt").read_bytes() == before
    cert(folder, "client", "--cn", "server", "--force")
    done = CliRunner().invoke(commands, ["cert", "client", "--cn", "../app", "--dir", str(folder)])
    assert done.exit_code == 2 and "'../app' is no name of a file: expected --name" in done.output


def test_names_and_hosts(folder: Path) -> None:
    """A server has no common name, because etcd would use it as a user name."""
    cert(folder, "server", "--hosts", "10.0.0.1, db1.example.com,10.0.0.1")
    names = only(folder / "server.crt").extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [str(each.value) for each in names] == [
        "10.0.0.1",
        "db1.example.com",
        "localhost",
        "127.0.0.1",
        "::1",
    ]
    cert(folder, "client", "--cn", "root")
    cert(folder, "client", "--name", "agent")
    subjects = {
        name: only(folder / f"{name}.crt").subject.rfc4514_string() for name in ("server", "root", "agent")
    }
    assert subjects == {"server": "OU=server", "root": "CN=root", "agent": "OU=agent"}
    for wrong in ("http://a", "a:2379", "10.0.0.300", "a b", "-a", "ü.example", "a..b", "*"):
        with pytest.raises(CertificateError, match=r"expected an address or a name such as"):
            hosts_from(wrong)
    with pytest.raises(CertificateError, match="no host given"):
        hosts_from(" ,")
    assert "expected 1 to 64 printable characters" in refusal(folder, "client", "--cn", "x" * 65)


def test_renewing_keeps_name_hosts_and_key(folder: Path) -> None:
    at = Folder(folder, NOW)
    made = Wanted("m1", Use.SERVER, ("10.0.0.1", "a.example"))
    list(at.create("server", made, days=10))
    before = only(folder / "server.crt")
    list(Folder(folder, NOW + 5 * DAY).renew(folder / "server.crt", 20))
    after = only(folder / "server.crt")
    assert after.not_valid_after_utc == NOW + 25 * DAY
    assert after.serial_number != before.serial_number
    assert (after.subject, after.public_key()) == (before.subject, before.public_key())
    assert [each.value for each in after.extensions] == [each.value for each in before.extensions]


def test_only_certificates_that_expire_soon_are_renewed(folder: Path) -> None:
    cert(folder, "client", "--cn", "soon", "--days", "5")
    cert(folder, "client", "--cn", "late", "--days", "90")
    paths = [str(folder / name) for name in ("soon.crt", "late.crt", "ca.crt")]
    done = cert(folder, "renew", "--within", "30", *paths)
    assert [line.partition(":")[0] for line in done.output.splitlines()] == paths[:1]


def test_a_renewed_authority_has_issued_the_same_certificates(folder: Path) -> None:
    at = Folder(folder, NOW)
    list(at.create("m1/server", Wanted("m1", Use.SERVER, ("10.0.0.1",)), days=10))
    at.copy_authorities("m1")
    list(at.renew(folder / "ca.crt", 5000))
    renewed = only(folder / "ca.crt")
    assert renewed.not_valid_after_utc == NOW + 5000 * DAY
    assert only(folder / "m1/ca.crt") == renewed
    assert read_revocation_list(folder / "m1/ca.crl").next_update_utc == renewed.not_valid_after_utc
    only(folder / "m1/server.crt").verify_directly_issued_by(renewed)


def test_no_certificate_outlives_its_authority(folder: Path) -> None:
    cert(folder, "client", "--cn", "app", "--days", "9000")
    end = only(folder / "ca.crt").not_valid_after_utc
    assert only(folder / "app.crt").not_valid_after_utc == end
    with pytest.raises(CertificateError, match=r"the CA 'etcd CA' expired on .*: renew it first"):
        list(Folder(folder, end + DAY).create("late", Wanted("late", Use.USER), days=1))


def test_revoking_covers_every_certificate_of_the_key(folder: Path) -> None:
    cert(folder, "client", "--cn", "app")
    cert(folder, "client", "--cn", "other")
    former = only(folder / "app.crt")
    cert(folder, "renew", str(folder / "app.crt"))
    Folder(folder, NOW).copy_authorities("m1")
    assert cert(folder, "revoke", str(folder / "app.crt")).output == (
        f"{folder}/ca.crl: revoked certificates: 2\n{folder}/m1/ca.crl: revoked certificates: 2\n"
    )
    revoked = read_revocation_list(folder / "m1/ca.crl")
    assert {each.serial_number for each in revoked} == {
        former.serial_number,
        only(folder / "app.crt").serial_number,
    }
    assert revoked.is_signature_valid(only(folder / "ca.crt").public_key())  # type: ignore[arg-type]
    assert "is revoked; --force makes a new key" in refusal(folder, "client", "--cn", "app")
    assert "the certificate is revoked" in refusal(folder, "renew", str(folder / "app.crt"))
    cert(folder, "client", "--cn", "app", "--force")
    cert(folder, "revoke", str(folder / "other.crt"))
    assert len(read_revocation_list(folder / "ca.crl")) == 3
    assert len(read_revocation_list(folder / "peer-ca.crl")) == 0


def test_files_that_cannot_be_used(folder: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    other = tmp_path_factory.mktemp("other")
    assert "peer-ca.key does not exist: expected a CA" in refusal(other, "peer", "--hosts", "a")
    cert(other, "init-ca")
    cert(other, "client", "--cn", "app")
    stranger = str(other / "app.crt")
    assert refusal(folder, "revoke", stranger) == f"{stranger}: not issued by a CA in {folder}"
    key = str(folder / "ca.key")
    assert refusal(folder, "renew", key) == f"{key}: expected a certificate in PEM"
    shutil.copy(other / "ca.key", folder / "ca.key")
    assert "ca.key: the key does not belong to" in refusal(folder, "client", "--cn", "app")
    (folder / "ca.key").write_text("nothing")
    assert "ca.key: expected a key in PEM without a passphrase" in refusal(folder, "client", "--cn", "app")


def shown(*arguments: str) -> str:
    done = CliRunner().invoke(commands, ["cert", "show", *arguments], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.output


def test_show(folder: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    cert(folder, "server", "--hosts", "10.0.0.1", "--name", "m1/server", "--days", "30")
    cert(folder, "client", "--cn", "app")
    cert(folder, "revoke", str(folder / "app.crt"))
    server, app = str(folder / "m1/server.crt"), str(folder / "app.crt")
    lines = dict(line.split(None, 1) for line in shown(server).replace("Days left", "Days").splitlines())
    assert lines["Hosts"] == "10.0.0.1, localhost, 127.0.0.1, ::1"
    assert (lines["Days"], lines["Chain"], lines["State"]) == ("29", "etcd CA", "valid")
    assert lines["Use"] == "server, client"
    table = shown("-w", "table", server, app, str(folder / "ca.crt")).splitlines()
    states = [[cell.strip() for cell in row.split("│")][-2] for row in table if row.startswith("│ /")]
    assert states == ["valid", "revoked", "valid"]
    alone = tmp_path_factory.mktemp("alone") / "server.crt"
    shutil.copy(server, alone)
    (document,) = json.loads(shown("-w", "json", str(alone)))["certificates"]
    assert (document["file"], document["state"]) == (str(alone), "unknown issuer")
    (document,) = json.loads(shown("-w", "json", "--cacert", str(folder / "ca.crt"), str(alone)))[
        "certificates"
    ]
    assert document["state"] == "valid"


def test_a_cluster_can_be_extended(tmp_path: Path) -> None:
    members = ["--member", "m1=10.0.0.1", "--member", "m2=m2.example.com,10.0.0.2"]
    form = ["--form", "toml", "--installed", "/pki"]
    printed = cert(tmp_path, "cluster", *members, *form).stdout
    first, second, test = printed.split("\n\n")
    settings = tomllib.loads(second)
    assert settings["listen-client-urls"] == "https://10.0.0.2:2379,https://127.0.0.1:2379"
    assert settings["initial-cluster"] == "m1=https://10.0.0.1:2380,m2=https://m2.example.com:2380"
    assert (settings["cert-file"], settings["client-cert-auth"]) == ("/pki/server.crt", True)
    assert tomllib.loads(first)["name"] == "m1" and "etcd-pyctl --endpoints https://10.0.0.1:2379" in test
    files = {Path(value).name for value in settings.values() if str(value).startswith("/pki/")}
    assert {*files, "settings.toml"} == {path.name for path in (tmp_path / "m2").iterdir()}
    assert tomllib.loads((tmp_path / "m2/settings.toml").read_text()) == settings
    keys = {path: path.read_bytes() for path in tmp_path.rglob("*.key")}
    cert(tmp_path, "cluster", *members, "--member", "m3=fd00::3")
    assert {path: path.read_bytes() for path in keys} == keys
    assert (tmp_path / "m3/peer.key").exists()


def test_invalid_members() -> None:
    for texts, expected in (
        (["m1"], "expected NAME=HOST"),
        (["../m1=a"], "expected NAME=HOST"),
        (["m1=a", "m1=b"], "two members have the name 'm1'"),
        (["m1=a", "m2=a"], "two members have the address 'a'"),
    ):
        with pytest.raises(CertificateError, match=expected):
            cluster.members_from(texts)
    (member,) = cluster.members_from(["m1=fd00::1"])
    values = cluster.settings(member, [member], "/pki")
    assert values["listen-peer-urls"] == "https://[fd00::1]:2380"
    assert 'ETCD_CLIENT_CERT_AUTH="true"' in cluster.lines(values, "env")


def test_the_commands_of_the_manual(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In their order, in one folder, as a shell runs them."""
    monkeypatch.chdir(tmp_path)
    text = markdown.section(markdown.read("docs/how-to/by-hand.md"), "Certificates")
    lines = re.findall(r"(?:^\$ |`)etcd-pyctl (cert .+?)(?:`|$)", text, re.MULTILINE)
    assert len(lines) > 6
    for line in lines:
        words = [path for word in line.split() for path in sorted(glob.glob(word)) or [word]]
        done = CliRunner().invoke(commands, words, catch_exceptions=False)
        assert done.exit_code == 0 and (done.output or "--within" in line), line


def test_an_error_is_one_line_and_status_1(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", "from etcd_ctl import main; main()", "cert", "client", "--cn", "a"],
        cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_S, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
    assert done.stderr.startswith("Error: ca.key does not exist: ")
