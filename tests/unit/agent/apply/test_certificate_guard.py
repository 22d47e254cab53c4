"""A PEM file of any resource is never replaced with a certificate that clients would reject."""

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
}


class Host:
    def __init__(self, folder):
        config = load_config(folder, {"app": RESOURCE.replace("FOLDER", str(folder))}, {})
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
        assert host.file.read_text() == text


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
        host.put(shop=renewal)
    assert host.file.read_text() == renewal


def test_a_rollback_by_hand_may_lose_a_name_but_not_return_to_an_expired_certificate(host):
    host.put(shop=IN_USE)
    host.put(shop=pem(MIDDLE, MIDDLE, names=[*NAMES, "example.com"], days=(-1, 200)))
    host.day = 100
    with pytest.raises(GuardError, match="expired"):
        host.applier.roll_back(host.resource, None)
    host.day = 1
    host.applier.roll_back(host.resource, None)
    assert host.file.read_text() == IN_USE
