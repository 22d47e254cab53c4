"""Changes of PEM files: what a host trusts, what it shows as a client, and what it serves."""

from dataclasses import replace

from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, PublicFormat

from tests.certificates.make import (
    CERTIFICATE_SIGNING,
    CLIENT,
    NO_AUTHORITY,
    SERVER,
    Made,
    authority,
    hosts,
    make,
    pem,
    purposes,
    revocation_list,
    rsa_key,
    usage,
)
from tests.ordinary.model import Change, Keys, Setup
from tests.ordinary.setups import HAPROXY, NGINX

NAMES = ("shop.example", "www.example")


def ca(subject: str, *names: str, issuer: Made | None = None, **options) -> Made:
    """A CA. Many programs give a root a DNS name."""
    extensions = [authority(), usage(CERTIFICATE_SIGNING), *([hosts(*names)] if names else [])]
    return make(subject, issuer, *extensions, **options)


def of_openssl(name: str) -> Made:
    """What `openssl req -x509` makes, for a server or a root alike: a CA without a key usage."""
    return make(name, None, authority(), hosts(name))


def leaf(
    issuer: Made | None, *names: str, uses: tuple[str, ...] = (SERVER,), subject: str = "", **options
) -> Made:
    """A certificate that is no CA; self-signed without an issuer."""
    extensions = [NO_AUTHORITY, *([hosts(*names)] if names else []), *([purposes(*uses)] if uses else [])]
    return make(subject or names[0], issuer, *extensions, **options)


def client(issuer: Made, subject: str, *names: str) -> Made:
    return leaf(issuer, *names, uses=(CLIENT,), subject=subject)


def bundle(*certificates: Made) -> Keys:
    return {"/pem": b"".join(each.pem for each in certificates)}


def combined(first: Made, *chain: Made, key: str = "/pem") -> Keys:
    """One value with the certificate, its chain and its private key."""
    return {key: bundle(first, *chain)["/pem"] + first.key_pem()}


def pair(first: Made, *chain: Made, form: PrivateFormat = PrivateFormat.PKCS8) -> Keys:
    return {**bundle(first, *chain), "/key": first.key_pem(form)}


def shop(first: Made, *chain: Made) -> Keys:
    return combined(first, *chain, key="/certificates/shop")


def public_key(of: Made) -> Keys:
    return {"/pem": of.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)}


def revoking(*revoked: Made) -> Keys:
    """A CA, followed by its revocation list."""
    return {"/pem": MIDDLE.pem + pem("X509 CRL", revocation_list(MIDDLE, *revoked))}


def written_to(keys: Keys, **files: str) -> Setup:
    """A resource without a plugin and without `[probe]`. `files` has the name of the file for each key."""
    resource = '[resource]\nprefix = "/tls"\nkeys = ["/"]\n[reload]\nunit = "app.service"\n'
    for key, name in files.items():
        resource += f'[[template]]\ncontents = "{{{{ getv(\'/{key}\') }}}}"\ndest = "<files>/{name}"\n'
        resource += "sensitive = true\n" * (key == "key")
    return Setup("/tls", keys, resource=resource)


def serving(setup: Setup, plugin: str, keys: Keys) -> Setup:
    """The web server with a site that has its certificate from a key, as in the plugin's README."""
    certificates = {
        "src": f"{plugin}:certificate.pem.j2", "for_each": "/certificates/*",
        "dest": "<files>/{{ item.name }}.pem", "sensitive": True, "prune": True,
    }  # fmt: skip
    settings = {**setup.settings, "template.1": certificates, f"plugins.{plugin}.certificates": "<files>"}
    return replace(setup, keys={**setup.keys, **shop(SITE, MIDDLE), **keys}, settings=settings)


