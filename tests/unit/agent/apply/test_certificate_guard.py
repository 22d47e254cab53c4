"""A served certificate is not replaced with one that clients reject, and other PEM files may change."""

import ssl
import time

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509 import ExtendedKeyUsageOID

from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.apply.context import ApplyContext
from etcd_agent.daemon.passes import builtin_plugins
from etcd_agent.errors import GuardError, ProbeError, ReloadError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.definitions import definition_of, with_definition
from etcd_agent.model.results import ROLLED_BACK, Entry, Snapshot
from tests.renewals import DAY_S, MIDDLE, NAMES, OTHER, OTHER_ROOT, REJECTED, ROOT, SECOND, issue, pem
from tests.unit.agent.support import load_config

RESOURCE = """
[resource]
keys = ["/tls"]
[[template]]
contents = "{{ getv('/tls/' ~ item.name) }}"
for_each = "/tls/*"
dest = "FOLDER/{{ item.name }}.pem"
sensitive = true
SETTING
[reload]
cmd = "! grep -q broken FOLDER/shop.pem"
"""
IN_USE, STALE = pem(MIDDLE, MIDDLE), issue("stale", ROOT, days=(-90, -1))
ONE, TWO = (issue(name, ROOT, names=[f"{name}.example.com", *NAMES]) for name in ("one", "two"))
BAD = REJECTED | {
    "no new intermediate": (pem(SECOND), "its chain"),
    "expired intermediate": (pem(STALE, STALE), "has expired"),
    "namesake of the intermediate": (pem(MIDDLE, issue("middle", ROOT)), "its chain"),
    "self-signed": (pem(None), "self-signed"),
    "wrong order": (MIDDLE.crt + pem(MIDDLE), "private key"),
    "wrong key": (ONE.crt + TWO.key, "private key"),
    "rare curve": (pem(MIDDLE, MIDDLE, curve=ec.SECP256K1), "secp256k1"),
    "truncated": (IN_USE[:200], "no readable certificate"),
    "no line break between two blocks": (IN_USE.replace("-----\n-----", "-" * 10, 1), "OpenSSL cannot read"),
    "only for clients": (pem(MIDDLE, MIDDLE, usage=ExtendedKeyUsageOID.CLIENT_AUTH), "excludes servers"),
}
GOOD = {
    "renewal": (IN_USE, pem(MIDDLE, MIDDLE)),
    "larger curve": (IN_USE, pem(MIDDLE, MIDDLE, curve=ec.SECP384R1)),
    "short-lived": (IN_USE, pem(MIDDLE, MIDDLE, days=(-0.1, 1))),
    "new intermediate": (IN_USE, pem(SECOND, SECOND)),
    "another CA": (IN_USE, pem(OTHER, OTHER)),
    "another CA without intermediates": (IN_USE, pem(OTHER_ROOT, OTHER_ROOT)),
    "issued by the root": (IN_USE, pem(ROOT)),
    "root left out": (pem(MIDDLE, MIDDLE, ROOT), IN_USE),
    "needless expired issuer": (IN_USE, pem(MIDDLE, STALE, MIDDLE)),
    "wildcard": (IN_USE, pem(MIDDLE, MIDDLE, names=["*.Example.com"])),
    "repaired chain": (pem(MIDDLE), IN_USE),
    "self-signed again": (pem(None), pem(None)),
    "after a placeholder": (pem(None, names=["localhost"]), IN_USE),
    "after the expiry": (REJECTED["expired"][0], REJECTED["lost name"][0]),
    "trusted CAs": (ROOT.crt + MIDDLE.crt, STALE.crt + OTHER_ROOT.crt),
    "trusted peers": (ONE.crt + TWO.crt, TWO.crt),
    "as saved on Windows": (ROOT.crt, f"\ufeff{OTHER_ROOT.crt}# Zürich\n".replace("\n", "\r\n")),
    "no last line break": (ROOT.crt + MIDDLE.crt, ROOT.crt + OTHER_ROOT.crt.rstrip()),
    "emptied list of CAs": (ROOT.crt + MIDDLE.crt, "\n# no CA yet\n"),
    "list that OpenSSL has never read": tuple(ROOT.crt.rstrip() + each.crt for each in (MIDDLE, OTHER_ROOT)),
    "settings without their CAs": (f"<ca>\n{ROOT.crt}{MIDDLE.crt}</ca>\n", "verify = false\n"),
}

