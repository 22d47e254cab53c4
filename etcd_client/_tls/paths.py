"""Offers each candidate path of a server's certificate to the libraries that validate paths. No I/O.

While a CA is rotated it has several certificates, renewed or cross-signed, and any of them may lead to a
trusted one. In a handshake OpenSSL tries only one of them.

Invariant: a path is accepted only if pyOpenSSL or `cryptography` has validated it. The rules here only
refuse more.
"""

from __future__ import annotations

import ssl
from collections import deque
from collections.abc import Collection, Iterator, Sequence
from datetime import datetime

from cryptography import x509
from cryptography.x509 import verification
from OpenSSL import crypto

from etcd_client._tls.errors import EXPIRED, NOT_YET_VALID, UNKNOWN_ISSUER, WRONG_HOST, refusal
from etcd_client._tls.names import is_for, is_only_under_wildcard, name_for_openssl
from etcd_client.certificates.fields import Certificate, parse, readable

_MOST_CANDIDATES = 500
"""CAs that sign each other make more paths than can be tried."""
_OTHER_CA = "it was issued by another CA with a known name"
_FORBIDDEN_NAME = "its CA does not allow its names (name constraints)"
_MAY_NOT_SIGN = "may not sign certificates (it needs CA:TRUE, and keyCertSign in a key usage)"
# OpenSSL's X509_V_ERR_...
_ISSUER_NOT_FOUND = (2, 7, 18, 19, 20, 21)
_REASONS = {
    47: _FORBIDDEN_NAME,
    48: _FORBIDDEN_NAME,
    79: f"its CA {_MAY_NOT_SIGN}",
}


def valid_path(
    sent: Sequence[bytes], trusted: Collection[bytes], host: str, now: datetime
) -> list[Certificate]:
    """Return a path from the first certificate to a trusted one. Raises ssl.SSLCertVerificationError.

    Certificates are in DER. host: what the first must be valid for.
    """
    try:
        leaf = parse(sent[0])
    except (IndexError, ValueError):
        raise refusal("it is missing, or cannot be read") from None
    if problem := _problem(leaf, now, is_trusted=leaf.der in trusted):
        if leaf.not_before <= now <= leaf.not_after:
            raise refusal(f"it {problem}")
        raise refusal(f"it {problem}", EXPIRED if now > leaf.not_after else NOT_YET_VALID)
    failure = refusal("it was issued by an unknown CA", UNKNOWN_ISSUER)
    for path in _candidates(leaf, list(readable(sent[1:])), trusted):
        try:
            _refuse_unfit_issuers(path, now)
            _validate(path, now)
        except ssl.SSLCertVerificationError as error:
            failure = error
            continue
        if not is_for(leaf, host):
            raise refusal(f"it is not for {host}; the common name does not count as a host", WRONG_HOST)
        return path
    raise failure


def ways_to_pin(paths: list[list[Certificate]], host: str) -> Iterator[tuple[str, list[list[Certificate]]]]:
    """Yield the name to check and the beginnings of these valid paths to trust, the narrowest first.

    The server's certificate alone is not always enough: OpenSSL also examines the CAs that are sent with it,
    unless it is given better ones.
    """
    name = name_for_openssl(paths[0][0], host)
    # Under another name of the certificate, a CA must not be trusted: it may give that to other servers.
    yield (
        name,
        [[leaf] for leaf, *_ in paths if not leaf.is_authority or name_for_openssl(leaf, host) == name],
    )
    for length in range(max(map(len, paths)), 1, -1):
        if shortened := [path[:length] for path in paths if _keeps_path_lengths(path, length)]:
            yield host, shortened


def cause_in_name(leaf: Certificate, host: str) -> str:
    """Say why OpenSSL finds no name for `host` in a valid certificate, and the cure; or nothing."""
    if "_" in host and is_only_under_wildcard(leaf, host):
        return (
            "OpenSSL matches no wildcard for a host name with an underscore; "
            f"issue it again with the name {host}, or connect by a name without an underscore"
        )
    return ""


def cause_in_issuers(path: list[Certificate]) -> str:
    """Say which CA has made OpenSSL refuse a valid path in each way to pin it, and the cure; or nothing."""
    for length, issuer in enumerate(path[1:], 2):
        if issuer.lacks_server_auth and not _keeps_path_lengths(path, length):
            return (
                f"its CA {issuer.title} is for any purpose (extended key usage) and below a CA with a path "
                f"length, which OpenSSL refuses; issue {issuer.title} again with the usage serverAuth"
            )
    return ""


