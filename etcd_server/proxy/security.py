"""TLS on both sides of the gRPC proxy, from its flags."""

from __future__ import annotations

import logging
from functools import partial
from pathlib import Path

from etcd_client._tls.verifier import Verifier
from etcd_client.certificates.fields import blocks_of, parse
from etcd_server.config import tls
from etcd_server.config.settings import ConfigError
from etcd_server.proxy import endpoints
from etcd_server.proxy.flags import Values
from etcd_server.proxy.pool import Security
from etcd_server.runtime.tls.certificates import CLIENT_TLS, TlsUse, listener_use, warn_of_lacking_suites
from etcd_server.runtime.tls.generated_certificates import generated
from etcd_server.transport.grpc import Transport

log = logging.getLogger("etcd_server")

_TO_MEMBERS = ("cacert", "cert", "key", "insecure-skip-tls-verify")


def for_clients(values: Values, transport: Transport, url: str) -> list[TlsUse]:
    """The configuration of the listeners; none without TLS. url: of the listener. Raises ConfigError."""
    files = tls.TlsFiles(
        cert_file=values["cert-file"],
        key_file=values["key-file"],
        trusted_ca_file=values["trusted-ca-file"],
        crl_file=values["client-crl-file"],
        auto=values["auto-tls"],
    )
    protocols = tls.TlsProtocols(
        values["tls-min-version"], values["tls-max-version"], values["listen-cipher-suites"]
    )
    try:
        tls.check_protocols(protocols)
        tls.check_files(files, "", [url] if files.trusted_ca_file else [])
    except ValueError as error:
        raise ConfigError(str(error)) from None
    if files.crl_file and not files.trusted_ca_file:
        raise ConfigError("--client-crl-file needs --trusted-ca-file: clients show no certificate without it")
    if files.auto and not values["self-signed-cert-validity"]:
        raise ConfigError("--self-signed-cert-validity: expected at least 1 year")
    files = generated(files, values["data-dir"], "proxy", [url], values["self-signed-cert-validity"])
    if not files.is_given:
        return []
    warn_of_lacking_suites(protocols)
    return [listener_use(transport, CLIENT_TLS, files, protocols)]


def is_wanted_to_members(values: Values) -> bool:
    """Whether endpoints without a scheme get TLS."""
    return any(values[flag] for flag in _TO_MEMBERS)


def to_members(values: Values) -> Security:
    """The TLS settings for connections to members. Raises ConfigError."""
    if bool(values["cert"]) != bool(values["key"]):
        raise ConfigError("--cert, --key: expected both or none")
    if values["insecure-skip-tls-verify"]:
        log.warning("--insecure-skip-tls-verify: any host can pose as a member; use it only for tests")
    if is_wanted_to_members(values):
        _verifier(values)
    srv = endpoints.srv_of(values)
    return Security(partial(_verifier, values), srv.server_name if srv else None)


def _verifier(values: Values) -> Verifier:
    """The files are read for each connection, so renewed ones need no restart."""
    ca_file, path, insecure = values["cacert"], values["cert"], values["insecure-skip-tls-verify"]
    verifier = endpoints.trusting("cacert", ca_file, insecure=insecure)
    if not path:
        return verifier
    try:
        verifier.present(path, values["key"])
        name = parse(blocks_of(Path(path).read_bytes())[0]).common_name
    except (OSError, ValueError, IndexError) as error:
        raise ConfigError(f"--cert, --key: cannot load {path} and {values['key']}: {error}") from None
    if name:
        risk = "members would take each client without a token for this user"
        raise ConfigError(f'--cert: {path} has the common name "{name}", expected none: {risk}')
    return verifier