CLIENT, SERVER = ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH
CA1, CA2 = (issue(name, names=[f"{name}.example"], ca="signs") for name in ("ca1", "ca2"))
SUB1, SUB2 = (issue(name, ROOT, names=[f"{name}.example"], ca=True) for name in ("sub1", "sub2"))
DB1, DB2 = (issue(name, names=[f"{name}.example"], ca=True) for name in ("db1", "db2"))  # openssl req -x509
EARLY_CA = issue("next", names=["next.example"], ca="signs", days=(5, 900))
ANN = issue("ann", MIDDLE, names=["ann.example"], usage=CLIENT)
BOB = issue("bob", OTHER, names=["bob.example"], usage=CLIENT)
APP, JOB = issue("app", MIDDLE, ca=False), issue("job", ca=False)
NAMED, RENAMED = (issue(f"{name}.example", ROOT, ca=False) for name in ("old", "new"))
WITH_TRUST = ssl.DER_cert_to_PEM_cert(  # openssl x509 -addtrust serverAuth
    ssl.PEM_cert_to_DER_cert(CA2.crt) + bytes.fromhex("300c300a06082b06010505070301")
).replace("CERTIFICATE", "TRUSTED CERTIFICATE")
NOT_SERVED = {
    "new root in front": ({"shop": CA1.crt}, {"shop": CA2.crt + CA1.crt}),
    "expired root in front": ({"shop": CA1.crt}, {"shop": STALE.crt + CA1.crt}),
    "early root in front": ({"shop": CA1.crt}, {"shop": EARLY_CA.crt + CA1.crt}),
    "early root in its own file": ({"shop": CA1.crt}, {"next": EARLY_CA.crt}),
    "another root": ({"shop": CA1.crt}, {"shop": ROOT.crt}),
    "root with its key": ({"shop": CA1.crt + CA1.key}, {"shop": CA2.crt + CA2.key}),
    "root in front of the signing root": ({"shop": CA1.crt, "key": CA1.key}, {"shop": CA2.crt + CA1.crt}),
    "intermediate with its key": ({"shop": SUB1.crt + SUB1.key}, {"shop": SUB2.crt + SUB2.key}),
    "pinned server": ({"shop": DB1.crt}, {"shop": DB2.crt}),
    "pinned server beside a client's key": ({"shop": DB1.crt, "key": ANN.key}, {"shop": DB2.crt}),
    "root instead of a pinned server": ({"shop": DB1.crt}, {"shop": ROOT.crt}),
    "trusted copy of the served": (
        {"shop": DB1.crt, "key": DB1.key, "ca": DB1.crt},
        {"shop": ONE.crt, "key": ONE.key, "ca": ROOT.crt},
    ),
    "client of another name and CA": ({"shop": ANN.crt + MIDDLE.crt + ANN.key}, {"shop": BOB.crt + BOB.key}),
    "client without a name": ({"shop": APP.crt, "key": APP.key}, {"shop": JOB.crt, "key": JOB.key}),
}
DOUBTFUL = {
    "only a common name": (NAMED.crt + NAMED.key, RENAMED.crt + RENAMED.key, "it lacks old.example"),
    "peer in front of other CAs": (ONE.crt + CA1.crt, CA1.crt + TWO.crt, "it lacks"),
    "last root removed": (CA1.crt, "# none", "no readable certificate"),
}
STILL_REFUSED = {
    "expired client": (ANN.crt + ANN.key, pem(ROOT, usage=CLIENT, days=(-9, -1)), "expired"),
    "early client": (ANN.crt + ANN.key, pem(ROOT, usage=CLIENT, days=(1, 9)), "not valid before"),
    "expired pinned server": (DB1.crt, issue("db1", names=["db1.example"], days=(-9, -1)).crt, "expired"),
    "client with another key": (ANN.crt + ANN.key, BOB.crt + ANN.key, "private key"),
    "truncated client": (ANN.crt + ANN.key, ANN.crt[:200], "no readable certificate"),
    "truncated root": (CA1.crt, CA2.crt[:300], "no readable certificate"),
    "text for a root": (CA1.crt, "ca2.crt\n", "no readable certificate"),
    "truncated pinned server": (DB1.crt, DB1.crt[:300], "no readable certificate"),
    "truncated list": (ROOT.crt + CA1.crt, ROOT.crt + CA2.crt[:300], "OpenSSL cannot read"),
    "truncated after trust settings": (WITH_TRUST, CA1.crt[:300], "no readable certificate"),
    "text after trust settings": (WITH_TRUST, "ca.pem", "no readable certificate"),
    "truncated with trust settings": (CA1.crt, WITH_TRUST[:300], "no readable certificate"),
    "text for a list": (ROOT.crt + CA1.crt, "ca.pem", "no readable certificate"),
    "root with another key": (CA1.crt + CA1.key, CA2.crt + CA1.key, "private key"),
    "self-signed with its key": (DB1.crt + DB1.key, DB2.crt + DB2.key, "it lacks db1.example"),
    "key outside the resource": (ONE.crt + ROOT.crt, TWO.crt + ROOT.crt, "it lacks one.example.com"),
    "common name of a server": (
        issue("old.example", ROOT, ca=False, usage=SERVER).crt, RENAMED.crt, "it lacks old.example",
    ),
}  # fmt: skip