def _keeps_path_lengths(path: list[Certificate], length: int) -> bool:
    """Whether the beginning of a path allows no more CAs below it than the whole does."""
    return all(ca.path_length is None for ca in path[length:]) or path[length - 1].path_length == 0


def _candidates(
    leaf: Certificate, others: list[Certificate], trusted: Collection[bytes]
) -> Iterator[list[Certificate]]:
    """Yield the paths whose names lead to a trusted certificate, the shortest first."""
    names = {certificate.issuer for certificate in (leaf, *others)}
    # A system trusts many CAs; only those that may have one of these names are parsed.
    roots = readable(der for der in trusted if any(name in der for name in names))
    issuers = dict.fromkeys([*roots, *others])
    pending = deque([[leaf]])
    for _ in range(_MOST_CANDIDATES):
        path = pending.popleft()
        if path[-1].der in trusted:
            yield path
        else:
            above = (issuer for issuer in issuers if issuer.subject == path[-1].issuer)
            pending.extend([*path, issuer] for issuer in above if issuer not in path)
        if not pending:
            return
    raise refusal(f"its CAs form over {_MOST_CANDIDATES} paths; let the server send only those that it needs")


def _refuse_unfit_issuers(path: list[Certificate], now: datetime) -> None:
    for below, issuer in enumerate(path[1:]):
        if issuer.path_length is not None and below > issuer.path_length:
            raise refusal(f"its CA {issuer.title} allows fewer CAs below it (path length)")
        if not issuer.is_authority:
            raise refusal(f"its CA {issuer.title} {_MAY_NOT_SIGN}")
        if problem := _problem(issuer, now, is_trusted=issuer is path[-1]):
            raise refusal(f"its CA {issuer.title} {problem}")


def _problem(certificate: Certificate, now: datetime, *, is_trusted: bool) -> str:
    """What is wrong with a certificate at any place of a path: the rest of a sentence, or nothing."""
    if now > certificate.not_after:
        return f"expired on {certificate.not_after:%Y-%m-%d}"
    if now < certificate.not_before:
        return f"is valid only from {certificate.not_before:%Y-%m-%d}"
    if not certificate.is_for_servers:
        return "is not for servers (extended key usage)"
    if certificate.unknown_extension:
        return f"has the unknown critical extension {certificate.unknown_extension}"
    return certificate.weak_key or ("" if is_trusted else certificate.weak_signature)


def _validate(path: list[Certificate], now: datetime) -> None:
    """Have OpenSSL validate the path. Raises ssl.SSLCertVerificationError."""
    try:
        loaded = [crypto.load_certificate(crypto.FILETYPE_ASN1, certificate.der) for certificate in path]
        store = crypto.X509Store()
        store.add_cert(loaded[-1])
        store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
        store.set_time(now)
        crypto.X509StoreContext(store, loaded[0], loaded[1:-1]).verify_certificate()
    except crypto.Error:
        raise refusal("it or its CA cannot be read") from None
    except crypto.X509StoreContextError as error:
        code, _, message = error.errors
        if code not in _ISSUER_NOT_FOUND:
            raise refusal(_REASONS.get(code, message)) from None
        _validate_without_identifiers(path, now)


def _validate_without_identifiers(path: list[Certificate], now: datetime) -> None:
    """Have `cryptography` validate the path. Raises ssl.SSLCertVerificationError.

    OpenSSL finds an issuer by the authority key identifier, which the renewal of a CA can outdate. Without
    one, it takes the first CA of that name.
    """
    # The default policies are those of the public web. Key usages have been checked by now.
    any_extensions = verification.ExtensionPolicy.permit_all()
    of_a_ca = any_extensions.require_present(x509.BasicConstraints, verification.Criticality.AGNOSTIC, None)
    policy = verification.PolicyBuilder().extension_policies(ca_policy=of_a_ca, ee_policy=any_extensions)
    try:
        loaded = [x509.load_der_x509_certificate(certificate.der) for certificate in path]
        # Unlike the verifier for servers, this one takes no host; the handshake checks that.
        verifier = policy.store(verification.Store(loaded[-1:])).time(now).build_client_verifier()
        verifier.verify(loaded[0], loaded[1:-1])
    except (
        verification.VerificationError,
        ValueError,
        x509.InvalidVersion,
        x509.UnsupportedGeneralNameType,
    ) as error:
        # cryptography has no codes; its words choose only the message.
        if "name constraint" in str(error):
            raise refusal(_FORBIDDEN_NAME) from None
        raise refusal(
            f"{_OTHER_CA}; check the CA file, or if that CA was renewed, issue the certificate again"
        ) from None