ROOT, NEXT_ROOT = ca("root"), ca("next root")
MIDDLE, SECOND_MIDDLE = ca("middle", issuer=ROOT), ca("second middle", issuer=ROOT)
NEXT_MIDDLE = ca("next middle", issuer=NEXT_ROOT)
NAMED, NEXT_NAMED = ca("one.ca.example", "one.ca.example"), ca("two.ca.example", "two.ca.example")
EXPIRED_ROOT = ca("expired root", days=(-900, -5))
SITE = leaf(MIDDLE, *NAMES)
DB1, DB2 = leaf(None, "db1.example"), leaf(None, "db2.example")

TRUST = written_to(bundle(ROOT), pem="ca.pem")
NAMED_TRUST = written_to(bundle(NAMED), pem="ca.pem")
PINNED = written_to(bundle(DB1), pem="root.crt")
CLIENT_PAIR = written_to(
    pair(client(MIDDLE, "app", "app.example"), MIDDLE), pem="client.crt", key="client.key"
)
SERVED_PAIR = written_to(pair(SITE, MIDDLE), pem="server.crt", key="server.key")
OTHER = written_to({}, pem="other.pem")
SIGNING = written_to({}, key="signing.pem")
NGINX_SITE = serving(
    NGINX, "nginx", {"/servers/web/listen_tls": "127.0.0.1:<port2>", "/servers/web/certificate": "shop.pem"}
)
HAPROXY_SITE = serving(
    HAPROXY,
    "haproxy",
    {"/frontends/web/bind_tls": "127.0.0.1:<port2>", "/frontends/web/certificate": "shop.pem"},
)

