"""Certificates for etcd, built on `cryptography`. This module does without it, for what only needs the
names.
"""

from __future__ import annotations

from etcd_client.errors import InputError

AUTHORITY_DAYS, ISSUED_DAYS = 3650, 365
"""How long a certificate of a CA, and one that it issues, are valid by default."""


class CertificateError(InputError):
    """A certificate, key or host name cannot be used. One line: what, where, and what was expected."""
