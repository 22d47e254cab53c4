"""Has OpenSSL validate a certificate for both sides of TLS, by a handshake in memory."""

from __future__ import annotations

import ssl
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from etcd_client.certificates.pem import text_of, write_key

_ROUND_TRIPS = 4


def verify(
    chain: Sequence[x509.Certificate], key: ec.EllipticCurvePrivateKey, trusted: x509.Certificate
) -> None:
    """Connect a client and a server that both present the chain. Raises ssl.SSLError."""
    client, server = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.TemporaryDirectory() as folder:
        chain_path, key_path = Path(folder, "chain"), Path(folder, "key")
        chain_path.write_text(text_of(chain))
        write_key(key_path, key)
        for context in (client, server):
            context.check_hostname = False
            context.verify_mode = ssl.CERT_REQUIRED
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            context.load_verify_locations(cadata=text_of([trusted]))
            context.load_cert_chain(chain_path, key_path)
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [client.wrap_bio(to_client, to_server), server.wrap_bio(to_server, to_client, server_side=True)]
    for side in sides * _ROUND_TRIPS:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    for side in sides:
        side.do_handshake()  # Raises unless it is complete.
