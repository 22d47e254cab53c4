"""Generates the certificates of --auto-tls and --peer-auto-tls at the first start.

They are in DATA-DIR/fixtures, where etcd has them (client/pkg/transport, `SelfCert`). An expired one is
replaced; etcd keeps it.
"""

from __future__ import annotations

import ipaddress
import logging
import os
from collections.abc import Iterable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_server.config import flag_values
from etcd_server.config.settings import Config, ConfigError
from etcd_server.config.tls import TlsFiles
from etcd_server.storage.directory.ownership import explained

if TYPE_CHECKING:
    from cryptography import x509

log = logging.getLogger("etcd_server")

DAYS_PER_YEAR = 365


def with_generated(config: Config) -> Config:
    """The settings with the paths of generated certificates. Raises ConfigError."""
    client_urls = (*config.listen_client_urls, *config.listen_client_http_urls, *config.listen_metrics_urls)
    data_dir, years = config.data_dir, config.self_signed_cert_validity
    return replace(
        config,
        client_tls=generated(config.client_tls, data_dir, "client", client_urls, years),
        peer_tls=_without_checks(
            generated(config.peer_tls, data_dir, "peer", config.listen_peer_urls, years)
        ),
    )


def _without_checks(files: TlsFiles) -> TlsFiles:
    """The TLS files without the checks that generated certificates cannot pass.

    No CA has issued generated certificates, so etcd asks its peers for none (`PeerSelfCert`).

    The checks stay where members can pass them: with a certificate of their own for outgoing connections, or
    if the generated ones have been put into the trusted file.
    """
    if not files.auto or not files.requires_certificate or files.client_cert_file or _is_pinned(files):
        return files
    log.warning(
        "--peer-auto-tls does not identify members: ignoring --peer-client-cert-auth, "
        "--peer-trusted-ca-file, --peer-crl-file and --peer-cert-allowed-*"
    )
    return TlsFiles(cert_file=files.cert_file, key_file=files.key_file, auto=True)


def _is_pinned(files: TlsFiles) -> bool:
    """Whether the trusted file has generated certificates. Raises ConfigError."""
    if not files.trusted_ca_file:
        return False
    from etcd_client.certificates.fields import (  # Most members never import the client.
        blocks_of,
        parse,
        readable,
    )

    try:
        own, trusted = (
            blocks_of(Path(path).read_bytes()) for path in (files.cert_file, files.trusted_ca_file)
        )
        return parse(own[0]).subject in {each.subject for each in readable(trusted) if not each.is_authority}
    except OSError as error:
        raise ConfigError(f"cannot read {error.filename}: {explained(error, error.filename)}") from None
    except ValueError as error:
        raise ConfigError(f"{files.trusted_ca_file}: {error}") from None


def generated(files: TlsFiles, data_dir: str, kind: str, urls: Iterable[str], years: int) -> TlsFiles:
    """`files`, with a certificate for `urls` if they ask for one. kind: its folder. Raises ConfigError."""
    if not files.auto:
        return files
    if files.is_given:
        log.warning(f"ignoring {kind} auto TLS since certs given")
        return replace(files, auto=False)
    folder = os.path.join(os.path.abspath(data_dir), "fixtures", kind)
    certificate, key = os.path.join(folder, "cert.pem"), os.path.join(folder, "key.pem")
    hosts = sorted({flag_values.host(url) for url in urls if not flag_values.is_socket_path(url)})
    try:
        if not _is_usable(certificate, key):
            for path in (data_dir, os.path.dirname(folder), folder):
                os.makedirs(path, mode=0o700, exist_ok=True)
            _generate(certificate, key, hosts, years * DAYS_PER_YEAR)
            log.warning("generated a TLS certificate", extra={"path": certificate, "hosts": hosts})
    except OSError as error:
        raise ConfigError(f"cannot create a TLS certificate in {folder}: {error.strerror}") from error
    return replace(files, cert_file=certificate, key_file=key)


def _is_usable(certificate: str, key: str) -> bool:
    from cryptography import x509

    if not os.path.exists(key):
        return False
    try:
        with open(certificate, "rb") as file:
            found = x509.load_pem_x509_certificate(file.read())
    except (FileNotFoundError, ValueError):
        return False
    return found.not_valid_after_utc > datetime.now(UTC)


def _generate(certificate_path: str, key_path: str, hosts: Iterable[str], days: int) -> None:
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "etcd")])
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
            critical=False,
        )
        .add_extension(x509.SubjectAlternativeName([_host_name(host) for host in hosts]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    for path, content in (
        (key_path, pem),
        (certificate_path, certificate.public_bytes(serialization.Encoding.PEM)),
    ):
        # A new file, as the mode of an existing one would stay.
        new = f"{path}.new"
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            file.write(content)
        os.replace(new, path)


def _host_name(host: str) -> x509.GeneralName:
    from cryptography import x509

    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