# fmt: off
CHANGES = (
    Change(TRUST, "append a root to a bundle", bundle(ROOT, NEXT_ROOT)),
    Change(TRUST, "remove the old root from a bundle", bundle(NEXT_ROOT), before=bundle(ROOT, NEXT_ROOT)),
    Change(TRUST, "replace the only root", bundle(NEXT_ROOT)),
    Change(TRUST, "put an intermediate before its root", bundle(MIDDLE, ROOT)),
    Change(TRUST, "take a bundle that begins with an expired root", bundle(EXPIRED_ROOT, ROOT, NEXT_ROOT)),
    Change(TRUST, "trust a root before it is valid", bundle(ca("future root", days=(7, 900)), ROOT)),
    Change(TRUST, "take a bundle with comments",
           {"/pem": b"# Root\n" + ROOT.pem + b"\n# Next\n" + NEXT_ROOT.pem}),
    Change(NAMED_TRUST, "append a root to a named root", bundle(NAMED, NEXT_NAMED)),
    Change(NAMED_TRUST, "put the next named root first", bundle(NEXT_NAMED, NAMED)),
    Change(NAMED_TRUST, "remove the old named root", bundle(NEXT_NAMED), before=bundle(NAMED, NEXT_NAMED)),
    Change(NAMED_TRUST, "replace a named root by one without a name", bundle(ROOT)),

    Change(PINNED, "pin the certificate of another server", bundle(DB2)),
    Change(PINNED, "pin a renewed certificate", bundle(leaf(None, "db1.example"))),
    Change(PINNED, "pin the next server first", bundle(DB2, DB1)),
    Change(PINNED, "trust a CA instead of a pinned certificate", bundle(ROOT)),
    Change(PINNED, "pin another certificate of openssl req", bundle(of_openssl("db2.example")),
           before=bundle(of_openssl("db1.example"))),

    Change(CLIENT_PAIR, "renew a client certificate", pair(client(MIDDLE, "app", "app.example"), MIDDLE)),
    Change(CLIENT_PAIR, "rename a client", pair(client(MIDDLE, "billing", "billing.example"), MIDDLE)),
    Change(CLIENT_PAIR, "take a client certificate of another CA",
           pair(client(NEXT_MIDDLE, "app", "app.example"), NEXT_MIDDLE)),
    Change(CLIENT_PAIR, "take a client certificate without its chain",
           pair(client(MIDDLE, "app", "app.example"))),
    Change(CLIENT_PAIR, "log in as another common name", pair(client(ROOT, "green")),
           before=pair(client(ROOT, "blue"))),
    Change(CLIENT_PAIR, "take a nameless certificate for any use from another CA",
           pair(leaf(NEXT_ROOT, subject="app", uses=())), before=pair(leaf(ROOT, subject="app", uses=()))),
    Change(CLIENT_PAIR, "change a SPIFFE ID",
           pair(leaf(NEXT_ROOT, "spiffe://example/b", uses=(SERVER, CLIENT))),
           before=pair(leaf(ROOT, "spiffe://example/a", uses=(SERVER, CLIENT)))),

    Change(SERVED_PAIR, "renew a served certificate with a new key", pair(leaf(MIDDLE, *NAMES), MIDDLE)),
    Change(SERVED_PAIR, "renew a served certificate with its key",
           bundle(leaf(MIDDLE, *NAMES, key=SITE.key), MIDDLE)),
    Change(SERVED_PAIR, "renew for six days only", pair(leaf(MIDDLE, *NAMES, days=(-1, 5)), MIDDLE)),
    Change(SERVED_PAIR, "renew from another intermediate", pair(leaf(SECOND_MIDDLE, *NAMES), SECOND_MIDDLE)),
    Change(SERVED_PAIR, "renew from another CA", pair(leaf(NEXT_MIDDLE, *NAMES), NEXT_MIDDLE)),
    Change(SERVED_PAIR, "renew with a further name", pair(leaf(MIDDLE, *NAMES, "api.example"), MIDDLE)),
    Change(SERVED_PAIR, "renew with a wildcard", pair(leaf(MIDDLE, "*.shop.example"), MIDDLE),
           before=pair(leaf(MIDDLE, "www.shop.example"), MIDDLE)),
    Change(SERVED_PAIR, "renew with an RSA key in the traditional form",
           pair(leaf(MIDDLE, *NAMES, key=rsa_key(2048)), MIDDLE, form=PrivateFormat.TraditionalOpenSSL)),
    Change(SERVED_PAIR, "renew without the use for clients", pair(SITE, MIDDLE),
           before=pair(leaf(MIDDLE, *NAMES, uses=(SERVER, CLIENT)), MIDDLE)),
    Change(SERVED_PAIR, "renew too late", pair(SITE, MIDDLE),
           before=pair(leaf(MIDDLE, *NAMES, days=(-90, -1)), MIDDLE)),
    Change(SERVED_PAIR, "replace a self-signed placeholder", pair(SITE, MIDDLE),
           before=pair(leaf(None, "localhost"))),
    Change(SERVED_PAIR, "drop a name of a served certificate", pair(leaf(MIDDLE, NAMES[0]), MIDDLE)),
    Change(NGINX_SITE, "renew the certificate of nginx", shop(leaf(MIDDLE, *NAMES), MIDDLE)),
    Change(NGINX_SITE, "add a certificate for nginx",
           combined(leaf(NEXT_MIDDLE, "blog.example"), NEXT_MIDDLE, key="/certificates/blog")),
    Change(HAPROXY_SITE, "renew the certificate of HAProxy", shop(leaf(MIDDLE, *NAMES), MIDDLE)),

    Change(OTHER, "rotate a public key", public_key(DB2), before=public_key(DB1)),
    Change(SIGNING, "rotate a private key for signing", {"/key": DB2.key_pem()},
           before={"/key": DB1.key_pem()}),
    Change(OTHER, "update a revocation list", revoking(SITE), before=revoking()),
    Change(SIGNING, "rotate a CA that the host signs with", combined(NEXT_NAMED, key="/key"),
           before=combined(NAMED, key="/key")),
    Change(OTHER, "rotate a CA of openssl req that the host signs with", combined(of_openssl("two.example")),
           before=combined(of_openssl("one.example"))),
)
