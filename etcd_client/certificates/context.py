"""A context of `ssl` for clients that accepts the servers that Go accepts.

`ssl` cannot be given other rules than OpenSSL's. So its check is off, and `chain.verify` is a part of
each handshake instead.

Invariant: no byte is written to a connection, or read from it, before the server has been verified. That
holds for sockets and for asyncio, and also if the handshake is not begun by a call of `do_handshake`.
A server that is refused does not get the client's certificate either.
"""

from __future__ import annotations

import _ssl
import os
import re
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, cast

from etcd_client.certificates.chain import refusal, verify
from etcd_client.certificates.fields import Certificate, blocks_of, readable

_HANDSHAKE, _LAST_OF_THE_SERVER = 22, (14, 20)
"""The type of a record, and those of ServerHelloDone (TLS 1.2) and Finished."""
_HASHED_NAME = re.compile(r"[0-9a-f]{8}\.\d+")


class _Verified:
    """The part that sockets and objects for asyncio share."""

    context: Any
    server_hostname: Any
    _sslobj: Any
    _is_checked = _is_verified = False
    _refusal: Exception | None = None

    def do_handshake(self, *arguments: Any, **options: Any) -> None:
        try:
            super().do_handshake(*arguments, **options)  # type: ignore[misc]
            self.check_server()
        except ssl.SSLError as error:
            # In TLS 1.2 a server can refuse this client first. Its own fault is the one to report.
            if error.errno == ssl.SSL_ERROR_SSL and self._sslobj.get_unverified_chain():
                self.check_server()
            raise
        finally:
            if self._refusal is not None:
                self._withhold_output()
                raise self._refusal from None
        self._is_verified = True

    def check_server(self) -> None:
        """Once the server has sent its certificates."""
        if self._is_checked:
            return
        # This method is public from Python 3.13 on; the object below has it in every version used.
        sent = [each.public_bytes(_ssl.ENCODING_DER) for each in self._sslobj.get_unverified_chain() or ()]
        try:
            self.context.check(sent, self.server_hostname)
        except Exception as error:
            self._refusal = error
            self._withhold_output()
        self._is_checked = True

    def _withhold_output(self) -> None:
        raise NotImplementedError

    def _ensure_verified(self) -> None:
        if not self._is_verified and self._sslobj is not None:
            self.do_handshake()

    def read(self, *arguments: Any, **options: Any) -> Any:
        self._ensure_verified()
        return super().read(*arguments, **options)  # type: ignore[misc]

    def write(self, *arguments: Any, **options: Any) -> Any:
        self._ensure_verified()
        return super().write(*arguments, **options)  # type: ignore[misc]


class _Socket(_Verified, ssl.SSLSocket):
    def send(self, *arguments: Any, **options: Any) -> int:
        self._ensure_verified()
        return super().send(*arguments, **options)

    def _withhold_output(self) -> None:
        """OpenSSL is about to write to the descriptor. A shutdown would make that raise SIGPIPE."""
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), self.fileno(), inheritable=False)


class _Object(_Verified, ssl.SSLObject):
    outgoing: ssl.MemoryBIO

    def _withhold_output(self) -> None:
        self.outgoing.read()


def _check_early(
    connection: _Verified, direction: str, _: int, content: int, message: int, data: bytes
) -> None:
    """Called for each message. The check after the handshake would come after the client's certificate."""
    if direction == "read" and content == _HANDSHAKE and message in _LAST_OF_THE_SERVER:
        connection.check_server()


