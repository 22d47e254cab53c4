"""A company's intermediate CA, with `etcd-py setup` and with `etcd-pyctl cert`."""

import shutil
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcd_client.certificates.cluster import Member
from etcd_client.certificates.describe import hosts_of
from etcd_client.certificates.folder import Folder
from etcd_client.certificates.issue import Use, Wanted
from etcd_client.certificates.pem import read_certificates, read_key
from etcd_client.errors import InputError
from etcd_server.setup import certificates
from tests.certificates import make
from tests.ctl import run_ctl
from tests.servers import free_ports
from tests.waiting import WAIT_S

MEMBER = Member("m1", ("10.0.0.1",))
ROOT = make.make("Root", None, make.authority(), days=(-900, 5000))
OWN_KEY_IDENTIFIER = make.extension("2.5.29.14", make.der(4, b"not SHA-1"))


@pytest.fixture(autouse=True)
def host(tmp_path, monkeypatch):
    monkeypatch.setattr(certificates, "CA_FOLDER", tmp_path / "ca")
    monkeypatch.setattr(certificates, "FOLDER", tmp_path / "certificates")
    monkeypatch.setattr(shutil, "chown", lambda *_: None)
    (tmp_path / "ca").mkdir()
    return tmp_path


def now():
    return datetime.now(UTC)


def intermediate(*extensions, days=(-900, 20), key=None):
    return make.make("Sub", ROOT, make.authority(0), *extensions, days=days, key=key)


def provide(*chain):
    (certificates.CA_FOLDER / "ca.crt").write_bytes(b"".join(ca.pem for ca in chain))
    (certificates.CA_FOLDER / "ca.key").write_bytes(chain[0].key_pem())


def set_up(days_ago=0):
    then = now() - timedelta(days=days_ago)
    certificates.create_missing_cas(then)
    certificates.install(MEMBER, "etcd-py", then)


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*.*")}


def assert_valid(path, trusted, in_days=0):
    if not shutil.which("openssl"):
        pytest.skip("the openssl program is not installed")
    moment = str(int(now().timestamp()) + in_days * 86400)
    options = ["-partial_chain", "-attime", moment, "-trusted", "/dev/stdin", "-untrusted", path]
    subprocess.run(["openssl", "verify", *options, path], input=trusted, check=True, timeout=WAIT_S)


@pytest.mark.parametrize("above", [(), (ROOT,)])
def test_the_chain_is_served_and_follows_a_reissued_ca(host, above):
    server = host / "certificates/server.crt"
    provide(former := intermediate(OWN_KEY_IDENTIFIER), *above)
    set_up()
    assert_valid(server, ROOT.pem)
    assert not list(certificates.renew(now()))
    provide(intermediate(key=former.key, days=(-1, 900)), *above)
    assert server in list(certificates.renew(now()))
    for trusted in (ROOT.pem, (host / "certificates/ca.crt").read_bytes()):
        assert_valid(server, trusted, in_days=100)


def test_below_the_same_root_a_new_key_needs_no_change_of_clients(host):
    provide(intermediate(), ROOT)
    set_up()
    trusted = (host / "certificates/ca.crt").read_bytes()
    provide(intermediate(days=(-1, 900)), ROOT)
    list(certificates.renew(now()))
    assert_valid(host / "certificates/server.crt", trusted, in_days=100)


@pytest.mark.parametrize("is_expired", [True, False])
def test_a_replacement_that_would_lock_clients_out_is_refused_and_peers_go_on(host, is_expired):
    provide(former := intermediate())
    set_up(days_ago=300)
    before = contents(host)
    provide(intermediate(key=former.key, days=(-9, -1)) if is_expired else intermediate())
    with pytest.raises(InputError, match="expired" if is_expired else "which clients trust"):
        list(certificates.renew(now()))
    after = contents(host / "certificates")
    assert [path.name for path in after if after[path] != before[path]] == ["peer.crt"]


def test_own_cas_renew_expired_certificates_but_not_the_administrators(host):
    set_up(days_ago=4000)
    assert [path.name for path in certificates.renew(now())] == ["peer.crt", "server.crt"]
    assert len(read_certificates(host / "certificates/server.crt")) == 1
    (host / "certificates/server.crt").write_bytes(make.make("m1", ROOT, make.LOOPBACK).pem)
    (host / "certificates/ca.crt").write_bytes(ROOT.pem)
    assert not list(certificates.renew(now()))


