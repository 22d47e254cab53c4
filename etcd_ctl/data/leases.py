"""The commands `lease`: grant, revoke, timetolive, list, keep-alive."""

from __future__ import annotations

from threading import Event
from typing import Any

import click

from etcd_client.admin.gateway import Message, call
from etcd_client.client import Client
from etcd_client.errors import EtcdError
from etcd_ctl.commandline import CONNECTION, Failure
from etcd_ctl.data.keys import HexLease
from etcd_ctl.formats import show, write
from etcd_ctl.hints import told
from etcd_ctl.settings import Settings, with_settings

_LEASE = click.argument("lease_id", type=HexLease(), metavar="LEASE")
_GONE = "etcdserver: requested lease not found"


@click.group()
def lease() -> None:
    """Leases: grant, revoke, timetolive, list, keep-alive. A lease is named by its ID in hexadecimal.

    \b
    Examples:
      etcd-pyctl lease grant 60
      etcd-pyctl put /services/web 10.0.0.1:80 --lease 694d7f3a2b1c0d05
    """


@lease.command(short_help="Create a lease.")
@click.argument("ttl_s", type=int, metavar="TTL")
@with_settings
def grant(settings: Settings, *, ttl_s: int) -> None:
    """Create a lease that expires after TTL seconds without a renewal.

    \b
    Example:
      etcd-pyctl lease grant 60
    """
    with settings.client() as client:
        show(settings, "LeaseGrant", _asked(client, "grant", "LeaseGrant", {"TTL": str(ttl_s), "ID": "0"}))


@lease.command()
@_LEASE
@with_settings
def revoke(settings: Settings, *, lease_id: int) -> None:
    """End a lease and delete its keys.

    \b
    Example:
      etcd-pyctl lease revoke 694d7f3a2b1c0d05
    """
    with settings.client() as client:
        done = _asked(client, "revoke", "LeaseRevoke", {"ID": str(lease_id)})
    show(settings, "LeaseRevoke", done, lease=lease_id)


@lease.command()
@_LEASE
@click.option("--keys", is_flag=True, help="Show the keys of the lease, too.")
@with_settings
def timetolive(settings: Settings, *, lease_id: int, keys: bool) -> None:
    """Show how long a lease has left.

    \b
    Example:
      etcd-pyctl lease timetolive 694d7f3a2b1c0d05 --keys
    """
    with settings.client() as client:
        found = _read(client, "LeaseTimeToLive", {"ID": str(lease_id), "keys": keys})
    show(settings, "LeaseTimeToLive", found, keys=keys)


@lease.command("list")
@with_settings
def list_(settings: Settings) -> None:
    """List all leases.

    \b
    Example:
      etcd-pyctl lease list
    """
    with settings.client() as client:
        show(settings, "LeaseLeases", _read(client, "LeaseLeases", {}))


@lease.command("keep-alive", short_help="Keep renewing a lease.")
@_LEASE
@click.option("--once", is_flag=True, help="Renew it once.")
@with_settings
def keep_alive(settings: Settings, *, lease_id: int, once: bool) -> None:
    """Renew a lease every third of its time, until it expires or the command is interrupted.

    \b
    Example:
      etcd-pyctl lease keep-alive 694d7f3a2b1c0d05
    """
    with settings.client() as client:
        while True:
            found = _read(client, "LeaseKeepAlive", {"ID": str(lease_id)})
            if found["TTL"] <= 0:
                if once:
                    raise Failure(_GONE, CONNECTION)
                break
            show(settings, "LeaseKeepAlive", found)
            if once:
                return
            Event().wait(found["TTL"] / 3)
    if settings.write_out == "simple":
        write(f"lease {lease_id:016x} expired or revoked.\n")


def _asked(client: Client, verb: str, method: str, body: dict[str, Any]) -> Message:
    """A change, whose error is in etcdctl's words."""
    try:
        return call(client, method, body)
    except EtcdError as error:
        raise Failure(f"failed to {verb} lease ({error.text}); {told(error)}") from None


def _read(client: Client, method: str, body: dict[str, Any]) -> Message:
    """A request whose failure has etcdctl's exit status 2."""
    try:
        return call(client, method, body)
    except EtcdError as error:
        raise Failure(told(error), CONNECTION) from None
