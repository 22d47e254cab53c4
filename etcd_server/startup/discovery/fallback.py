"""--discovery-fallback=proxy: a process that finds its token full becomes a gateway to that cluster.

etcd becomes a proxy of the v2 API instead. Like that one, the gateway follows the changes of the members and
keeps their peer URLs in its data directory, so that it starts again after the token has expired.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress

from etcd_server.config.settings import Config, ConfigError
from etcd_server.proxy import gateway
from etcd_server.proxy.endpoints import Endpoint, endpoint, refuse_loop
from etcd_server.startup.joining import PROBE_LIMIT_S, FetchFailed, fetch_members
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM
from etcd_server.storage.errors import StorageError

log = logging.getLogger("etcd_server")

PEERS_FILE = "proxy"
REFRESH_INTERVAL_S = 5.0


def stored_peers(config: Config) -> list[str]:
    """The peer URLs that an earlier run as a gateway has left, if any. Raises StorageError."""
    path = os.path.join(config.data_dir, PEERS_FILE)
    if config.discovery.fallback != "proxy" or not OPERATING_SYSTEM.exists(path):
        return []
    return b"".join(OPERATING_SYSTEM.chunks(path)).decode(errors="replace").split()


def forward(config: Config, peer_urls: Sequence[str]) -> int:
    """Forward --listen-client-urls to the cluster of these peers; returns the exit status.

    Raises ConfigError, StorageError.
    """
    try:
        addresses = [endpoint(url) for url in config.listen_client_urls]
    except ValueError as error:
        raise ConfigError(f"--listen-client-urls with --discovery-fallback=proxy: {error}") from None
    log.warning("discovery cluster is full, falling back to proxy", extra={"peers": peer_urls})
    return gateway.serve(addresses, _Members(config, addresses, peer_urls).find, REFRESH_INTERVAL_S)


class _Members:
    """The members behind the gateway. None are known until one of them has started and answers."""

    def __init__(self, config: Config, addresses: Sequence[Endpoint], peer_urls: Iterable[str]) -> None:
        self._config = config
        self._addresses = addresses
        self._endpoints: list[Endpoint] = []
        self._peer_urls: list[str] = []
        self._store(peer_urls)

    def find(self) -> list[Endpoint]:
        """The members' client URLs, from the first peer that answers; otherwise the former ones."""
        for peer_url in self._peer_urls:
            try:
                members = fetch_members(peer_url, PROBE_LIMIT_S, tls=self._config.peer_tls).members
            except FetchFailed:
                continue
            self._endpoints = self._usable(url for each in members for url in each.clientURLs)
            try:
                self._store(url for each in members for url in each.peerURLs)
            except StorageError as error:
                raise ConfigError(str(error)) from error
            break
        return self._endpoints

    def _usable(self, urls: Iterable[str]) -> list[Endpoint]:
        """The endpoints that the gateway can use: not Unix sockets, not the gateway itself, and with TLS only
        if its own first URL has it.
        """
        found = []
        for url in urls:
            with suppress(ValueError, ConfigError):
                member = endpoint(url)
                for own in self._addresses:
                    refuse_loop(own, [member])
                if member.is_tls == self._addresses[0].is_tls:
                    found.append(member)
        return found

    def _store(self, peer_urls: Iterable[str]) -> None:
        urls, path = sorted(peer_urls), os.path.join(self._config.data_dir, PEERS_FILE)
        if urls != self._peer_urls:
            OPERATING_SYSTEM.write_synced(f"{path}.new", "".join(f"{url}\n" for url in urls).encode())
            OPERATING_SYSTEM.rename(f"{path}.new", path)
            self._peer_urls = urls