class VerifyingContext(ssl.SSLContext):
    """Used as `ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)`, but `getpeercert()` returns only the binary form,
    and a resumed session is refused if it has not kept the server's certificates.

    objection: called with the verified certificates of a server; a sentence refuses them.
    """

    sslsocket_class, sslobject_class = _Socket, _Object
    # It hides the setting of OpenSSL, which libraries would otherwise switch on again.
    verify_mode = ssl.CERT_REQUIRED

    def __new__(cls) -> VerifyingContext:
        return super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)

    def __init__(self) -> None:
        vars(_ssl._SSLContext)["check_hostname"].__set__(self, False)
        vars(_ssl._SSLContext)["verify_mode"].__set__(self, ssl.CERT_NONE)
        self.minimum_version = ssl.TLSVersion.TLSv1_2
        # A second handshake could bring another certificate, unseen.
        self.options |= ssl.OP_NO_RENEGOTIATION
        self.objection: Callable[[Sequence[Certificate]], str] = lambda certificates: ""
        self._trusted: dict[bytes, None] = {}

    @property
    def check_hostname(self) -> bool:
        """The name is checked whenever the certificates are."""
        return self.verify_mode != ssl.CERT_NONE

    @check_hostname.setter
    def check_hostname(self, _: bool) -> None:
        """urllib3 switches it off once pyOpenSSL is injected, and would then need `getpeercert()`."""

    def check(self, sent: Sequence[bytes], host: str | None) -> None:
        """Raises ssl.SSLCertVerificationError."""
        if self.verify_mode == ssl.CERT_NONE:
            return
        if sentence := self.objection(verify(sent, self._trusted, host or "", datetime.now(UTC))):
            raise refusal(sentence)

    def wrap_bio(self, incoming: Any, outgoing: Any, *arguments: Any, **options: Any) -> ssl.SSLObject:
        wrapped: Any = super().wrap_bio(incoming, outgoing, *arguments, **options)
        wrapped.outgoing = outgoing
        return cast(_Object, wrapped)

    def load_verify_locations(self, cafile: Any = None, capath: Any = None, cadata: Any = None) -> None:
        found = [] if capath is None else _in_folders(os.fsdecode(capath))
        if cafile is not None:
            found += _in_file(Path(os.fsdecode(cafile)).read_bytes())
        if cadata is not None:
            super().load_verify_locations(cadata=cadata)
            found += _in_file(cadata.encode()) if isinstance(cadata, str) else self.get_ca_certs(True)
        self._trusted |= dict.fromkeys(found)
        # From these, OpenSSL completes the chain of the client's own certificate.
        for each in readable(found):
            is_weak = each.weak_key or each.weak_signature
            if each.is_authority and each.subject != each.issuer and not is_weak:
                super().load_verify_locations(cadata=each.der)

    def set_default_verify_paths(self) -> None:
        paths = ssl.get_default_verify_paths()
        if paths.cafile is not None:
            with suppress(OSError):
                self._trusted |= dict.fromkeys(_in_file(Path(paths.cafile).read_bytes()))
        folders = os.environ.get(paths.openssl_capath_env, paths.openssl_capath)
        self._trusted |= dict.fromkeys(_in_folders(folders))

    def load_cert_chain(self, certfile: Any, keyfile: Any = None, password: Any = None) -> None:
        """The error for a weak certificate is a sentence with the cure, where OpenSSL names a constant."""
        self._msg_callback = _check_early
        try:
            super().load_cert_chain(certfile, keyfile, password)
        except ssl.SSLError as error:
            if error.args and re.search("too small|too weak", str(error.args[-1])):
                for each in readable(blocks_of(Path(certfile).read_bytes())):
                    if problem := each.weak_key or each.weak_signature:
                        raise ssl.SSLError(1, f"the certificate {each.title} {problem}") from error
            raise


def _in_file(pem: bytes) -> list[bytes]:
    """The certificates of a file. Raises ssl.SSLError unless one can be read."""
    with suppress(ValueError):
        if any(readable(found := blocks_of(pem))):
            return found
    raise ssl.SSLError(1, "expected a certificate in PEM")


def _in_folders(folders: str) -> list[bytes]:
    """Those in the files that `openssl rehash` has named. As in OpenSSL, an unusable file is skipped."""
    found = []
    for folder in filter(None, folders.split(os.pathsep)):
        for path in Path(folder).glob("*.*"):
            if _HASHED_NAME.fullmatch(path.name):
                with suppress(OSError, ValueError):
                    found += blocks_of(path.read_bytes())
    return found
