"""Loads the files of TLS into the wire, and loads them again when they change.

A thread looks for changes once a second, and at once on SIGHUP. New connections use the new files, open ones
continue. While a file is missing or invalid, the former configuration stays in force; one line in the log
names the file. (etcd reads only certificates and keys again, not CAs.)
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from etcd_server.config.flag_values import is_tls
from etcd_server.config.settings import Config, ConfigError
from etcd_server.config.tls import LACKING_SUITES, TlsFiles, TlsProtocols
from etcd_server.runtime.reports import Post, start_thread
from etcd_server.storage.directory.ownership import explained
from etcd_server.transport.grpc import Transport, WireError

log = logging.getLogger("etcd_server")

LOOK_INTERVAL_S = 1.0
DAY_S = 86_400.0
WARNING_S = 30 * DAY_S
"""How long before the end of a certificate the log warns."""

CLIENT_TLS, PEER_TLS = "client", "peer"
"""Names of the configurations in the wire."""

State = tuple[tuple[int, int, int] | None, ...]
"""Inode, size in bytes and time of the last change in ns of each file; None for one that cannot be read."""


@dataclass(slots=True)
class TlsUse:
    """One configuration of the wire, with the files that it needs."""

    files: Mapping[str, str]
    """{argument of the wire: path}."""
    configure: Callable[..., None]
    """Passes the contents to the wire. Raises WireError, whose text begins with the name of an argument."""
    trusts_system: bool = False
    """Whether the system's CAs take the place of a file `ca`."""
    loaded: State = ()
    failed: State = ()
    is_reported: bool = False

    def state(self) -> State:
        paths = list(self.files.values())
        if self.trusts_system:
            from etcd_client._tls.contexts import system_ca_files  # slow to import, and rarely needed

            paths += map(str, system_ca_files())
        return tuple(map(_state, paths))

    def load(self) -> None:
        """Read the TLS files, and pass them to the wire. Raises ConfigError, which names the file."""
        contents = {"ca": _system_authorities()} if self.trusts_system else {}
        for argument, path in self.files.items():
            try:
                with open(path, "rb") as file:
                    contents[argument] = file.read()
            except OSError as error:
                raise ConfigError(f"cannot read {path}: {explained(error, path)}") from None
        try:
            self.configure(**contents)
        except WireError as error:
            argument, _, text = str(error).partition(": ")
            where = self.files.get(argument) or f"--{_FLAGS.get(argument, argument)}"
            raise ConfigError(f"{where}: {text}") from None


_FLAGS = {
    "ca": "trusted-ca-file or --peer-trusted-ca-file is not given, and the system's CAs cannot be used",
    "min_version": "tls-min-version",
    "max_version": "tls-max-version",
    "cipher_suites": "cipher-suites",
    "server_name": "discovery-srv",
    "allowed_hostnames": "client-cert-allowed-hostname, --peer-cert-allowed-hostname",
}


