"""Encryption of an archive, by the key of --archive-key-file. An archive has one key, or none.

Base copies are encrypted like the databases of a member (`storage/encryption.py`). In segments, AES-SIV of
`cryptography` encrypts the data of each entry, and authenticates them with its index, term, time and kind.
It needs no nonce, so no crash and no number of entries can repeat one. Labels and times stay readable.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from struct import Struct

from etcd_server.storage.archive.segments import TIME_ONLY, Record
from etcd_server.storage.encryption import DataKey, is_encrypted, opens
from etcd_server.storage.errors import WrongKey

_AUTHENTICATED = Struct("<QQQB")
_FILLER = b"\0"
"""Precedes the data: some entries have none, and AES-SIV before OpenSSL 3.5 refuses that."""
_SIV_KEY_BYTES, _ID_BYTES = 64, 16


class Cipher:
    """Encrypts and decrypts the records of an archive; without a key it leaves them as they are.

    key_id: tells keys apart without revealing them; empty without a key.
    """

    def __init__(self, key: DataKey | None) -> None:
        self.key = key
        self.key_id = ""
        self._siv = None
        if key is not None:
            # It takes 9 MiB, which a member without a key does not need.
            from cryptography.hazmat.primitives.ciphers.aead import AESSIV

            self._siv = AESSIV(_derived(key, b"etcd-py archive entries", _SIV_KEY_BYTES))
            self.key_id = _derived(key, b"etcd-py archive key ID", _ID_BYTES).hex()

    def encrypt(self, record: Record) -> Record:
        """Return the record as it is stored."""
        if self._siv is None or record.kind == TIME_ONLY:
            return record
        return replace(record, data=self._siv.encrypt(_FILLER + record.data, _head_of(record)))

    def decrypt(self, stored: Record) -> Record | None:
        """Return the record that was encrypted; None if it was changed, or is not of this key."""
        if self._siv is None or stored.kind == TIME_ONLY:
            return stored
        from cryptography.exceptions import InvalidTag

        try:
            return replace(stored, data=self._siv.decrypt(stored.data, _head_of(stored))[len(_FILLER) :])
        except InvalidTag:
            return None

    def is_authentic(self, stored: Record) -> bool:
        """Whether a record can be decrypted."""
        return self.decrypt(stored) is not None

    def check_id(self, folder: str, key_id: str) -> None:
        """Raises WrongKey unless this is the key that the manifest of an archive names."""
        if key_id != self.key_id:
            raise self._refusal(folder, is_archive_encrypted=bool(key_id))

    def check_copies(self, folder: str, paths: Iterable[str]) -> None:
        """Raises WrongKey if no base copy fits the key. A single one that does not is damaged or foreign."""
        found = {path: state for path in paths if (state := is_encrypted(path)) is not None}
        if self.key is None:
            fits = not all(found.values())
        else:
            fits = any(state and opens(path, self.key) for path, state in found.items())
        if found and not fits:
            raise self._refusal(folder, is_archive_encrypted=any(found.values()))

    def _refusal(self, folder: str, *, is_archive_encrypted: bool) -> WrongKey:
        if not is_archive_encrypted:
            return WrongKey(
                f"{folder}: the archive is not encrypted, so --archive-key-file does not fit; "
                f"encrypt it: etcd-pyutl backup rekey {folder} --new-archive-key-file FILE"
            )
        if self.key is None:
            return WrongKey(f"{folder}: the archive is encrypted; give its key with --archive-key-file FILE")
        return WrongKey(
            f"{folder}: the archive is encrypted with another key than that of --archive-key-file; "
            "give the file with the right one"
        )


def _head_of(record: Record) -> list[bytes]:
    return [_AUTHENTICATED.pack(record.index, record.term, record.time_ms, record.kind)]


def _derived(key: DataKey, purpose: bytes, size_bytes: int) -> bytes:
    """Return a key for one purpose, from which neither `key` nor those for other purposes follow."""
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    return HKDF(SHA256(), size_bytes, salt=None, info=purpose).derive(bytes.fromhex(key.to_hex()))
