"""Values that every writer can seal, and only the holders of a private key can open.

    password = Keyring("/etc/shop/shop.key").open(kv.key, kv.value)

All cryptography is the HPKE of `cryptography`; docs/adr/0051-sealed-values.md has the format.
Invariant: no error and no repr contains a private key or an opened value.
"""

from __future__ import annotations

import hashlib
import os
import re
from base64 import b64decode
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hpke, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from etcd_client._tools.sealed_text import (
    KEY_FILE_MARK,
    MARK,
    SealedText,
    decoded,
    encoded,
    has_sealed_text,
    parse,
)
from etcd_client.errors import InputError, SealError
from etcd_client.types import BytesLike, to_bytes
from etcd_common.display import printable
from etcd_common.textfiles import TextError, text_of

__all__ = ["Keyring"]

MOST_KEY_FILE_BYTES = 1 << 20
_SUITE = hpke.Suite(hpke.KEM.P256, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
_PUBLIC_MARK = "etcd-py-public-key-1:"
_PUBLIC = re.compile(rf"{_PUBLIC_MARK}([\w-]{{87}})(?![\w-])", re.ASCII)
_PRIVATE = re.compile(r"-----BEGIN PRIVATE KEY-----([^-]*)(-----END PRIVATE KEY-----)?")
_REPLACES = re.compile(r"# ([0-9a-f]{16}) replaces ([0-9a-f]{16})\b")
_EXPECTED = "expected the output of `etcd-pyctl secret keygen`"


class PublicKey:
    """The half of a key pair that seals. `id` names the pair, and `str` gives the key as one line."""

    def __init__(self, key: ec.EllipticCurvePublicKey) -> None:
        self._key = key
        self._point = key.public_bytes(
            serialization.Encoding.X962, serialization.PublicFormat.UncompressedPoint
        )
        self.id = hashlib.sha256(self._point).hexdigest()[:16]

    @classmethod
    def parse(cls, content: bytes, source: str) -> PublicKey:
        """Return the one public key in a text. Raises InputError, which names the source."""
        text = _text_of(content, source)
        with suppress(ValueError):
            (found,) = set(_PUBLIC.findall(text))
            return cls(ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), decoded(found.encode())))
        raise InputError(f"{source}: expected one public key, as `etcd-pyctl secret list` prints it")

    def __str__(self) -> str:
        return _PUBLIC_MARK + encoded(self._point).decode()

    def seal(self, key: BytesLike, value: BytesLike) -> bytes:
        """Return the line that stands for `value` in this key, and in no other. Raises SealError."""
        name, secret = to_bytes(key), to_bytes(value)
        if not name:
            raise SealError("expected the name of the key for which the value is sealed")
        if has_sealed_text(secret):
            raise SealError(f"the value for {printable(name)} is sealed already: expected the secret itself")
        return SealedText(self.id, name, _SUITE.encrypt(secret, self._key, info=MARK + name)).line()


class PrivateKey:
    """The half of a key pair that opens. Without `key`, it is a new pair.

    replaces: the ID of the pair that its prefix had before, if any.
    """

    def __init__(self, key: ec.EllipticCurvePrivateKey | None = None, *, replaces: str = "") -> None:
        self.replaces = replaces
        self._key = key or ec.generate_private_key(ec.SECP256R1())
        self.public = PublicKey(self._key.public_key())

    def file_text(self) -> str:
        """Return the text of a key file: comments with the IDs, and the key in PEM."""
        pem = self._key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        lineage = f"# {self.public.id} replaces {self.replaces}\n" if self.replaces else ""
        return f"{KEY_FILE_MARK}{self.public.id}\n{lineage}{pem.decode()}"

    def open(self, sealed: SealedText) -> bytes:
        """Return the secret. Raises SealError."""
        with suppress(InvalidTag, ValueError):
            secret = _SUITE.decrypt(sealed.ciphertext, self._key, info=MARK + sealed.name)
            if not has_sealed_text(secret):
                return secret
        raise SealError(f"{printable(sealed.name)} is sealed, but does not open: seal the secret again")


def _text_of(content: bytes, source: str) -> str:
    try:
        return text_of(content)
    except TextError as error:
        raise InputError(f"{source} is no file of keys: {error}") from None


def private_keys(content: bytes, source: str) -> list[PrivateKey]:
    """Return the keys in a key file. Raises InputError, which names the source."""
    blocks = _PRIVATE.findall(text := _text_of(content, source))
    if not blocks:
        raise InputError(f"{source} {'has no private key' if content.strip() else 'is empty'}: {_EXPECTED}")
    keys = [_private_key("".join(body.split())) if end else None for body, end in blocks]
    if not all(keys):
        raise InputError(f"{source} has a key that is truncated, damaged or of another kind: {_EXPECTED}")
    replaced = dict(_REPLACES.findall(text))
    return [PrivateKey(key, replaces=replaced.get(PublicKey(key.public_key()).id, "")) for key in keys if key]


@lru_cache(maxsize=64)
def _private_key(body: str) -> ec.EllipticCurvePrivateKey | None:
    """Return the key with this Base64 of PKCS #8; None unless it is a valid key of P-256."""
    with suppress(ValueError, TypeError, UnsupportedAlgorithm):
        key = serialization.load_der_private_key(b64decode(f"{body}==".encode()), None)
        if isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(key.curve, ec.SECP256R1):
            return key
    return None


def read_key_file(path: str | os.PathLike[str]) -> list[PrivateKey]:
    """Return the keys in a file. Raises InputError."""
    try:
        with open(path, "rb") as file:
            return private_keys(file.read(MOST_KEY_FILE_BYTES), os.fspath(path))
    except OSError as error:
        raise InputError(f"{os.fspath(path)}: {error.strerror}") from None


class Keyring:
    """The private keys in a key file, which may have several. Raises InputError if it has none.

    The file is read again when a value names another key pair, so a new pair needs no restart. Thread-safe.
    """

    def __init__(self, key_file: str | os.PathLike[str]) -> None:
        self._path = Path(key_file).absolute()  # A daemon changes its folder.
        self._keys = {key.public.id: key for key in self._read()}

    def _read(self) -> list[PrivateKey]:
        return read_key_file(self._path)

    def _cure(self) -> str:
        return f"add its private key to {self._path}"

    def open(self, key: BytesLike, value: BytesLike) -> bytes:
        """Return the secret in the value of this key, or the value itself if it is not sealed.

        Raises SealError for a value that is damaged, or was sealed for another key or key pair.
        """
        stored = to_bytes(value)
        if not has_sealed_text(stored):
            return stored
        sealed = parse(to_bytes(key), stored)
        if sealed.key_pair not in self._keys:
            with suppress(InputError):  # The keys that were read before still serve.
                self._keys = self._keys | {each.public.id: each for each in self._read()}
        if (private := self._keys.get(sealed.key_pair)) is None:
            name = printable(sealed.name)
            raise SealError(f"{name} is sealed for the key pair {sealed.key_pair}: {self._cure()}")
        return private.open(sealed)
