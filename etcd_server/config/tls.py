"""The settings of TLS: their groups, and etcd's checks that need no file.

Sources: etcd server/embed/{config,etcd}.go, client/pkg/transport/listener.go, client/pkg/tlsutil.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

VERSIONS = ("TLS1.2", "TLS1.3")
LACKING_SUITES = frozenset(
    f"TLS_{exchange}_WITH_{cipher}"
    for exchange, ciphers in {
        "RSA": ("3DES_EDE_CBC_SHA", "AES_128_GCM_SHA256", "AES_256_GCM_SHA384"),
        "ECDHE_RSA": ("3DES_EDE_CBC_SHA",),
        "ECDHE_ECDSA": (),
    }.items()
    for cipher in (*ciphers, "RC4_128_SHA", "AES_128_CBC_SHA", "AES_256_CBC_SHA", "AES_128_CBC_SHA256")
)
"""The cipher suites that Go knows and the wire does not have: those without forward secrecy or AEAD."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The files for the ports of clients, or for those of members. An empty path: not given."""

    cert_file: str = ""
    key_file: str = ""
    client_cert_file: str = ""
    """Certificate for connections that this member opens; by default cert_file."""
    client_key_file: str = ""
    client_cert_auth: bool = False
    trusted_ca_file: str = ""
    crl_file: str = ""
    allowed_common_names: tuple[str, ...] = ()
    allowed_hostnames: tuple[str, ...] = ()
    skip_address_check: bool = True
    """Whether a certificate may be used from addresses that are not in it."""
    auto: bool = False
    """Generate a certificate if none is given."""
    server_name: str = ""
    """What the certificates of other members must be valid for, instead of their hosts."""

    @property
    def is_given(self) -> bool:
        return bool(self.cert_file or self.key_file)

    @property
    def requires_certificate(self) -> bool:
        """Whether the other side needs a certificate."""
        return self.client_cert_auth or bool(self.trusted_ca_file)


@dataclass(frozen=True, slots=True)
class TlsProtocols:
    """What TLS may use. An empty maximum is the highest version."""

    min_version: str = "TLS1.2"
    max_version: str = ""
    cipher_suites: tuple[str, ...] = ()


CLIENT_FLAGS = {
    "cert-file": "cert_file",
    "key-file": "key_file",
    "client-cert-file": "client_cert_file",
    "client-key-file": "client_key_file",
    "client-cert-auth": "client_cert_auth",
    "trusted-ca-file": "trusted_ca_file",
    "client-crl-file": "crl_file",
    "client-cert-allowed-hostname": "allowed_hostnames",
    "auto-tls": "auto",
}
PEER_FLAGS = {
    "peer-cert-file": "cert_file",
    "peer-key-file": "key_file",
    "peer-client-cert-file": "client_cert_file",
    "peer-client-key-file": "client_key_file",
    "peer-client-cert-auth": "client_cert_auth",
    "peer-trusted-ca-file": "trusted_ca_file",
    "peer-crl-file": "crl_file",
    "peer-cert-allowed-cn": "allowed_common_names",
    "peer-cert-allowed-hostname": "allowed_hostnames",
    "peer-skip-client-san-verification": "skip_address_check",
    "peer-auto-tls": "auto",
}
PROTOCOL_FLAGS = {
    "tls-min-version": "min_version",
    "tls-max-version": "max_version",
    "cipher-suites": "cipher_suites",
}
GROUPED_FLAGS = frozenset({*CLIENT_FLAGS, *PEER_FLAGS, *PROTOCOL_FLAGS})
"""The flags whose values are in one of the groups, not in a field of their own."""


def groups(values: Mapping[str, Any]) -> dict[str, TlsFiles | TlsProtocols]:
    """The groups as fields of `Config`, from the values of all flags."""

    def pick(flags: Mapping[str, str]) -> dict[str, Any]:
        return {field: values[flag] for flag, field in flags.items()}

    # Anyone can get a certificate of a public CA for a host of their own, and DNS can be forged.
    is_public = not values["peer-trusted-ca-file"] and not values["peer-auto-tls"]
    return {
        "client_tls": TlsFiles(**pick(CLIENT_FLAGS)),
        "peer_tls": TlsFiles(**pick(PEER_FLAGS), server_name=values["discovery-srv"] if is_public else ""),
        "tls_protocols": TlsProtocols(**pick(PROTOCOL_FLAGS)),
    }


def check_protocols(protocols: TlsProtocols) -> None:
    """Raises ValueError, with etcd's text."""
    for version in (protocols.min_version, protocols.max_version):
        if version and version not in VERSIONS:
            raise ValueError(f'unexpected TLS version "{version}" (must be one of: {", ".join(VERSIONS)})')
    if protocols.max_version and protocols.min_version > protocols.max_version:
        versions = (
            f"min version ({protocols.min_version}) is greater than max version ({protocols.max_version})"
        )
        raise ValueError(versions)
    if protocols.min_version == "TLS1.3" and protocols.cipher_suites:
        raise ValueError("cipher suites cannot be configured when only TLS1.3 is enabled")


def check_files(files: TlsFiles, prefix: str, secure_urls: Iterable[str]) -> None:
    """Whether what `secure_urls` need is given. Raises ValueError.

    prefix: of the flags, "" or "peer-".
    """
    key, certificate = files.key_file, files.cert_file
    for url in secure_urls:
        if not files.is_given and not files.auto:
            raise ValueError(
                f"TLS key/cert (--{prefix}cert-file, --{prefix}key-file) must be provided for "
                f"{'peer' if prefix else 'client'} url {url} with HTTPS scheme"
            )
    if bool(key) != bool(certificate):
        raise ValueError(
            f"--{prefix}cert-file, --{prefix}key-file: KeyFile and CertFile must both be present"
            f"[key: {key}, cert: {certificate}]"
        )
    key, certificate = files.client_key_file, files.client_cert_file
    if bool(key) != bool(certificate):
        raise ValueError(
            f"--{prefix}client-cert-file, --{prefix}client-key-file: ClientKeyFile and ClientCertFile must "
            f"both be present or both absent[key: {key}, cert: {certificate}]"
        )
    if files.allowed_common_names and files.allowed_hostnames:
        raise ValueError(
            f"--{prefix}cert-allowed-cn, --{prefix}cert-allowed-hostname: AllowedCNs and AllowedHostnames "
            f"are mutually exclusive (cns={','.join(files.allowed_common_names)}, "
            f"hostnames={','.join(files.allowed_hostnames)})"
        )


def unprotected(files: TlsFiles, prefix: str, urls: Iterable[str]) -> list[tuple[str, str]]:
    """(message, URL) for each of `urls`, which have no TLS, that the settings of TLS do not protect."""
    auth_flag = f"--{prefix}client-cert-auth"
    found = []
    for url in urls:
        if files.is_given:
            text = "scheme is http or unix while key and cert files are present; ignoring key and cert files"
            found.append((text, url))
        if files.client_cert_auth:
            text = (
                f"scheme is http or unix while {auth_flag} is enabled; ignoring client cert auth for this URL"
            )
            found.append((text, url))
    return found
