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
import threading
from dataclasses import dataclass

from etcd_common.textfiles import TextError, refuse_wide

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Tls:
    """ca_file: CAs (PEM) trusted instead of the system's. cert: `(certificate, key)`, PEM files.
    server_name: what the server's certificate must be for, instead of the host in its URL.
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
        """For new connections. Raises ValueError with the file and the reason if one cannot be used."""
        from etcd_client.certificates.context import VerifyingContext  # A slow import, needed only for TLS.

        context = VerifyingContext()
        if self.insecure_skip_verify:
            context.verify_mode = ssl.CERT_NONE
        elif self.ca_file is None:
            context.load_default_certs()
        if self.ca_file is not None:
            _check_file("CA file", self.ca_file)
            try:
                context.load_verify_locations(self.ca_file)
            except OSError as error:
                raise ValueError(_file_problem("CA file", self.ca_file, error)) from error
        if self.cert is not None:
            _load_certificate(context, *self.cert)
        return context


class LiveContext:
    """The context for new connections; a new one when the files have changed. Thread-safe."""

    def __init__(self, tls: Tls) -> None:
        """Raises ValueError for files that cannot be used."""
        self._tls = tls
        self._lock = threading.Lock()
        self._seen = _versions(tls.files)
        self._context = tls.context() if tls.files else None

    def current(self) -> ssl.SSLContext:
        """The same object as long as no file changes."""
        with self._lock:
            seen = _versions(self._tls.files)
            if self._context is None:
                self._context = self._tls.context()
            elif seen != self._seen:
                self._seen = seen
                try:
                    self._context = self._tls.context()
                except ValueError as error:
                    logger.warning("%s; the former content stays in use", error)
            return self._context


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


def _check_file(what: str, path: str) -> None:
    """Raises ValueError for the faults that OpenSSL reports without the file or without the cause."""
    try:
        with open(path, "rb") as file:
            if file.seekable():  # a pipe can be read only once
                refuse_wide(file.read(4))
    except OSError as error:
        raise ValueError(_file_problem(what, path, error)) from error
    except TextError as error:
        raise ValueError(f"{what} {path}: {error}") from None


def _load_certificate(context: ssl.SSLContext, certificate: str, key: str) -> None:
    _check_file("certificate", certificate)
    _check_file("key", key)
    try:
        context.load_cert_chain(certificate, key, password=_no_password)
    except OSError as error:
        if getattr(error, "reason", None) == "KEY_VALUES_MISMATCH":
            raise ValueError(f"the key {key} does not belong to the certificate {certificate}") from error
        raise ValueError(_file_problem("certificate and key", f"{certificate}, {key}", error)) from error


def _no_password() -> str:
    raise ssl.SSLError(1, "the key is encrypted; expected one without a passphrase")


def _file_problem(what: str, path: str, error: OSError) -> str:
    """Only ssl's own errors are about the content; they rarely say more than that it is not PEM."""
    if not isinstance(error, ssl.SSLError):
        return f"{what} {path}: {error.strerror}"
    is_explained = "encrypted" in str(error.strerror) or "issue it again" in str(error.strerror)
    reason = error.strerror if is_explained else "expected PEM"
    return f"{what} {path}: {reason}"
