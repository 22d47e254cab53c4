"""Finds the first members of a cluster by DNS (--discovery-srv), as etcd does (client/pkg/srv/srv.go).

The records of two services are joined: _etcd-server-ssl._tcp for members with https, _etcd-server._tcp for
those with http. The record whose address is an advertised URL of this member gets its name; the others are
numbered, because the IDs of members depend on their URLs only.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from urllib.parse import urlsplit

from etcd_server.config import flag_values
from etcd_server.config.settings import Config
from etcd_server.startup.bootstrap import BootstrapError, Resolve, resolve_host

SERVICES = (("https", "_etcd-server-ssl"), ("http", "_etcd-server"))
LOOK_UP_LIMIT_S = 10.0

LookUp = Callable[[str], Sequence[tuple[str, int]]]
"""(host, port) of each SRV record of a name. Raises LookupError with the reason."""


def with_members_from_dns(
    config: Config, look_up: LookUp | None = None, resolve: Resolve = resolve_host
) -> Config:
    """The settings with an --initial-cluster made from the records. Raises BootstrapError."""
    problems: list[str] = []
    members = [
        f"{name}={url}"
        for name, url in _named(config, _records(config, look_up or look_up_srv, problems), resolve)
    ]
    if not members:
        raise BootstrapError(f"--discovery-srv {config.discovery_srv}: {'; '.join(problems)}")
    if not any(member.startswith(f"{config.name}=") for member in members):
        raise BootstrapError(
            f"--discovery-srv {config.discovery_srv}: cannot find local etcd member "
            f'"{config.name}" in SRV records: none has an address of --initial-advertise-peer-urls '
            f"({','.join(config.initial_advertise_peer_urls)}); found {','.join(members)}"
        )
    return replace(config, initial_cluster=",".join(members))


def _records(config: Config, look_up: LookUp, problems: list[str]) -> Iterator[tuple[str, str, int]]:
    """Scheme, host and port of each record."""
    suffix = f"-{config.discovery_srv_name}" if config.discovery_srv_name else ""
    for scheme, service in SERVICES:
        try:
            for host, port in look_up(f"{service}{suffix}._tcp.{config.discovery_srv}"):
                yield scheme, host.rstrip("."), port
        except LookupError as error:
            problems.append(str(error.args[0]))


def _named(
    config: Config, records: Iterator[tuple[str, str, int]], resolve: Resolve
) -> Iterator[tuple[str, str]]:
    """Name and URL of each member."""
    own = {_address(url, resolve): url for url in config.initial_advertise_peer_urls}
    for number, (scheme, host, port) in enumerate(records):
        url = f"{scheme}://{host}:{port}"
        advertised = own.get(_address(url, resolve))
        if advertised is not None and not advertised.startswith(f"{scheme}:"):
            raise BootstrapError(
                f"--discovery-srv {config.discovery_srv}: the SRV record of {url} has another scheme than "
                f"--initial-advertise-peer-urls {advertised}"
            )
        yield config.name if advertised is not None else str(number), url


def _address(url: str, resolve: Resolve) -> tuple[str, int | None]:
    try:
        return resolve(flag_values.host(url)), urlsplit(url).port
    except OSError as error:
        raise BootstrapError(f"failed to resolve {url}: {error.strerror}") from None


def look_up_srv(name: str) -> list[tuple[str, int]]:
    """The SRV records of a name, by the resolver of this host."""
    from etcd_client.connection import srv  # imported here, because it is slow and rarely needed

    return [(target.host, target.port) for target in srv.look_up(name, LOOK_UP_LIMIT_S)]
