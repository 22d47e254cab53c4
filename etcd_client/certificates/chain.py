"""Whether the certificate of a server leads to a trusted one, with Go's verdict (crypto/x509, `Verify`).

A CA is a name and a key. While a CA is rotated it has several certificates, renewed or cross-signed,
and any of them may lead to a trusted one. So every path is tried, as in Go. OpenSSL cannot do this part: it
tries one issuer at each step, and chooses it by identifiers that a renewal changes.
"""

from __future__ import annotations

import ssl
from collections.abc import Collection, Sequence
from datetime import datetime
from itertools import count

from etcd_client.certificates.fields import Certificate, parse, readable
from etcd_client.certificates.signatures import is_signed_by

# OpenSSL's X509_V_ERR_...
UNSPECIFIED, NOT_YET_VALID, EXPIRED, UNKNOWN_ISSUER, WRONG_HOST = 1, 9, 10, 20, 62
_MOST_ATTEMPTS = 100
"""Go's limit. CAs that sign each other make more paths than can be tried."""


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
    if leaf.weak_signature:
        raise refusal(f"it {leaf.weak_signature}")
    issuers = {each.issuer for each in (leaf, *others)}
    # A system trusts many CAs; only those that may have one of these names are parsed.
    roots = readable(der for der in trusted if any(name in der for name in issuers))
    candidates = [*((each, True) for each in roots), *((each, False) for each in dict.fromkeys(others))]
    attempts, problems, has_namesake = count(1), [], False

    def leads_to_a_root(path: list[Certificate]) -> bool:
        nonlocal has_namesake
        for issuer, is_trusted in candidates:
            if issuer.subject != path[-1].issuer or any(_is_same(issuer, each) for each in path):
                continue
            if next(attempts) > _MOST_ATTEMPTS:
                raise refusal(f"its CAs need over {_MOST_ATTEMPTS} checks of a signature")
            if not issuer.weak_key and not is_signed_by(path[-1], issuer):
                has_namesake = True
            elif problem := _issuer_problem(issuer, path, now, is_trusted=is_trusted):
                problems.append(f"its CA {issuer.title} {problem}")
            elif is_trusted or leads_to_a_root([*path, issuer]):
                return True
        return False

    if leads_to_a_root([leaf]):
        return
    if problems:
        raise refusal(problems[-1])
    if has_namesake:
        raise refusal("it was issued by another CA with a known name")
    raise refusal("it was issued by an unknown CA", UNKNOWN_ISSUER)


def _is_same(one: Certificate, other: Certificate) -> bool:
    """Whether they are certificates of one owner, so that a path with both would be a circle."""
    return (one.subject, one.key, one.names_extension) == (other.subject, other.key, other.names_extension)


def _issuer_problem(issuer: Certificate, below: list[Certificate], now: datetime, *, is_trusted: bool) -> str:
    """Why it cannot continue a path that begins with the server: the rest of a sentence, or nothing."""
    if not issuer.is_authority or not (is_trusted or issuer.is_version_3):
        return "may not sign certificates (it needs CA:TRUE, and keyCertSign in a key usage)"
    if problem := _problem(issuer, now) or ("" if is_trusted else issuer.weak_signature):
        return problem
    if issuer.path_length is not None and len(below) - 1 > issuer.path_length:
        return "allows fewer CAs below it (path length)"
    if issuer.constraints_extension:
        from etcd_client.certificates.constraints import (
            allows,
        )  # A slow import, and few CAs have any.

        named = [below[0], *(each for each in below[1:] if each.names_extension)]
        if not all(allows(issuer, each) for each in named):
            return "does not allow its names (name constraints)"
    return ""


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
