"""The error for a server's certificate that is refused."""

from __future__ import annotations

import ssl

# OpenSSL's X509_V_ERR_...
UNSPECIFIED, NOT_YET_VALID, EXPIRED, UNKNOWN_ISSUER, WRONG_HOST = 1, 9, 10, 20, 62


def refusal(sentence: str, code: int = UNSPECIFIED) -> ssl.SSLCertVerificationError:
    """The error that `ssl` raises for a certificate that it refuses. "It" is the certificate."""
    text = f"[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed: {sentence}"
    error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, text)
    error.library, error.reason = "SSL", "CERTIFICATE_VERIFY_FAILED"
    error.verify_code, error.verify_message = code, sentence
    return error
