"""Whether the name constraints of a CA allow the names of a certificate. OpenSSL decides it.

OpenSSL checks constraints only in a path that it has built itself, and it would not build each path that
`chain.py` finds. So it gets a path of two stand-ins, signed with a key that is made for the purpose: one has
nothing but the constraints, the other nothing but the names.
"""

from __future__ import annotations

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from OpenSSL import crypto

from etcd_client.certificates.fields import Certificate, encoded

_SEQUENCE, _BIT_STRING, _EXTENSIONS = 0x30, 0x03, 0xA3
_VERSION_3_AND_SERIAL_NUMBER = bytes.fromhex("a003020102 020101")
_ED25519 = bytes.fromhex("3005 06032b6570")
_CA_TRUE = bytes.fromhex("300c 0603551d13 0405 30030101ff")
_CA_FALSE = bytes.fromhex("3009 0603551d13 0402 3000")
_ALWAYS = encoded(_SEQUENCE, encoded(0x17, b"500101000000Z"), encoded(0x18, b"99991231235959Z"))
_AUTHORITY = bytes.fromhex("301d 311b 3019 0603550403 0c12") + b"stand-in authority"


def allows(authority: Certificate, certificate: Certificate) -> bool:
    """False also if the constraints or the names cannot be read."""
    key = Ed25519PrivateKey.generate()
    public_key = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)

    def stand_in(subject: bytes, *extensions: bytes) -> crypto.X509:
        fields = (_VERSION_3_AND_SERIAL_NUMBER, _ED25519, _AUTHORITY, _ALWAYS, subject, public_key)
        signed = encoded(_SEQUENCE, *fields, encoded(_EXTENSIONS, encoded(_SEQUENCE, *extensions)))
        der = encoded(_SEQUENCE, signed, _ED25519, encoded(_BIT_STRING, b"\0", key.sign(signed)))
        return crypto.load_certificate(crypto.FILETYPE_ASN1, der)

    if certificate.subject == _AUTHORITY:
        return False  # OpenSSL would take it for self-signed.
    try:
        store = crypto.X509Store()
        store.add_cert(stand_in(_AUTHORITY, _CA_TRUE, authority.constraints_extension))
        named = stand_in(certificate.subject, _CA_FALSE, certificate.names_extension)
        crypto.X509StoreContext(store, named).verify_certificate()
    except (crypto.X509StoreContextError, crypto.Error):
        return False
    return True
