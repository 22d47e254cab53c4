"""Makes the standard contexts of `ssl` for clients, and reads their files.

Invariant: each context requires a certificate and checks the host name, except that of `unverified`.
"""

from __future__ import annotations

import os
import re
import ssl
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from asn1crypto import pem, x509

from etcd_client.certificates.fields import Certificate, blocks_of, readable

_HASHED_NAME = re.compile(r"[0-9a-f]{8}\.\d+")
_POLICY_CHECK = 0x80
"""X509_V_FLAG_POLICY_CHECK. Without it, OpenSSL ignores the policy constraints of a CA."""


def trusting_the_system() -> ssl.SSLContext:
    context = _verifying()
    context.load_default_certs()
    return context


def trusting(certificates: Iterable[Certificate]) -> ssl.SSLContext:
    """Return a context that trusts these CAs and single certificates, and no others."""
    context = _without_the_system(_verifying())
    for certificate in certificates:
        # OpenSSL would take this one for a CA although it lacks CA:TRUE.
        poses_as_authority = certificate.has_key_cert_sign and not certificate.is_authority
        # OpenSSL would add a weak CA to the client's own chain, and then refuse to send that.
        if not poses_as_authority and not certificate.weakness:
            with suppress(ssl.SSLError):  # As in Go, an unreadable one does not spoil the others.
                context.load_verify_locations(cadata=certificate.der)
    return context


def pinning(paths: Sequence[Sequence[Certificate]]) -> ssl.SSLContext:
    """Return a context that trusts only the last certificate of each path, whatever its key usages.

    OpenSSL prefers the CAs in between to those that a server sends.
    """
    context = _without_the_system(_verifying())
    settings = x509.CertificateAux({"trust": ["server_auth"]}).dump()
    blocks = [pem.armor("TRUSTED CERTIFICATE", path[-1].der + settings) for path in paths]
    if between := [ca for path in paths for ca in path[1:-1]]:
        context.verify_flags &= ~ssl.VERIFY_X509_PARTIAL_CHAIN  # With it, these would be trusted too.
        blocks += [pem.armor("CERTIFICATE", ca.der) for ca in between]
    with _as_file(b"".join(blocks)) as path:
        context.load_verify_locations(path)
    return context


def unverified() -> ssl.SSLContext:
    """Return a context that accepts any server."""
    context = _without_the_system(_verifying())
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _verifying() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.hostname_checks_common_name = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | _POLICY_CHECK
    context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_2)
    context.options |= ssl.OP_NO_RENEGOTIATION
    return context


def _without_the_system(context: ssl.SSLContext) -> ssl.SSLContext:
    """Keep truststore from adding the system's CAs. Once injected, it wraps each standard context."""
    if (standard := getattr(context, "_ctx", None)) is not None:
        vars(context).update(wrap_socket=standard.wrap_socket, wrap_bio=standard.wrap_bio)
        standard.sslobject_class = ssl.SSLObject
    return context


def adapt_to_patch(context: ssl.SSLContext) -> ssl.SSLContext:
    """Make a context usable if gevent or eventlet has patched `ssl` since it was made, and return it.

    Their subclasses add no state, so all its settings stay. A new context would need the key file, which a
    worker that has dropped its privileges may be unable to read.
    """
    patched = ssl.SSLContext
    if patched.__module__.startswith(("gevent.", "eventlet.")) and type(context) in patched.__bases__:
        context.__class__ = patched
    return context


def present(context: ssl.SSLContext, certificate: str, key: str, issuers: Iterable[Certificate] = ()) -> None:
    """Load the client's certificate. Raises ValueError with the file and the reason.

    issuers: complete the chain if the file has none, as OpenSSL does with the CAs that a context trusts.
    """
    _check_file("certificate", certificate)
    _check_file("key", key)
    try:
        context.load_cert_chain(certificate, key, password=_no_password)
        if issuers and len(own := _certificates_in(certificate)) == 1:
            chain = [pem.armor("CERTIFICATE", link.der) for link in _completed(own[0], list(issuers))]
            with _as_file(b"".join(chain)) as path:
                context.load_cert_chain(path, key, password=_no_password)
    except (OSError, _EncryptedKey) as error:
        if getattr(error, "reason", None) == "KEY_VALUES_MISMATCH":
            raise ValueError(f"the key {key} does not belong to the certificate {certificate}") from error
        raise ValueError(
            f"certificate and key {certificate}, {key}: {_reason(error, certificate)}"
        ) from error
    # Newer versions of OpenSSL load these, and each server would then refuse the handshake.
    for link in _certificates_in(certificate):
        if link.weakness and link.hash_name in ("md2", "md5", "sha1"):
            raise ValueError(f"{certificate}: the certificate {link.title} {link.weakness}")


def _certificates_in(path: str) -> list[Certificate]:
    with suppress(OSError, ValueError):
        return list(readable(blocks_of(Path(path).read_bytes())))
    return []


def _completed(leaf: Certificate, known: list[Certificate]) -> list[Certificate]:
    """Return the certificate and the intermediate CAs that its names lead to."""
    usable = [ca for ca in known if ca.is_authority and ca.subject != ca.issuer and not ca.weakness]
    chain = [leaf]
    for link in chain:
        chain.extend(ca for ca in usable if ca.subject == link.issuer and ca not in chain)
    return chain


class _EncryptedKey(Exception):
    """OpenSSL has asked for a passphrase."""


def _no_password() -> str:
    raise _EncryptedKey


def _reason(error: OSError | _EncryptedKey, certificate: str) -> str:
    """Say why a certificate and its key cannot be loaded, where OpenSSL names a constant or nothing."""
    if isinstance(error, _EncryptedKey):
        return "the key is encrypted; expected one without a passphrase"
    if not isinstance(error, ssl.SSLError):
        return str(error.strerror)
    for link in _certificates_in(certificate):
        if link.weakness:
            return f"the certificate {link.title} {link.weakness}"
    return "expected PEM"


def read_ca_file(path: str) -> list[Certificate]:
    """Raises ValueError with the file and the reason unless one certificate can be read."""
    _check_file("CA file", path)
    if found := _certificates_in(path):
        return found
    raise ValueError(f"CA file {path}: expected PEM")


def system_ca_files() -> list[Path]:
    """Return the files in which OpenSSL finds the system's CAs: its bundle, and those of hashed folders."""
    defaults = ssl.get_default_verify_paths()
    paths = [Path(defaults.cafile)] if defaults.cafile else []
    folders = os.environ.get(defaults.openssl_capath_env, defaults.openssl_capath)
    for folder in filter(None, folders.split(os.pathsep)):
        paths += sorted(path for path in Path(folder).glob("*.*") if _HASHED_NAME.fullmatch(path.name))
    return paths


def read_system_cas() -> list[bytes]:
    """Return the CAs of the system in DER, each once. As in OpenSSL, an unusable file is skipped."""
    found = []
    for path in system_ca_files():
        with suppress(OSError, ValueError):
            found += blocks_of(path.read_bytes())
    return list(dict.fromkeys(found))


def _check_file(what: str, path: str) -> None:
    """Raises ValueError if a file cannot be opened. OpenSSL reports that without the file's name."""
    try:
        open(path, "rb").close()
    except OSError as error:
        raise ValueError(f"{what} {path}: {error.strerror}") from error


@contextmanager
def _as_file(content: bytes) -> Iterator[str]:
    """Yield a path with this content, for what `ssl` reads only from files."""
    if hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd"):  # A container may have no /tmp.
        with open(os.memfd_create("certificates"), "wb") as file:
            file.write(content)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "certificates.pem")
            path.write_bytes(content)
            yield str(path)
