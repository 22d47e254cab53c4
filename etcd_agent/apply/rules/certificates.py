"""Whether clients would reject a new certificate although they accept the certificate in use.

Damage, dates and private keys matter for any certificate; names, chains and the purpose only if it is served.
OpenSSL verifies the chains. A host often lacks the root of a private CA; the chain in use then shows what
clients need. Times are in seconds since the epoch. The libraries are slow to import, and so is this module.
"""

from __future__ import annotations

import contextlib
import re
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum, auto
from typing import NamedTuple, TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID
from OpenSSL import crypto

_KEY = re.compile(rb"-----BEGIN ([A-Z ]*PRIVATE KEY)-----.+?-----END \1-----", re.DOTALL)
_UNREADABLE = (ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType)
_TLS_CURVES = ("secp256r1", "secp384r1", "secp521r1")  # RFC 8446, 4.2.3
_NO_CERTIFICATE = "the file has no readable certificate"
_SERVER_AUTH = ExtendedKeyUsageOID.SERVER_AUTH
_Extension = TypeVar("_Extension", bound=x509.ExtensionType)


@dataclass(frozen=True, slots=True)
class Chain:
    """The certificates of a PEM file, of which services present the first as their own."""

    leaf: x509.Certificate
    others: Sequence[x509.Certificate]

    @property
    def path(self) -> list[x509.Certificate]:
        """The leaf, its issuer, and so on, as far as the file has them."""
        path = [self.leaf]
        while issuers := [each for each in self.others if each not in path and _has_signed(each, path[-1])]:
            path.append(max(issuers, key=lambda each: each.not_valid_after_utc))
        return path

    @property
    def begins(self) -> float:
        return self.leaf.not_valid_before_utc.timestamp()

    @property
    def expires(self) -> float:
        return self.leaf.not_valid_after_utc.timestamp()


class Use(Enum):
    """What a host does with a certificate, as far as the certificate and the resource's keys show."""

    SERVED = auto()
    PERHAPS_SERVED = auto()
    OF_CLIENT = auto()
    TRUSTED = auto()
    """A CA, or the pinned certificate of another host."""


class Pem(NamedTuple):
    """The content of a file, and the private keys that its resource has in files of their own."""

    content: bytes
    separate_keys: bytes = b""

    @property
    def with_keys(self) -> bytes:
        return self.content + self.separate_keys


class Fault(NamedTuple):
    """In what a file becomes worse. ``is_certain`` False: that may be harmless, so it only warns."""

    cause: str
    is_certain: bool = True


def chain_in(content: bytes) -> Chain | None:
    """Return the certificates of a file; None if it has none, or a certificate is damaged."""
    try:
        leaf, *others = x509.load_pem_x509_certificates(content)
        for each in (leaf, *others):
            _ = each.extensions, each.subject, each.issuer  # They are parsed at their first use.
    except _UNREADABLE:
        return None
    return Chain(leaf, others)


def watched_in(content: bytes) -> Chain | None:
    """Return the chain whose expiry matters. None for a list of CAs or peers, whose entries come and go."""
    chain = chain_in(content)
    if chain is None or has_key(chain, content):
        return chain
    if _is_authority(chain.leaf):  # `openssl req -x509` marks a server's own certificate as a CA.
        return chain if not chain.others and _alternative_names(chain.leaf) else None
    return chain if all(_is_authority(each) or each == chain.leaf for each in chain.others) else None


def has_key(chain: Chain, content: bytes) -> bool:
    """Whether the content has the leaf's private key, unencrypted."""
    for block in _KEY.finditer(content):
        with contextlib.suppress(ValueError, TypeError, UnsupportedAlgorithm):
            # The validation takes up to 0.3 s, and this key signs nothing.
            key = load_pem_private_key(block[0], None, unsafe_skip_rsa_key_validation=True)
            if key.public_key() == chain.leaf.public_key():
                return True
    return False


def use_of(chain: Chain, keys: bytes) -> Use:
    """Return what a host does with a chain, given all private keys of the resource."""
    leaf = chain.leaf
    is_self_signed = _is_self_signed(leaf)
    # `openssl req -x509` marks a server's own certificate as a CA, but states no key usage.
    if _is_authority(leaf) and (not is_self_signed or _may_sign_certificates(leaf)):
        return Use.TRUSTED
    is_key_unknown = is_self_signed and not has_key(chain, keys)
    if is_key_unknown and b"ENCRYPTED" not in keys:
        return Use.TRUSTED
    has_names = bool(_alternative_names(leaf))
    if not _is_for_servers(leaf) or not (has_names or _common_host_names(leaf)):
        return Use.OF_CLIENT
    if is_key_unknown or (_is_list(chain) and not has_key(chain, keys)):
        return Use.PERHAPS_SERVED
    # The common name of a client may look like a host's.
    is_only_for_servers = list(_extension(leaf, x509.ExtendedKeyUsage) or ()) == [_SERVER_AUTH]
    return Use.SERVED if has_names or is_only_for_servers else Use.PERHAPS_SERVED