def _state(path: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns


def uses(config: Config, transport: Transport) -> list[TlsUse]:
    """The configurations that a member needs."""
    found = []
    client_urls = (*config.listen_client_urls, *config.listen_client_http_urls, *config.listen_metrics_urls)
    for name, files, urls in (
        (CLIENT_TLS, config.client_tls, client_urls),
        (PEER_TLS, config.peer_tls, config.listen_peer_urls),
    ):
        if any(map(is_tls, urls)):
            found.append(listener_use(transport, name, files, config.tls_protocols))
    if config.peer_tls.is_given or "https://" in config.initial_cluster:
        arguments = _arguments(config.tls_protocols) | {"server_name": config.peer_tls.server_name or None}
        if not config.peer_tls.auto:
            arguments |= _allowed_names(config.peer_tls)
        configure = partial(transport.configure_client_tls, **arguments)
        files = config.peer_tls
        found.append(TlsUse(outgoing_files(files), configure, not files.auto and not files.trusted_ca_file))
    if found:
        warn_of_lacking_suites(config.tls_protocols)
    return found


def warn_of_lacking_suites(protocols: TlsProtocols) -> None:
    """Log one line for the suites of a list that are left out."""
    lacking = [name for name in protocols.cipher_suites if name in LACKING_SUITES]
    if 0 < len(lacking) < len(protocols.cipher_suites):
        log.warning("ignoring cipher suites that are not supported", extra={"cipher-suites": lacking})


def listener_use(transport: Transport, name: str, files: TlsFiles, protocols: TlsProtocols) -> TlsUse:
    """The configuration `name` of listeners."""
    configure = partial(
        transport.configure_tls,
        name,
        **_arguments(protocols),
        **_allowed_names(files),
        check_address=not files.skip_address_check,
    )
    return TlsUse(_listener_files(files), configure, files.requires_certificate and not files.trusted_ca_file)


def _allowed_names(files: TlsFiles) -> dict[str, Any]:
    return {
        "allowed_common_names": list(files.allowed_common_names),
        "allowed_hostnames": list(files.allowed_hostnames),
    }


def _arguments(protocols: TlsProtocols) -> dict[str, Any]:
    # If none is left, the wire refuses the list and names its suites; an empty one would allow them all.
    suites = [name for name in protocols.cipher_suites if name not in LACKING_SUITES]
    return {
        "min_version": protocols.min_version,
        "max_version": protocols.max_version,
        "cipher_suites": suites or list(protocols.cipher_suites),
    }


def _listener_files(files: TlsFiles) -> dict[str, str]:
    ca = files.trusted_ca_file if files.requires_certificate else ""
    found = {"certificate": files.cert_file, "key": files.key_file, "ca": ca, "crl": files.crl_file}
    return {argument: path for argument, path in found.items() if path}


def outgoing_files(files: TlsFiles) -> dict[str, str]:
    """The files for connections to other members, by argument of the wire."""
    found = {
        "certificate": files.client_cert_file or files.cert_file,
        "key": files.client_key_file or files.key_file,
        # Generated certificates have no common authority: they encrypt, but do not identify.
        "ca": "" if files.auto else files.trusted_ca_file,
        "crl": files.crl_file,
    }
    return {argument: path for argument, path in found.items() if path}


def _system_authorities() -> bytes:
    """Return the CA certificates that OpenSSL trusts on this machine, as PEM text.

    If there are none, the result is empty, and the server's TLS layer will refuse it.
    """
    import ssl  # both are slow to import, and rarely needed

    from etcd_client._tls.contexts import read_system_cas

    return "".join(map(ssl.DER_cert_to_PEM_cert, read_system_cas())).encode()


@dataclass(slots=True)
class Expiry:
    """When a certificate expires."""

    unix_s: float
    warned_unix_s: float = 0.0


@dataclass(slots=True)
class Certificates:
    """The files of TLS of one member."""

    uses: Sequence[TlsUse]
    _wake: threading.Event = field(default_factory=threading.Event)
    _is_closing: bool = False
    _is_forced: bool = False
    _expiries: dict[str, Expiry] = field(default_factory=dict)
    _thread: threading.Thread | None = None

    def load(self) -> None:
        """Load all files for the first time. Raises ConfigError."""
        for use in self.uses:
            use.loaded = use.state()
            use.load()

    def follow(self, post: Post) -> None:
        """Start the thread that looks for changes."""
        if self.uses:
            self._thread = start_thread("certificates", self._run, post)

    def reload(self) -> None:
        """Load all files again soon, changed or not."""
        self._is_forced = True
        self._wake.set()

    def close(self, grace_s: float) -> None:
        self._is_closing = True
        self._wake.set()
        if self._thread is not None:
            self._thread.join(grace_s)

    def days_left(self) -> dict[tuple[str, ...], float]:
        """Days until each certificate expires, by the path of its file."""
        now_s = time.time()
        return {(path,): (expiry.unix_s - now_s) / DAY_S for path, expiry in self._expiries.copy().items()}

    def _run(self) -> None:
        self._read_expiries()
        while not self._is_closing:
            self._warn(time.time())
            self._wake.wait(LOOK_INTERVAL_S)
            self._wake.clear()
            forced, self._is_forced = self._is_forced, False
            self.look(forced=forced)

    def look(self, *, forced: bool = False) -> None:
        """Load the files that have changed; all of them if `forced`."""
        changed = False
        for use in self.uses:
            state = use.state()
            if not forced and state == use.loaded:
                continue
            if not forced and state == use.failed and use.is_reported:
                continue
            try:
                use.load()
            except ConfigError as error:
                # A certificate and its key are replaced one after the other: report only what stays wrong.
                if forced or state == use.failed:
                    use.is_reported = True
                    log.warning(
                        "a TLS file is invalid; the former one stays in force", extra={"error": str(error)}
                    )
                else:
                    use.is_reported = False
                use.failed = state
                continue
            use.loaded, use.failed = state, ()
            changed = True
            log.info("loaded TLS files", extra={"files": sorted(set(use.files.values()))})
        if changed:
            self._read_expiries()

    def _read_expiries(self) -> None:
        """Read when they expire: the first certificate of a chain, the last of several CAs."""
        found = {}
        for use in self.uses:
            for argument, choose in (("certificate", min), ("ca", max)):
                path = use.files.get(argument)
                if path is not None and (unix_s := _expiry(path, choose)) is not None:
                    known = self._expiries.get(path)
                    found[path] = known if known and known.unix_s == unix_s else Expiry(unix_s)
        self._expiries = found

    def _warn(self, now_s: float) -> None:
        """Warn once a day of certificates that expire soon."""
        for path, expiry in self._expiries.items():
            if expiry.unix_s - now_s < WARNING_S and now_s - expiry.warned_unix_s >= DAY_S:
                expiry.warned_unix_s = now_s
                days = (expiry.unix_s - now_s) / DAY_S
                text = "a TLS certificate expires soon" if days > 0 else "a TLS certificate has expired"
                log.warning(text, extra={"path": path, "days-left": round(days, 1)})


def _expiry(path: str, choose: Callable[[Sequence[float]], float]) -> float | None:
    """When the certificates of a file expire, as Unix time; None if they cannot be read now."""
    from etcd_client.certificates.fields import blocks_of, readable  # Needed only with TLS.

    try:
        with open(path, "rb") as file:
            return choose([each.not_after.timestamp() for each in readable(blocks_of(file.read()))])
    except (OSError, ValueError):
        return None
