"""Says in words why there is no TLS connection: which check failed, on which side, and with which
certificate.

Python's ssl gives neither the certificate that it refuses nor, in many cases, the server's alert. Both are
obtained by one more handshake, in which nothing is sent. This module is imported when a connection has
failed. `cryptography` takes 9 MiB, so it is imported only to describe a certificate, not for a timeout.
"""

from __future__ import annotations

import datetime
import ssl
from dataclasses import dataclass
from pathlib import Path
from traceback import walk_tb
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from etcd_client._tls.server import Server
from etcd_client._tls.verifier import read_chain
from etcd_client.certificates import CertificateError
from etcd_client.connection.tls import Tls
from etcd_client.connection.transport import Request, causes_of

if TYPE_CHECKING:
    from cryptography import x509

# OpenSSL's X509_V_ERR_...: validity, host name, and an issuer that is not among the trusted ones.
_NOT_YET_VALID, _EXPIRED = 9, 10
_WRONG_HOST = (62, 64)
_UNKNOWN_ISSUER = (2, 7, 18, 19, 20, 21)

# A refused connection is tried once more for its reason, for at most so long.
_PROBE_LIMIT_S = 1.0
_MOST_HOSTS, _LONGEST_HOST = 5, 100
_REQUIRED, _NOT_ACCEPTED = "CERTIFICATE_REQUIRED", "BAD_CERTIFICATE"
# Alerts by which a server refuses the client's certificate or offer (RFC 8446 section 6.2). A server sends
# them only before the handshake is done on its side, so it has taken no request.
_ALERTS = {
    _REQUIRED: "the server requires a client certificate",
    _NOT_ACCEPTED: "the server does not accept this client's certificate",
    "UNKNOWN_CA": "the server does not know the issuer of this client's certificate",
    "CERTIFICATE_EXPIRED": "this client's certificate has expired",
    "CERTIFICATE_REVOKED": "this client's certificate was revoked",
    "CERTIFICATE_UNKNOWN": "the server does not accept this client's certificate",
    # Our own listener says this if it trusts a CA of the same name with another key, as after a rotation.
    "DECRYPT_ERROR": "the server cannot verify this client's certificate; has its CA been replaced?",
    "HANDSHAKE_FAILURE": "the server and this client have no way of encryption in common",
    "PROTOCOL_VERSION": "the server and this client have no version of TLS in common",
}


@dataclass(frozen=True, slots=True)
class Attempt:
    """A connection that failed: where to, with which files, and how long a further handshake may take."""

    url: str
    tls: Tls
    timeout_s: float

    @property
    def server_name(self) -> str:
        return self.tls.server_name or urlsplit(self.url).hostname or ""

    def certificate(self) -> x509.Certificate:
        """What the server presents, unverified; only a handshake is sent. Raises ValueError."""
        from cryptography import x509

        server = Server.at(self.url, self.tls.server_name)
        chain = read_chain(server.dialer(self.timeout_s), server.name)
        if not chain:
            raise ValueError("the server has sent no certificate")
        return x509.load_der_x509_certificate(chain[0])


def problem_of(error: BaseException, request: Request, tls: Tls) -> str | None:
    """As `handshake_problem`, for the error of an HTTP library and its causes."""
    attempt = Attempt(request.url, tls, min(request.connect_timeout_s, _PROBE_LIMIT_S))
    for cause in causes_of(error):
        # Nothing is sent before the handshake is done; other TLS errors may come later and prove nothing.
        if isinstance(cause, OSError) and (problem := handshake_problem(cause, attempt)):
            return problem
    return None


def handshake_problem(error: OSError, attempt: Attempt | None = None) -> str | None:
    """Why there is no TLS connection, if the error says that the request was certainly not received."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _server_refused(error, attempt)
    alert = _alert(error)
    if alert is not None:
        return _ALERTS[alert] if attempt is None else _client_refused(alert, attempt)
    if is_handshake_cut_short(error):
        if isinstance(error, TimeoutError):
            return "the TLS handshake timed out"
        reason = (error.reason or "") if isinstance(error, ssl.SSLError) else ""
        words = reason.lower().replace("_", " ") or error.strerror or "no reason given"
        return f"no TLS handshake: {words}; does the endpoint use https?"
    return None


def is_client_refused(error: OSError) -> bool:
    """Whether the server has refused this client's certificate, or its lack of one."""
    return _alert(error) not in (None, "HANDSHAKE_FAILURE", "PROTOCOL_VERSION")


def is_handshake_cut_short(error: OSError) -> bool:
    """Whether the handshake has ended without an alert that explains it."""
    functions = (frame.f_code.co_name for frame, _ in walk_tb(error.__traceback__))
    return _alert(error) is None and "do_handshake" in functions


def _alert(error: OSError) -> str | None:
    reason = (error.reason or "") if isinstance(error, ssl.SSLError) else ""
    return next((name for name in _ALERTS if reason.endswith(f"ALERT_{name}")), None)


def _server_refused(error: ssl.SSLCertVerificationError, attempt: Attempt | None) -> str:
    """Which check the server's certificate failed."""
    from etcd_client.certificates.describe import hosts_of
    from etcd_client.certificates.issue import name_of

    message = f"the server's certificate is not valid: {error.verify_message.rstrip('.')}"
    if attempt is None:
        return message
    try:
        certificate = attempt.certificate()
        hosts = _listed(hosts_of(certificate))
        issuer = name_of(certificate.issuer)
    except (OSError, ValueError):
        return message
    now = datetime.datetime.now(datetime.UTC)
    code = error.verify_code
    if code == _EXPIRED and certificate.not_valid_after_utc < now:
        return f"the server's certificate expired on {certificate.not_valid_after_utc:%Y-%m-%d}"
    if code == _NOT_YET_VALID and certificate.not_valid_before_utc > now:
        begin = f"{certificate.not_valid_before_utc:%Y-%m-%d %H:%M} UTC"
        return f"the server's certificate is valid from {begin} on; is the clock of this host right?"
    if code in _WRONG_HOST:
        return f"the server's certificate is for {hosts}, not for {attempt.server_name}"
    if code in _UNKNOWN_ISSUER:
        return f"unknown issuer {issuer!r} of the server's certificate; is the CA file the right one?"
    return message


def _listed(hosts: tuple[str, ...]) -> str:
    """ "a, b and c". The names come from a server that is not trusted, so they are escaped and limited."""
    shown = [ascii(host)[1:-1][:_LONGEST_HOST] for host in hosts[:_MOST_HOSTS]]
    if len(hosts) > _MOST_HOSTS:
        shown.append(f"{len(hosts) - _MOST_HOSTS} more")
    return " and ".join(filter(None, (", ".join(shown[:-1]), *shown[-1:]))) or "no host"


def _client_refused(alert: str, attempt: Attempt) -> str:
    """What the server's alert means for the certificate that this client has, or does not have."""
    from etcd_client.certificates.issue import name_of
    from etcd_client.certificates.pem import read_certificates

    if attempt.tls.cert is None:
        return _ALERTS[_REQUIRED if alert == _NOT_ACCEPTED else alert]
    if "CERTIFICATE" not in alert and alert != "UNKNOWN_CA":
        return _ALERTS[alert]
    try:
        certificate = read_certificates(Path(attempt.tls.cert[0]))[0]
    except CertificateError:
        return _ALERTS[alert]
    end = certificate.not_valid_after_utc
    if end < datetime.datetime.now(datetime.UTC):
        return f"this client's certificate expired on {end:%Y-%m-%d}"
    return f"{_ALERTS[alert]}; it was issued by {name_of(certificate.issuer)!r}"
