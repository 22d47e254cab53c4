"""https: whom the client trusts, and the certificate that it presents.

The files are read when the client is made, so that a missing or wrong one is named then and not at the
first call. They are read again when they change: the next call uses a connection with the new certificates.
Files that cannot be used (half written, a key that does not belong to the certificate) leave the former
ones in use.

Invariant: a certificate is always verified, its name included, unless the caller asked by name for the
opposite (`insecure_skip_verify`).
"""

from __future__ import annotations

import logging
import os
import ssl
from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcd_client._fork import ProcessLock

if TYPE_CHECKING:
    from etcd_client._tls.verifier import Verifier

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Tls:
    """The TLS settings of a client.

    ca_file: CAs (PEM) trusted instead of the system's. cert: `(certificate, key)`, PEM files. server_name:
    what the server's certificate must be for, instead of the host in its URL.
    """

    ca_file: str | None = None
    cert: tuple[str, str] | None = None
    server_name: str | None = None
    insecure_skip_verify: bool = False

    @property
    def files(self) -> tuple[str, ...]:
        return (*([self.ca_file] if self.ca_file is not None else []), *(self.cert or ()))

    def check_files(self) -> None:
        """Raises ValueError with the file and the reason if one cannot be used."""
        self.context()

    def context(self) -> ssl.SSLContext:
        """Return a standard context. Raises ValueError with the file and the reason if one cannot be used."""
        return verifier_of(self).context


def verifier_of(tls: Tls) -> Verifier:
    """Read the files. Raises ValueError with the file and the reason if one cannot be used."""
    from etcd_client._tls.verifier import Verifier  # A slow import, needed only for TLS.

    verifier = Verifier(tls.ca_file, insecure=tls.insecure_skip_verify)
    if tls.cert is not None:
        verifier.present(*tls.cert)
    return verifier


class LiveVerifier:
    """The verifier for new connections; a new one when the files have changed. Thread-safe."""

    def __init__(self, tls: Tls) -> None:
        """Raises ValueError for files that cannot be used."""
        self._tls = tls
        self._lock = ProcessLock()
        self._seen = _versions(tls.files)
        self._verifier = verifier_of(tls) if tls.files else None

    def current(self) -> Verifier:
        """The same object as long as no file changes."""
        with self._lock:
            seen = _versions(self._tls.files)
            if self._verifier is None:
                self._verifier = verifier_of(self._tls)
            elif seen != self._seen:
                self._seen = seen
                try:
                    self._verifier = verifier_of(self._tls)
                except ValueError as error:
                    logger.warning("%s; the former content stays in use", error)
            return self._verifier


def _versions(files: tuple[str, ...]) -> tuple[object, ...]:
    """What differs when a file is replaced or written; None for a file that is not there."""
    found: list[object] = []
    for path in files:
        try:
            status = os.stat(path)
        except OSError:
            found.append(None)
        else:
            found.append((status.st_ino, status.st_size, status.st_mtime_ns))
    return tuple(found)
