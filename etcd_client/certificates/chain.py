"""Whether the certificate of a server leads to a trusted one, with Go's verdict (crypto/x509, `Verify`).

OpenSSL builds the path and checks its signatures, lengths and name constraints. It tries one issuer at each
step where Go tries all, so it gets only certificates that Go would take for an issuer, and one trusted one at
a time. It is given no purpose: its rules for purposes are not Go's.
"""

from __future__ import annotations

import ssl
from collections.abc import Collection, Sequence
from datetime import datetime

from OpenSSL import crypto

from etcd_client.certificates.fields import Certificate, parse, readable, without_identifiers

# OpenSSL's X509_V_ERR_...
UNSPECIFIED, NOT_YET_VALID, EXPIRED, UNKNOWN_ISSUER, WRONG_HOST = 1, 9, 10, 20, 62
_NO_PATH = (2, 18, 19, 20, 21)
_WORDS = {
    7: "it was issued by another authority with a known name",
    25: "an authority of it allows fewer authorities below it (path length)",
    **dict.fromkeys((47, 48), "an authority of it does not allow its names (name constraints)"),
}


def refusal(sentence: str, code: int = UNSPECIFIED) -> ssl.SSLCertVerificationError:
    """The error that `ssl` raises for a certificate that it refuses. "It" is the certificate."""
    text = f"[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed: {sentence}"
    error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, text)
    error.library, error.reason = "SSL", "CERTIFICATE_VERIFY_FAILED"
    error.verify_code, error.verify_message = code, sentence
    return error


def verify(sent: Sequence[bytes], trusted: Collection[bytes], host: str, now: datetime) -> list[Certificate]:
    """The certificates that a server has sent, its own first. Raises ssl.SSLCertVerificationError.

    Certificates are in DER. host: what the first must be valid for.
    """
    try:
        leaf = parse(sent[0])
    except (IndexError, ValueError):
        raise refusal("it is missing, or cannot be read") from None
    if problem := _problem(leaf, now):
        code = EXPIRED if now > leaf.not_after else NOT_YET_VALID if now < leaf.not_before else UNSPECIFIED
        raise refusal(f"it {problem}", code)
    others = list(readable(sent[1:]))
    if leaf.der not in trusted:
        _find_path(leaf, others, trusted, now)
    if not leaf.is_for(host):
        raise refusal(f"it is not for {host}; the common name does not count as a host", WRONG_HOST)
    return [leaf, *others]


def _find_path(
    leaf: Certificate, others: list[Certificate], trusted: Collection[bytes], now: datetime
) -> None:
    """Raises ssl.SSLCertVerificationError if there is none."""
    issuers = {each.issuer for each in (leaf, *others)}
    # A system trusts many authorities; only those that may have one of these names are parsed.
    roots = readable(der for der in trusted if any(name in der for name in issuers))
    problems: list[str] = []

    def is_usable(issuer: Certificate, is_trusted: bool) -> bool:
        if issuer.subject not in issuers:
            return False
        problem = _problem(issuer, now) or ("" if is_trusted else issuer.weak_signature)
        if not issuer.is_authority or not (is_trusted or issuer.is_version_3):
            problem = "may not sign certificates (it needs CA:TRUE, and keyCertSign in a key usage)"
        if problem and issuer != leaf:
            problems.append(f"its authority {issuer.title} {problem}")
        return not problem

    if leaf.weak_signature:
        raise refusal(f"it {leaf.weak_signature}")
    between = [each for each in others if is_usable(each, False)]
    for root in [each for each in roots if is_usable(each, True)]:
        for number in {each.issuer_serial_number for each in (leaf, *between) if each.issuer == root.subject}:
            store = crypto.X509Store()
            store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
            store.set_time(now)
            try:
                store.add_cert(_loaded(without_identifiers(root, number)))
                path = [_loaded(each.der) for each in between]
                crypto.X509StoreContext(store, _loaded(leaf.der), path).verify_certificate()
            except crypto.X509StoreContextError as error:
                if error.errors[0] not in _NO_PATH:
                    problems.append(_WORDS.get(error.errors[0], str(error)))
            except crypto.Error:
                problems.append("it or an authority of it cannot be read")
            else:
                return
    if problems:
        raise refusal(problems[-1])
    raise refusal("it was issued by an unknown authority", UNKNOWN_ISSUER)


def _loaded(der: bytes) -> crypto.X509:
    return crypto.load_certificate(crypto.FILETYPE_ASN1, der)


def _problem(certificate: Certificate, now: datetime) -> str:
    """What is wrong with a certificate at any place of a path: the rest of a sentence, or nothing."""
    if now > certificate.not_after:
        return f"expired on {certificate.not_after:%Y-%m-%d}"
    if now < certificate.not_before:
        return f"is valid only from {certificate.not_before:%Y-%m-%d}"
    if not certificate.is_for_servers:
        return "is not for servers (extended key usage)"
    if certificate.unknown_extension:
        return f"has the unknown critical extension {certificate.unknown_extension}"
    return certificate.weak_key
