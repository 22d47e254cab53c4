"""The table of certificates, with Go's verdicts.

The verdicts are those of handshakes with the listener and the client configuration of etcd 3.7.1
(client/pkg/transport), built with Go 1.26. `python -m tests.certificates.kinds FOLDER` writes the files of
each kind, so that the verdict for a new one can be taken from etcd and etcdctl.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import PrivateFormat

from tests.certificates import make as m
from tests.certificates.make import LOOPBACK, NO_AUTHORITY, Made, authority, hosts, make, purposes, rsa_key

BOTH, CLIENTS, SERVERS, NEITHER = ("client", "server"), ("client",), ("server",), ()
WIRE, PYTHON = "wire", "python"
PAST, FUTURE = (-20, -10), (10, 20)
UNKNOWN = m.extension("1.2.3.4", m.NULL, m.TRUE)
POLICIES = m.extension("2.5.29.32", m.der(m.SEQUENCE, m.der(m.SEQUENCE, m.oid("1.2.3.5"))), m.TRUE)


@dataclass(frozen=True)
class Kind:
    """The files of one side, and what the other side trusts."""

    title: str
    go_accepts: tuple[str, ...]
    """The sides that may present it."""
    certificate: bytes
    key: bytes
    trusted: bytes
    crl: bytes = b""
    host: str = "127.0.0.1"
    """What a client expects the server to be."""
    user: str = "app"
    words: str = ""
    """Part of the reason for a refusal."""
    stricter: tuple[str, ...] = ()
    """The verifiers that refuse it although Go does not; decision 26 lists these kinds."""
    laxer: tuple[str, ...] = ()
    """Those whose library accepts it although Go does not."""

    def is_accepted(self, side: str, verifier: str) -> bool:
        return verifier in self.laxer or (side in self.go_accepts and verifier not in self.stricter)

    def write(self, folder: Path) -> None:
        folder.mkdir(parents=True)
        for file, content in (
            ("crt", self.certificate),
            ("key", self.key),
            ("ca", self.trusted),
            ("crl", self.crl),
        ):
            (folder / file).write_bytes(content)
        (folder / "host").write_text(self.host)


def kind(title: str, go: tuple[str, ...], sent: list[Made], trusted: list[Made], **more: Any) -> Kind:
    certificate, roots = (b"".join(each.pem for each in some) for some in (sent, trusted))
    return Kind(title, go, certificate, sent[0].key_pem(), roots, **more)


ROOT = make("root", None, authority())
MIDDLE = make("middle", ROOT, authority())


def leaf(issuer: Made | None, *extensions: bytes, **options: Any) -> Made:
    return make("app", issuer, LOOPBACK, *extensions, **options)


def of_root(title: str, go: tuple[str, ...], made: Made, **more: Any) -> Kind:
    return kind(title, go, [made], [ROOT], **more)


def _leaves() -> Iterator[Kind]:
    yield of_root("plain", BOTH, leaf(ROOT))
    yield of_root("version 1", CLIENTS, make("app", ROOT), words="for 127.0.0.1")
    yield of_root("CA:TRUE as a leaf", BOTH, leaf(ROOT, authority()))
    yield of_root(
        "CA:FALSE spelled out",
        BOTH,
        leaf(ROOT, m.extension("2.5.29.19", m.der(m.SEQUENCE, m.FALSE), m.FALSE)),
    )
    yield of_root("for servers", SERVERS, leaf(ROOT, purposes(m.SERVER)), words="extended key usage")
    yield of_root("for clients", CLIENTS, leaf(ROOT, purposes(m.CLIENT)), words="extended key usage")
    yield of_root("for mail", NEITHER, leaf(ROOT, purposes(m.MAIL)), words="extended key usage")
    yield of_root("for any purpose", BOTH, leaf(ROOT, purposes(m.ANY)))
    yield of_root("for an unknown purpose, too", BOTH, leaf(ROOT, purposes("1.2.3", m.CLIENT, m.SERVER)))
    yield of_root(
        "key usage for encryption only", BOTH, leaf(ROOT, m.usage(m.ENCIPHERMENT), key=rsa_key(2048))
    )
    yield of_root(
        "Netscape type for mail", BOTH, leaf(ROOT, m.extension("2.16.840.1.113730.1.1", b"\x03\x02\x05\x20"))
    )
    yield of_root("critical policies", BOTH, leaf(ROOT, POLICIES))
    yield of_root("unknown extension", BOTH, leaf(ROOT, m.extension("1.2.3.4", m.NULL)))
    yield of_root(
        "unknown critical extension", NEITHER, leaf(ROOT, UNKNOWN), words="critical extension 1.2.3.4"
    )
    yield of_root(
        "an extension twice",
        NEITHER,
        leaf(ROOT, *[m.extension("1.2.3.4", m.NULL)] * 2),
        words="be read",
        laxer=(PYTHON,),
    )
    yield of_root("expired", NEITHER, leaf(ROOT, days=PAST), words="expired on 20")
    yield of_root("not yet valid", NEITHER, leaf(ROOT, days=FUTURE), words="from 20")
    yield of_root("valid for a century", BOTH, leaf(ROOT, days=(-1, 36500)))
    yield of_root("serial number 0", BOTH, leaf(ROOT, serial_number=0))
    yield of_root("long serial number", BOTH, leaf(ROOT, serial_number=1 << 200))
    yield of_root("unknown authority", NEITHER, leaf(make("other", None, authority())), words="unknown")
    yield of_root(
        "forged authority", NEITHER, leaf(make("root", None, authority())), words="with a known name"
    )
    signed = leaf(ROOT, POLICIES)
    changed = replace(signed, der=signed.der.replace(m.oid("1.2.3.5"), m.oid("1.2.3.6")))
    yield of_root("policies changed after signing", NEITHER, changed, words="with a known name")


def _names() -> Iterator[Kind]:
    for title, subject, user in (
        ("two common names", m.name("root", "app"), "app"),
        ("an empty last common name", m.name("root", ""), ""),
        ("common name in UTF-16", m.name("root", "zoë", tag=m.BMP), "zoë"),
        ("common name in Latin-1", m.name("zoë", tag=m.T61), "zoë"),
        ("a star in a printable name", m.name("*.db", tag=m.PRINTABLE), "*.db"),
    ):
        yield of_root(title, BOTH, make(subject, ROOT, LOOPBACK), user=user)
    yield of_root("empty subject", BOTH, make(m.name(), ROOT, hosts("127.0.0.1", critical=m.TRUE)), user="")
    for host in ("127.0.0.1", "db.example"):
        only = make(host, ROOT, NO_AUTHORITY)
        yield of_root(f"{host} as common name only", CLIENTS, only, host=host, user=host, words=f"for {host}")
    for listed, host, go in (
        ("db.example", "db.example", BOTH),
        ("DB.Example", "db.example", BOTH),
        ("db_1.example", "db_1.example", BOTH),
        ("*.db.example", "a.db.example", BOTH),
        ("*.etcd", "a.etcd", BOTH),
        ("*.a.b.c.example", "d.a.b.c.example", BOTH),
        ("::ffff:127.0.0.1", "127.0.0.1", BOTH),
        ("*.example", "a.db.example", CLIENTS),
        ("*.db.example", "db.example", CLIENTS),
        ("d*.db.example", "db.db.example", CLIENTS),
        ("*.*.example", "a.db.example", CLIENTS),
        ("*", "db", CLIENTS),
        ("*.0.0.1", "127.0.0.1", CLIENTS),
        ("127.0.0.2", "127.0.0.1", CLIENTS),
    ):
        yield of_root(
            f"{listed} for {host}", go, make("app", ROOT, hosts(listed)), host=host, words=f"for {host}"
        )
    for other in ("10.0.0.1", "localhost", "*.etcd.default.svc"):
        yield of_root(f"*.etcd and {other}", BOTH, make("app", ROOT, hosts("*.etcd", other)), host="a.etcd")
    yield of_root(
        "names of other kinds", BOTH, make("app", ROOT, hosts("spiffe://a/b", "a@b.example", "", "127.0.0.1"))
    )


def _keys() -> Iterator[Kind]:
    for title, key in (
        ("RSA-2048", rsa_key(2048)),
        ("RSA with exponent 3", rsa_key(2048, 0, 3)),
        ("P-384", ec.generate_private_key(ec.SECP384R1())),
        ("P-521", ec.generate_private_key(ec.SECP521R1())),
        ("Ed25519", ed25519.Ed25519PrivateKey.generate()),
    ):
        root = make("root", None, authority(), key=key)
        yield of_root(f"key of {title}", BOTH, leaf(ROOT, key=key))
        yield kind(f"authority with {title}", BOTH, [leaf(root)], [root])
    of_rsa = make("root", None, authority(), key=rsa_key(2048), how="SHA1")
    yield kind("root signed by itself with SHA-1", BOTH, [leaf(of_rsa), of_rsa], [of_rsa])
    for root, how in ((of_rsa, "PSS"), (of_rsa, "SHA512"), (ROOT, "SHA384"), (ROOT, "SHA256+NULL")):
        yield kind(f"signed with {how}", BOTH, [leaf(root, how=how)], [root])
    for title, root, how in (
        ("RSA and SHA-1", of_rsa, "SHA1"),
        ("ECDSA and SHA-1", ROOT, "SHA1"),
        ("MD5", of_rsa, "MD5"),
    ):
        yield kind(
            f"signed with {title}",
            NEITHER,
            [leaf(root, how=how)],
            [root],
            words="; issue it again with SHA-256",
        )
    old = make("middle", ROOT, authority(), how="SHA1")
    yield kind(
        "intermediate signed with SHA-1", NEITHER, [leaf(old), old], [ROOT], words="signed with SHA-1; issue"
    )
    yield kind("trusted intermediate signed with SHA-1", BOTH, [leaf(old)], [old])
    weak = {"words": "RSA key of 1024 bits; issue it again", "stricter": (WIRE, PYTHON)}
    yield of_root("key of RSA-1024", BOTH, leaf(ROOT, key=rsa_key(1024)), **weak)
    short = make("short", None, authority(), key=rsa_key(1024))
    yield kind("authority with RSA-1024", BOTH, [leaf(short)], [ROOT, short], **weak)


def _trusted_leaves() -> Iterator[Kind]:
    for title, go, made, words in (
        ("self-signed with CA:TRUE", BOTH, leaf(None, authority()), ""),
        ("self-signed with CA:FALSE", BOTH, leaf(None, NO_AUTHORITY), ""),
        ("self-signed for signing only", BOTH, leaf(None, authority(), m.usage(m.CERTIFICATE_SIGNING)), ""),
        ("self-signed of version 1", CLIENTS, make("app", None), "for 127.0.0.1"),
        ("self-signed with SHA-1", BOTH, leaf(None, how="SHA1"), ""),
        ("pinned", BOTH, leaf(ROOT, NO_AUTHORITY), ""),
        ("pinned and expired", NEITHER, leaf(ROOT, days=PAST), "expired on"),
        ("pinned for servers", SERVERS, leaf(ROOT, purposes(m.SERVER)), "extended key usage"),
        ("pinned with an unknown critical extension", NEITHER, leaf(ROOT, UNKNOWN), "critical extension"),
    ):
        yield kind(title, go, [made], [made], words=words)
    former = leaf(None, authority())
    yield kind(
        "self-signed and renewed",
        NEITHER,
        [leaf(None, authority(), key=former.key)],
        [former],
        laxer=(PYTHON,),
    )
    yield kind("sibling of a pinned one", NEITHER, [leaf(ROOT)], [leaf(ROOT)], words="unknown")


def _authorities() -> Iterator[Kind]:
    may_not = "may not sign certificates"
    for title, go, extensions, days, words in (
        ("with CA:FALSE", NEITHER, [NO_AUTHORITY], (-1, 1), may_not),
        ("without basic constraints", NEITHER, [m.usage(m.CERTIFICATE_SIGNING)], (-1, 1), may_not),
        ("whose key is not for signing", NEITHER, [authority(), m.usage(m.SIGNATURE)], (-1, 1), may_not),
        ("that has expired", NEITHER, [authority()], PAST, "expired on 20"),
        ("that is not yet valid", NEITHER, [authority()], FUTURE, "valid only from 20"),
        ("for servers", SERVERS, [authority(), purposes(m.SERVER)], (-1, 1), "extended key usage"),
        ("for clients", CLIENTS, [authority(), purposes(m.CLIENT)], (-1, 1), "extended key usage"),
        ("for any purpose", BOTH, [authority(), purposes(m.ANY)], (-1, 1), ""),
        ("with critical policies", BOTH, [authority(), POLICIES], (-1, 1), ""),
        (
            "with an unknown critical extension",
            NEITHER,
            [authority(), UNKNOWN],
            (-1, 1),
            "critical extension",
        ),
        ("with path length 0", BOTH, [authority(0)], (-1, 1), ""),
        ("permitting the address", BOTH, [authority(), m.constraints("127.0.0.0/8")], (-1, 1), ""),
        (
            "permitting other addresses",
            NEITHER,
            [authority(), m.constraints("10.0.0.0/8")],
            (-1, 1),
            "name constraints",
        ),
        (
            "excluding the address",
            NEITHER,
            [authority(), m.constraints("127.0.0.0/8", excluded=True)],
            (-1, 1),
            "name c",
        ),
    ):
        for place, above in (("root", None), ("intermediate", ROOT)):
            issuer = make("issuer", above, *extensions, days=days)
            sent = [leaf(issuer, purposes(m.CLIENT, m.SERVER)), *([issuer] if above else [])]
            yield kind(f"{place} {title}", go, sent, [above or issuer], words=words)
    old_root, old_middle = make("old", None), make("old", ROOT)
    yield kind("root of version 1", BOTH, [leaf(old_root)], [old_root])
    yield kind("intermediate of version 1", NEITHER, [leaf(old_middle), old_middle], [ROOT], words=may_not)
    limited = make("limited", None, authority(), m.constraints("db.example"))
    for host, go in (("a.db.example", BOTH), ("127.0.0.1", BOTH), ("a.example", NEITHER)):
        sent = [make("a.smith", limited, hosts(host))]
        yield kind(
            f"{host} below db.example",
            go,
            sent,
            [limited],
            host=host,
            user="a.smith",
            words="name constraints",
        )


def _paths() -> Iterator[Kind]:
    lower, below = make("lower", MIDDLE, authority()), leaf(MIDDLE)
    yield kind("through an intermediate", BOTH, [below, MIDDLE], [ROOT])
    yield kind("intermediate not sent", NEITHER, [below], [ROOT], words="unknown")
    yield kind("only the intermediate is trusted", BOTH, [below], [MIDDLE])
    yield kind("the trusted intermediate is sent, with its root", BOTH, [below, MIDDLE, ROOT], [MIDDLE])
    yield kind(
        "above the trusted intermediate", NEITHER, [leaf(ROOT), MIDDLE, ROOT], [MIDDLE], words="unknown"
    )
    yield kind("chain in odd order", BOTH, [leaf(lower), ROOT, MIDDLE, make("x", None), lower, lower], [ROOT])
    for place, above in (("root", None), ("intermediate", ROOT)):
        top = make("top", above, authority(0))
        deep = make("deep", top, authority())
        yield kind(
            f"longer than the {place} allows",
            NEITHER,
            [leaf(deep), deep, top],
            [above or top],
            words="path length",
        )
    first, second = make("first", None, authority()), make("second", None, authority())
    circle = [
        make("first", second, authority(), key=first.key),
        make("second", first, authority(), key=second.key),
    ]
    yield kind("authorities in a circle", NEITHER, [leaf(first), *circle], [ROOT], words="unknown")
    yield kind("two roots of one name", BOTH, [leaf(ROOT)], [make("root", None, authority()), ROOT])
    yield kind(
        "root with its expired copy",
        BOTH,
        [leaf(ROOT)],
        [make("root", None, authority(), key=ROOT.key, days=PAST), ROOT],
    )
    expired = make("middle", ROOT, authority(), key=MIDDLE.key, days=PAST)
    yield kind("intermediate with its expired copy", BOTH, [below, expired, MIDDLE], [ROOT])
    gone = make("gone", None, authority(), days=PAST)
    crossed = make("root", gone, authority(), key=ROOT.key)
    yield kind("cross-signed by an expired root", BOTH, [below, MIDDLE, crossed], [gone, ROOT])
    identifiers = (
        m.der(0x80, b"former"),
        m.der(0xA1, m.der(0xA4, ROOT.subject)),
        m.integer(ROOT.serial_number, 0x82),
    )
    renewed = make("root", None, authority(), m.extension("2.5.29.14", m.der(4, b"present")), key=ROOT.key)
    bound = leaf(ROOT, m.extension("2.5.29.35", m.der(m.SEQUENCE, *identifiers)))
    yield kind("root renewed with other identifiers", BOTH, [bound], [renewed])
    revoked = leaf(ROOT)
    for title, go, sent, crl in (
        ("revoked", NEITHER, [revoked], m.revocation_list(ROOT, revoked)),
        (
            "revoked in a list that has expired",
            NEITHER,
            [revoked],
            m.revocation_list(ROOT, revoked, days=PAST),
        ),
        ("revoked intermediate", NEITHER, [below, MIDDLE], m.revocation_list(ROOT, MIDDLE)),
        ("another is revoked", BOTH, [leaf(ROOT)], m.revocation_list(ROOT, revoked)),
    ):
        yield kind(title, go, sent, [ROOT], crl=crl, words="revoked")


def _rotations() -> Iterator[Kind]:
    """One authority, which is a name and a key, with several certificates."""
    new, below = make("new", None, authority()), leaf(MIDDLE)

    def middle(issuer: Made, *extensions: bytes, **options: Any) -> Made:
        return make("middle", issuer, authority(), *extensions, key=MIDDLE.key, **options)

    crossed = middle(new)
    for title, root in (("first", ROOT), ("second", new)):
        yield kind(f"cross-signed, the {title} root is trusted", BOTH, [below, MIDDLE, crossed], [root])
    other = make("other", None, authority())
    yield kind(
        "cross-signed, neither is trusted", NEITHER, [below, MIDDLE, crossed], [other], words="unknown"
    )
    bridge = make("root", new, authority(), key=ROOT.key)
    yield kind("root cross-signed, sent after itself", BOTH, [below, MIDDLE, ROOT, bridge], [new])
    successor = make("root", ROOT, authority())
    yield kind("root with a new key, signed by the former", BOTH, [leaf(successor), successor], [ROOT])
    yield of_root("named as its authority", BOTH, make("root", ROOT, LOOPBACK), user="root")
    yield kind(
        "after an intermediate with another key",
        BOTH,
        [below, make("middle", ROOT, authority()), MIDDLE],
        [ROOT],
    )
    forged = middle(make("root", None, authority()))
    yield kind("after a forged copy of the intermediate", BOTH, [below, forged, MIDDLE], [ROOT])
    yield kind("only a forged copy of the intermediate", NEITHER, [below, forged], [ROOT], words="known name")
    identifiers = (m.der(0x80, b"former"), m.der(0xA1, m.der(0xA4, ROOT.subject)), m.integer(1, 0x82))
    bound = leaf(MIDDLE, m.extension("2.5.29.35", m.der(m.SEQUENCE, *identifiers)))
    renewed = middle(ROOT, m.extension("2.5.29.14", m.der(4, b"present")))
    yield kind("intermediate renewed with other identifiers", BOTH, [bound, renewed], [ROOT])
    yield kind("cross-signed, the leaf names the former root", BOTH, [bound, crossed], [new])
    yield kind("the cross-signed intermediate is trusted", BOTH, [bound], [crossed])
    yield kind(
        "other identifiers and another key",
        NEITHER,
        [bound, make("middle", ROOT, authority())],
        [ROOT],
        words="known name",
    )
    yield kind("other identifiers and a forged copy", NEITHER, [bound, forged], [ROOT], words="known name")
    for_any = leaf(MIDDLE, purposes(m.ANY))
    yield kind("cross-signed, for any purpose", BOTH, [for_any, MIDDLE, crossed], [new])
    narrow = middle(ROOT, m.constraints("10.0.0.0/8"))
    yield kind("intermediate renewed with wider constraints", BOTH, [below, narrow, MIDDLE], [ROOT])
    for network, go in (("127.0.0.0/8", BOTH), ("10.0.0.0/8", NEITHER)):
        limited = make("limited", None, authority(), m.constraints(network))
        sent = [bound, MIDDLE, middle(limited)]
        yield kind(f"cross-signed by a root for {network}", go, sent, [limited], words="name constraints")
    limited = make("limited", None, authority(), m.constraints("db.example"))
    named = middle(limited, hosts("ca.example"))
    yield kind(
        "intermediate with a forbidden host", NEITHER, [below, named], [limited], words="name constraints"
    )
    lower = make("lower", MIDDLE, authority())
    short = make("middle", ROOT, authority(0), key=MIDDLE.key)
    yield kind("intermediate renewed with a longer path", BOTH, [leaf(lower), lower, short, MIDDLE], [ROOT])
    last = make("last", None, authority(0))
    rolled = make("last", last, authority())
    yield kind(
        "a new key counts for the path length",
        NEITHER,
        [leaf(rolled), rolled],
        [last],
        words="path length",
    )
    for length in (255, 256, 2**31 - 1, 2**32, 2**63 - 1):
        top = make("top", None, authority(length))
        wide = make("wide", top, authority(length))
        yield kind(f"path length {length}", BOTH, [leaf(wide), wide], [top])


def _differences() -> Iterator[Kind]:
    of_uris = make("limited", None, authority(), m.constraints(m.der(0x86, b"db.example")))
    spiffe = make("app", of_uris, hosts("127.0.0.1", "spiffe://db.example/app"))
    yield kind("constraints on URIs", BOTH, [spiffe], [of_uris], stricter=(WIRE,), words="name constraints")
    of_names = make("limited", None, authority(), m.constraints(m.der(0xA4, m.name("app")), critical=b""))
    yield kind(
        "constraints on subjects",
        BOTH,
        [leaf(of_names)],
        [of_names],
        stricter=(WIRE,),
        words="name constraints",
    )
    cure = "OpenSSL matches no wildcard for a host name with an underscore; issue it again with the name"
    wild = make("app", ROOT, hosts("*.db.example"))
    yield of_root(
        "wildcard for an underscore", BOTH, wild, host="a_1.db.example", stricter=(PYTHON,), words=cure
    )
    top = make("top", None, authority(2))
    for_any = make("middle", top, authority(), purposes(m.ANY))
    yield kind(
        "intermediate for any purpose below a path length",
        BOTH,
        [leaf(for_any), for_any],
        [top],
        stricter=(PYTHON,),
        words="its CA 'middle' is for any purpose (extended key usage) and below a CA with a path length",
    )
    required = m.extension("2.5.29.36", m.der(m.SEQUENCE, m.integer(0, 0x80)), m.TRUE)
    strict = make("strict", ROOT, authority(), POLICIES, required)
    yield kind("required policy missing", NEITHER, [leaf(strict), strict], [ROOT], words="critical extension")
    sent = [leaf(strict, POLICIES), strict]
    yield kind("required policy", BOTH, sent, [ROOT], stricter=(WIRE, PYTHON), words="critical extension")


def _files() -> Iterator[Kind]:
    made, of_rsa = leaf(MIDDLE), leaf(MIDDLE, key=rsa_key(2048))
    plain = kind("", BOTH, [made, MIDDLE], [make("other", None, authority()), ROOT])
    sec1 = made.key_pem(PrivateFormat.TraditionalOpenSSL)
    yield replace(plain, title="key in SEC 1", key=sec1)
    yield replace(
        plain,
        title="key after its parameters",
        key=m.pem("EC PARAMETERS", m.oid("1.2.840.10045.3.1.7")) + sec1,
    )
    pkcs1 = of_rsa.key_pem(PrivateFormat.TraditionalOpenSSL)
    yield replace(plain, title="key in PKCS 1", certificate=of_rsa.pem + MIDDLE.pem, key=pkcs1)
    yield replace(
        plain, title="key with the label of another format", key=plain.key.replace(b"PRIVATE", b"EC PRIVATE")
    )
    together = plain.key + plain.certificate
    yield replace(plain, title="key and certificates in one file", certificate=together, key=together)
    for title, old, new in (
        ("files with text", b"-----BEGIN", "Bag Attributes\n  subject=CN = zoë - 1\n\n-----BEGIN".encode()),
        ("files with text in Latin-1", b"-----BEGIN", b"# zo\xeb\n-----BEGIN"),
        ("files with CRLF", b"\n", b"\r\n"),
        ("files with spaces at the ends of lines", b"\n", b" \n"),
    ):
        changed = {
            field: getattr(plain, field).replace(old, new) for field in ("certificate", "key", "trusted")
        }
        yield replace(plain, title=title, **changed)
    cut = {field: getattr(plain, field).rstrip() for field in ("certificate", "key", "trusted")}
    yield replace(plain, title="files without a last line break", **cut)


KINDS = [
    each
    for some in (
        _leaves,
        _names,
        _keys,
        _trusted_leaves,
        _authorities,
        _paths,
        _rotations,
        _differences,
        _files,
    )
    for each in some()
]

if __name__ == "__main__":
    for each in KINDS:
        each.write(Path(sys.argv[1], each.title))
        print(f"{each.title}\t{'client' in each.go_accepts}\t{'server' in each.go_accepts}\t{each.user}")
