"""Opens the sealed values of a live configuration. Invariant: the program never gets sealed text."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from os import PathLike

from etcd_client._tools.sealed_text import has_sealed_text, parse
from etcd_client.errors import SealError
from etcd_client.types import to_bytes
from etcd_common.display import printable

logger = logging.getLogger("etcd_client.live")


class LiveOpener:
    """Opens one state after the other, and each value only once. Raises InputError for a bad key file."""

    def __init__(self, key_file: str | PathLike[str] | None) -> None:
        self._keyring = None
        if key_file is not None:
            from etcd_client.sealing import Keyring  # `cryptography` takes 9 MiB.

            self._keyring = Keyring(key_file)
        self._stored: Mapping[str, str] = {}
        self._secrets: dict[str, str | None] = {}

    def opened(
        self, stored: dict[str, str], in_force: Mapping[str, str], name_of: Callable[[str], bytes | None]
    ) -> dict[str, str]:
        """Returns the values for the program. Raises SealError.

        name_of: gives a key's name in the store; None for the local copy, whose names were checked before.
        """
        known = self._stored
        secrets = {key: each for key, each in self._secrets.items() if stored.get(key) == known[key]}
        for key in [key for key, value in stored.items() if known.get(key) is not value]:
            if key not in secrets and has_sealed_text(value := to_bytes(stored[key])):
                secrets[key] = self._open(key, name_of(key), value, is_in_use=key in in_force)
        self._stored, self._secrets = stored, secrets
        if not secrets:
            return stored
        return {key: value for key, value in {**stored, **secrets}.items() if value is not None}

    def _open(self, key: str, name: bytes | None, value: bytes, *, is_in_use: bool) -> str | None:
        """Returns the secret; None for a key that a program without a key file may not need."""
        if self._keyring is not None:
            secret = self._keyring.open(name or parse(None, value).name, value)
            return secret.decode("utf-8", "surrogateescape")
        text = f"{printable(name or key)} is sealed: give key_file"
        if is_in_use:
            raise SealError(text)
        logger.warning("%s; the key is left out", text)
        return None