@pytest.mark.parametrize(
    ("chain", "reason"),
    [
        ([intermediate(days=(-9, -1))], "expired"),
        ([intermediate(days=(2, 9))], "not yet valid"),
        ([intermediate(make.constraints("corp.example", "10.0.0.0/8"))], "subtree.*127.0.0.1"),
        ([intermediate(make.purposes(make.SERVER))], "purpose"),
        ([intermediate(make.usage(make.SIGNATURE))], "refused"),
        ([make.make("Sub", ROOT, make.NO_AUTHORITY)], "refused"),
        ([intermediate(), make.make("Other", None, make.authority())], "issuer"),
        ([intermediate(), make.make("Root", None, make.authority(0), key=ROOT.key)], "path length"),
    ],
)
def test_an_unusable_ca_is_refused_without_a_change(host, chain, reason):
    provide(*chain)
    before = contents(host)
    with pytest.raises(InputError, match=reason):
        certificates.check(MEMBER, now())
    assert contents(host) == before


def repeat_setup(*further_hosts):
    needed = certificates.needed(Member("m1", (*MEMBER.hosts, *further_hosts)), now())
    certificates.reissue(needed, "etcd-py", now())
    return sorted(needed)


def test_a_repeated_setup_adds_names_and_keeps_the_key_and_earlier_names(host):
    set_up()
    key = (host / "certificates/server.key").read_bytes()
    for name in ("lb.example", "[fd00:0::1]"):
        assert repeat_setup(name) == ["peer", "server"]
        assert repeat_setup(name) == repeat_setup() == []
    assert {"lb.example", "fd00::1"} < set(hosts_of(read_certificates(host / "certificates/server.crt")[0]))
    assert (host / "certificates/server.key").read_bytes() == key


def test_a_repeated_setup_does_not_replace_the_administrators_certificate(host):
    set_up()
    (host / "certificates/server.crt").write_bytes(make.make("m1", ROOT, make.LOOPBACK).pem)
    before = contents(host)
    with pytest.raises(InputError, match=r"another CA.*lb\.example"):
        repeat_setup("lb.example")
    assert contents(host) == before


@pytest.mark.parametrize("name", ["server.crt", "server.key", "peer.crt", "peer.key", "ca.crt", "issuer.crt"])
@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_text("")], ids=["lost", "empty"])
def test_a_damaged_file_is_repaired(host, name, damage):
    set_up()
    repeat_setup("lb.example")
    damage(path := host / "certificates" / name)
    if path.stem in ("ca", "issuer"):
        assert list(certificates.renew(now())) == [path]
        damage(path)
    else:
        with pytest.raises(InputError, match=f"{name}.*etcd-py setup --address"):
            list(certificates.renew(now()))
    assert repeat_setup()
    assert not list(certificates.renew(now()))
    for key in path.parent.glob("*.key"):
        (certificate,) = read_certificates(key.with_suffix(".crt"))
        assert certificate.public_key() == read_key(key).public_key()
        assert "lb.example" in hosts_of(certificate)


def test_a_member_with_a_name_that_the_ca_forbids_is_not_invited(host, monkeypatch):
    provide(intermediate(make.constraints("corp.example")))
    certificates.create_missing_cas(now())
    monkeypatch.setattr("etcd_ctl.setup.invite.CA_FOLDER", host / "ca")
    done = run_ctl(f"http://127.0.0.1:{free_ports(1)[0]}", "invite", "member", "m3=10.0.0.3,other.example")
    assert "subtree" in done.stderr and not done.stdout


def test_a_key_without_its_certificate_is_refused(host):
    (host / "ca/ca.key").write_bytes(ROOT.key_pem())
    with pytest.raises(InputError, match=r"ca\.crt: No such file"):
        certificates.check(MEMBER, now())


def test_cert_writes_the_chain_and_does_not_sign_the_intermediate_itself(host):
    folder = Folder(host / "ca", now())
    list(folder.create_authorities(10))
    provide(intermediate())
    before = contents(host)
    with pytest.raises(InputError, match="only 'Root' can renew"):
        list(folder.renew(host / "ca/ca.crt"))
    assert contents(host) == before
    list(folder.create("server", Wanted("m1", Use.SERVER, MEMBER.hosts), 5))
    list(folder.renew(host / "ca/server.crt"))
    assert_valid(host / "ca/server.crt", ROOT.pem)