class Host:
    def __init__(self, folder, setting=""):
        text = RESOURCE.replace("FOLDER", str(folder)).replace("SETTING", setting)
        config = load_config(folder, {"app": text}, {})
        plugins = PluginSet(config.plugins, builtin_plugins())
        context = ApplyContext(config.state_dir, plugins, clock=lambda: time.time() + self.day * DAY_S)
        self.applier, self.resource = ResourceApplier(config, plugins, context), config.resources[0]
        self.file, self.trusted = folder / "shop.pem", folder / "trusted"
        self.entries, self.revision, self.day = {}, 1, 0

    def put(self, force=False, **values):
        self.revision += 1
        self.entries |= {f"/tls/{name}": Entry(text.encode(), self.revision) for name, text in values.items()}
        return self.applier.run(self.resource, Snapshot(7, self.revision, dict(self.entries)), force=force)

    def refuses(self, cause, **values):
        before = self.file.read_text()
        with pytest.raises(ProbeError, match=cause):
            self.put(**values)
        assert self.file.read_text() == before


@pytest.fixture(params=["known roots", "unknown roots"])
def host(request, tmp_path, monkeypatch):
    made = Host(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(made.trusted))
    if request.param == "known roots":
        made.trusted.write_text(ROOT.crt + OTHER_ROOT.crt)
    return made


@pytest.mark.parametrize("kind", BAD)
def test_a_worse_certificate_waits_until_it_is_forced(host, kind):
    text, cause = BAD[kind]
    host.put(shop=IN_USE)
    host.refuses(cause, shop=text)
    host.put(force=True)
    assert host.file.read_text() == text


@pytest.mark.parametrize("kind", GOOD)
def test_a_good_change_arrives(host, kind):
    for text in GOOD[kind]:
        host.put(shop=text)
        assert host.file.read_bytes() == text.encode()


@pytest.mark.parametrize("kind", NOT_SERVED)
def test_what_the_host_does_not_serve_may_change(tmp_path, kind):
    host = Host(tmp_path)
    for files in NOT_SERVED[kind]:
        host.put(**files)
        assert {name: (tmp_path / f"{name}.pem").read_text() for name in files} == files


@pytest.mark.parametrize("kind", DOUBTFUL)
def test_a_doubt_only_warns(tmp_path, kind):
    host, (old, new, cause) = Host(tmp_path), DOUBTFUL[kind]
    assert not host.put(shop=old).findings.warnings
    (warning,) = host.put(shop=new).findings.warnings
    assert cause in warning and host.file.read_text() == new


@pytest.mark.parametrize("kind", STILL_REFUSED)
def test_evidence_of_harm_stops_a_change(tmp_path, kind):
    host, (old, new, cause) = Host(tmp_path), STILL_REFUSED[kind]
    host.put(shop=old)
    host.refuses(f"{cause}.*check_certificates = false below .* resource file", shop=new)