def fault_of_change(
    before: Pem, after: Pem, trusted: Callable[[], crypto.X509Store], now: float
) -> Fault | None:
    """Return in what a file becomes worse, if it does. ``trusted`` loads the host's CAs."""
    old, new = watched_in(before.content), chain_in(after.content)
    if _becomes_damaged(before.content, after.content):
        return Fault(_NO_CERTIFICATE if new is None else "OpenSSL cannot read all of its BEGIN and END lines")
    if old is None:
        return _fault_of_added(after, now) if before.content != after.content else None
    use, had_key = use_of(old, before.with_keys), has_key(old, before.with_keys)
    if new is None:
        # A file of settings may well do without its embedded certificate.
        is_needed = b"-----BEGIN" in after.content or before.content.rstrip().endswith(b"-----")
        is_certain = use is Use.SERVED or had_key
        is_lost = is_needed and (is_certain or not _can_be_loaded(after.content))
        return Fault(_NO_CERTIFICATE, is_certain) if is_lost else None
    if had_key and _lacks_key(new, after.with_keys, in_any_order=use is Use.TRUSTED):
        return Fault("its private key is missing, or is that of another certificate")
    if new == old:
        return None
    is_trust_list = use is not Use.SERVED and _is_list(new) and not has_key(new, after.with_keys)
    if not is_trust_list and (cause := fault_of_dates(new, now)):
        return Fault(cause)
    if use in (Use.SERVED, Use.PERHAPS_SERVED) and (cause := _fault_of_renewal(old, new, trusted(), now)):
        return Fault(cause, is_certain=use is Use.SERVED)
    return None


def _becomes_damaged(before: bytes, after: bytes) -> bool:
    """Whether OpenSSL can no longer load a file of certificates. To empty the file is no damage."""
    if before == after or not before.rstrip().endswith(b"-----"):
        return False
    has_text = any(not line.startswith(b"#") for line in map(bytes.strip, after.splitlines()) if line)
    has_other_blocks_only = b"-----BEGIN" in after and b" CERTIFICATE-" not in after
    return has_text and not has_other_blocks_only and not _can_be_loaded(after) and _can_be_loaded(before)


def _can_be_loaded(content: bytes) -> bool:
    """Whether OpenSSL reads all certificates. It is stricter about lines than ``chain_in``."""
    # OpenSSL reads certificates with trust settings from a file, but from text only under the plain label.
    text = content.decode("ascii", "ignore").replace("TRUSTED CERTIFICATE-", "CERTIFICATE-")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except (ssl.SSLError, ValueError):
        return False
    return True


def was_trusted_copy(before: Pem, after: Pem, twins: Sequence[Pem], now: float) -> bool:
    """Whether a file seems to have had a served certificate only so that the host trusts itself.

    ``twins``: what becomes of the resource's other files that had the same content.
    """
    chain = chain_in(after.content)
    if chain is None or not before.content or _KEY.search(before.content) or fault_of_dates(chain, now):
        return False
    if use_of(chain, after.with_keys) is not Use.TRUSTED:
        return False
    return any((own := chain_in(each.content)) and has_key(own, each.with_keys) for each in twins)


def _fault_of_added(added: Pem, now: float) -> Fault | None:
    """Return what is wrong with the dates of a certificate that replaces none."""
    chain = watched_in(added.content)
    if chain is None or not (cause := fault_of_dates(chain, now)):
        return None
    if _is_list(chain) and not has_key(chain, added.with_keys):
        return Fault(cause, is_certain=False)
    is_handed_out_early = now < chain.begins and use_of(chain, added.with_keys) is Use.TRUSTED
    return Fault(cause, is_certain=not is_handed_out_early)


def _lacks_key(chain: Chain, keys: bytes, *, in_any_order: bool) -> bool:
    """Whether the leaf's private key is known to be missing; ``in_any_order``: that of each certificate."""
    owners = (chain.leaf, *chain.others) if in_any_order else (chain.leaf,)
    return b"ENCRYPTED" not in keys and not any(has_key(Chain(each, ()), keys) for each in owners)


def fault_of_dates(chain: Chain, now: float) -> str:
    """Return why the leaf is not valid now, or ""."""
    if now > chain.expires:
        return f"it expired on {chain.leaf.not_valid_after_utc:%Y-%m-%d %H:%M} UTC"
    if now < chain.begins:
        return f"it is not valid before {chain.leaf.not_valid_before_utc:%Y-%m-%d %H:%M} UTC"
    return ""


def _fault_of_renewal(old: Chain, new: Chain, trusted: crypto.X509Store, now: float) -> str:
    """Return why clients that accept the old served certificate would reject the new one, or ""."""
    if fault_of_dates(old, now):
        return ""  # Waiting would only make the outage longer.
    is_placeholder = _is_self_signed(old.leaf) and not _is_self_signed(new.leaf)
    if not is_placeholder and (lost := _lost_names(old.leaf, new.leaf)):
        return f"it lacks {', '.join(lost)}, which the certificate in use has"
    if not _is_for_servers(new.leaf):
        return "its extended key usage excludes servers"
    if (curve := _curve_of(new.leaf)) not in (*_TLS_CURVES, "", _curve_of(old.leaf)):
        return f"its key has the curve {curve}, which TLS clients do not offer"
    if not (error := _verify(new, trusted, now)):
        return ""
    if not _verify(old, trusted, now):
        return f"its chain does not verify: {error}"
    return _fault_without_root(old, new, now)