def test_a_root_with_trust_settings_is_readable(tmp_path):
    host = Host(tmp_path)
    for text in (CA1.crt, WITH_TRUST, CA1.crt + WITH_TRUST, CA1.crt):
        assert not host.put(shop=text).findings.warnings and host.file.read_text() == text


def test_a_self_signed_certificate_with_a_separate_key_is_served(tmp_path):
    host = Host(tmp_path)
    host.put(shop=DB1.crt, key=DB1.key)
    host.refuses("it lacks db1.example", shop=DB2.crt, key=DB2.key)


def test_a_template_can_turn_the_guard_off(tmp_path):
    host, expired = Host(tmp_path, "check_certificates = false"), REJECTED["expired"][0]
    for text in (IN_USE, ONE.crt + TWO.key, IN_USE, expired):
        assert not host.put(shop=text).findings.warnings and host.file.read_text() == text
    assert host.put(shop=IN_USE + "broken").kind is ROLLED_BACK
    host.put(shop=IN_USE)
    host.applier.roll_back(host.resource, None)
    assert host.file.read_text() == expired
    protection = host.applier.protections.of(host.resource)
    assert protection.certificates and not protection.guards


def test_the_setting_is_no_part_of_saved_definitions(tmp_path):
    """Earlier releases refuse an unknown field, and another name of the definition would start a rollout."""
    checked, unchecked = (Host(tmp_path, each).resource for each in ("", "check_certificates = false"))
    assert definition_of(checked) == definition_of(unchecked)
    assert with_definition(unchecked, definition_of(checked)) == unchecked


def test_a_trusted_ca_is_not_left_for_an_untrusted_ca(host, tmp_path, monkeypatch):
    """The root is only in the system's bundle, and not in its hashed folder."""
    host.trusted.write_text(ROOT.crt)
    (tmp_path / "0123abcd.0").touch()
    paths = ssl.get_default_verify_paths()._replace(capath=str(tmp_path))
    monkeypatch.delenv("SSL_CERT_FILE")
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    host.put(shop=IN_USE)
    host.refuses("does not verify", shop=pem(OTHER, OTHER, OTHER_ROOT))


def test_an_early_certificate_arrives_when_it_is_valid(host):
    early, cause = REJECTED["valid tomorrow"]
    host.put(shop=IN_USE)
    host.refuses(cause, shop=early)
    host.day = 2
    host.put()
    assert host.file.read_text() == early


def test_an_added_certificate_must_be_valid(host):
    host.put(shop=IN_USE)
    host.refuses("certificate wiki: .* expired", wiki=REJECTED["expired"][0])


@pytest.mark.parametrize("first", ["shop", "key"])
def test_a_certificate_and_its_separate_key_wait_for_each_other(host, first):
    old, new = (issue("shop", ROOT, names=NAMES) for _ in range(2))
    renewal = {"shop": new.crt, "key": new.key}
    host.put(shop=old.crt, key=old.key)
    host.refuses("private key", **{first: renewal.pop(first)})
    host.put(**renewal)
    assert host.file.read_text() == new.crt


def test_a_rollback_returns_only_to_a_valid_certificate(host):
    renewal = pem(MIDDLE, MIDDLE, days=(-1, 200)) + "broken"
    host.put(shop=IN_USE)
    assert host.put(shop=renewal).kind is ROLLED_BACK
    host.day = 100
    with pytest.raises(ReloadError, match="the new files stay"):
        host.put(shop=f"{renewal} again")
    assert host.file.read_text() == f"{renewal} again"


def test_a_rollback_by_hand_may_lose_a_name_but_not_return_to_an_expired_certificate(host):
    host.put(shop=IN_USE)
    host.put(shop=pem(MIDDLE, MIDDLE, names=[*NAMES, "example.com"], days=(-1, 200)))
    host.day = 100
    with pytest.raises(GuardError, match="expired"):
        host.applier.roll_back(host.resource, None)
    host.day = 1
    host.applier.roll_back(host.resource, None)
    assert host.file.read_text() == IN_USE