def lacks_known_root(chain: Chain, trusted: crypto.X509Store, now: float) -> bool:
    """Whether a CA has issued a server's valid leaf, and the host cannot tell if clients trust that CA."""
    if fault_of_dates(chain, now) or _is_self_signed(chain.leaf):
        return False
    return use_of(chain, b"") in (Use.SERVED, Use.PERHAPS_SERVED) and bool(_verify(chain, trusted, now))


def _fault_without_root(old: Chain, new: Chain, now: float) -> str:
    """Compare two chains whose roots this host does not know."""
    if _is_self_signed(new.leaf) and not _is_self_signed(old.leaf):
        return "it is self-signed, unlike the certificate in use"
    if (error := _verify_to_top(new, now)) and not _verify_to_top(old, now):
        return f"its chain does not verify: {error}"
    old_path, top = old.path, new.path[-1]
    if _is_self_signed(top) or top.issuer == old_path[-1].issuer:
        return ""
    intermediates = [each.subject for each in old_path[1:] if not _is_self_signed(each)]
    if top.issuer in intermediates or (top == new.leaf and (intermediates or new.others)):
        return f"its chain lacks the issuer {top.issuer.rfc4514_string()}"
    return ""


def _verify_to_top(chain: Chain, now: float) -> str:
    """As ``_verify``, for a client that trusts the last issuer in the file."""
    store = crypto.X509Store()
    store.add_cert(crypto.X509.from_cryptography(chain.path[-1]))
    store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
    return _verify(chain, store, now)


def _verify(chain: Chain, store: crypto.X509Store, now: float) -> str:
    """Set the store's time, and return OpenSSL's objection to the chain, or ""."""
    store.set_time(datetime.fromtimestamp(now, UTC))
    leaf, *others = map(crypto.X509.from_cryptography, (chain.leaf, *chain.others))
    try:
        crypto.X509StoreContext(store, leaf, others).verify_certificate()
    except crypto.X509StoreContextError as error:
        return str(error)
    return ""


def _lost_names(old: x509.Certificate, new: x509.Certificate) -> list[str]:
    """Return the old names that no new name or wildcard covers."""
    wanted, offered = _alternative_names(old), _alternative_names(new)
    if not wanted:  # Only then can there be clients that accept a common name.
        wanted, offered = _common_host_names(old), offered or _common_host_names(new)
    return sorted(name for name in wanted if offered.isdisjoint((name, f"*.{name.partition('.')[2]}")))


def _alternative_names(certificate: x509.Certificate) -> set[str]:
    names = _extension(certificate, x509.SubjectAlternativeName) or ()
    return {str(name.value).lower() for name in names if isinstance(name, x509.DNSName | x509.IPAddress)}


def _common_host_names(certificate: x509.Certificate) -> set[str]:
    names = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return {str(name.value).lower() for name in names if "." in str(name.value)}


def _curve_of(certificate: x509.Certificate) -> str:
    """Return the curve of an ECDSA key; "" for any other key."""
    with contextlib.suppress(ValueError, UnsupportedAlgorithm):
        if isinstance(key := certificate.public_key(), ec.EllipticCurvePublicKey):
            return key.curve.name
    return ""


def _is_for_servers(certificate: x509.Certificate) -> bool:
    usages = _extension(certificate, x509.ExtendedKeyUsage)
    return usages is None or _SERVER_AUTH in usages


def _is_list(chain: Chain) -> bool:
    """Whether a file has more than a leaf and its issuers."""
    issuers = {each.issuer for each in (chain.leaf, *chain.others) if each.issuer != each.subject}
    return any(each != chain.leaf and each.subject not in issuers for each in chain.others)


def _may_sign_certificates(certificate: x509.Certificate) -> bool:
    usage = _extension(certificate, x509.KeyUsage)
    return usage is not None and usage.key_cert_sign


def _is_authority(certificate: x509.Certificate) -> bool:
    constraints = _extension(certificate, x509.BasicConstraints)
    return constraints.ca if constraints else _is_self_signed(certificate)


def _is_self_signed(certificate: x509.Certificate) -> bool:
    return _has_signed(certificate, certificate)


def _has_signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except InvalidSignature:
        return False
    except (ValueError, TypeError, UnsupportedAlgorithm):  # OpenSSL knows more algorithms, and decides.
        return certificate.issuer == issuer.subject
    return True


def _extension(certificate: x509.Certificate, kind: type[_Extension]) -> _Extension | None:
    return next((each.value for each in certificate.extensions if isinstance(each.value, kind)), None)
