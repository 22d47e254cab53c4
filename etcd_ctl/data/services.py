"""The commands `service`: list the registered instances, and take one out of the traffic."""

from __future__ import annotations

from dataclasses import asdict

import click

from etcd_client import compare, ops
from etcd_client._discovery.drain import Mark, is_drained
from etcd_client._discovery.formats import weight_of
from etcd_client.client import Client
from etcd_common.display.streams import echo
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.output import write_json, write_table
from etcd_ctl.settings import Settings, with_settings
from etcd_fleet.state.instances import Instance, Listing, State, read_listing

_SERVICES = "/services/"
_ATTEMPTS = 10


@click.group()
def service() -> None:
    """Registered instances of services: list, drain, undrain.

    SERVICE is a name below /services/, or any prefix with a slash, such as orders.rpc/. INSTANCE is the rest
    of an instance's key, or its address.

    \b
    Examples:
      etcd-pyctl service list
      etcd-pyctl service drain shop web1
    """


@service.command("list")
@click.argument("name", metavar="[SERVICE]", default=_SERVICES)
@with_settings
def list_(settings: Settings, *, name: str) -> None:
    """List the instances of a service, or of all below /services/.

    \b
    Example:
      etcd-pyctl service list shop
    """
    with settings.client() as client:
        listing = _read(client, name)
    if settings.write_out == "json":
        write_json([asdict(instance) for instance in listing.instances])
    elif listing.instances:
        write_table(("SERVICE", "INSTANCE", "ADDRESS", "WEIGHT", "STATE"), map(_row, listing.instances))
    else:
        echo(f"nothing is registered below {listing.prefix}", err=True)


@service.command(short_help="Take an instance out of the traffic.")
@click.argument("name", metavar="SERVICE")
@click.argument("instance")
@click.option(
    "--force", is_flag=True, help="Also the last one that serves, or one that is not registered now."
)
@with_settings
def drain(settings: Settings, *, name: str, instance: str, force: bool) -> None:
    """Send no new requests to an instance, also after it restarts, until `undrain`.

    \b
    Example:
      etcd-pyctl service drain shop web1
    """
    if not instance:
        raise Failure("expected the ID or the address of an instance", ARGUMENTS)
    with settings.client() as client:
        for _ in range(_ATTEMPTS):
            listing = _read(client, name)
            marks = [Mark(found.key, found.address) for found in listing.named(instance)]
            if not force:
                _check_drain(listing, instance, marks)
            marks = marks or [Mark(listing.prefix + instance, instance if ":" in instance else "")]
            # Two administrators must not each drain one of the last two.
            is_unchanged = compare.mod_revision(*ops.prefix_of(listing.prefix)) < listing.revision + 1
            puts = [ops.put(mark.key, mark.value) for mark in marks]
            if client.txn([] if force else [is_unchanged], puts).succeeded:
                echo(*(f"{mark.instance} is drained" for mark in marks))
                by_hand = [mark for mark in listing.marks if mark.key not in listing.leased]
                if any(is_drained(mark.instance, mark.address, by_hand) for mark in marks):
                    echo(f"Warning: {instance} was already drained", err=True)
                return
    raise Failure(
        f"the keys below {listing.prefix} keep changing; nothing was drained; try again, or give --force"
    )


def _check_drain(listing: Listing, name: str, marks: list[Mark]) -> None:
    """Raise Failure if there is nothing to drain, or if a service would have no instance left."""
    if not marks:
        raise Failure(f"{_lacks(listing, name)}; --force drains it before it registers")
    for mark in marks:
        folder = mark.instance.rpartition("/")[0]
        if listing.serving(folder) and not listing.serving(folder, without=marks):
            raise Failure(f"{name} is the last instance of {folder} that serves; --force drains it anyway")


@service.command()
@click.argument("name", metavar="SERVICE")
@click.argument("instance")
@with_settings
def undrain(settings: Settings, *, name: str, instance: str) -> None:
    """Send requests to a drained instance again.

    \b
    Example:
      etcd-pyctl service undrain shop web1
    """
    with settings.client() as client:
        listing = _read(client, name)
        named = listing.named(instance)
        # The name may be the ID or the address that it had when it was drained.
        names = [(listing.prefix + instance, instance), *((found.key, found.address) for found in named)]
        marks = [mark for mark in listing.marks if any(mark.covers(*known) for known in names)]
        if not marks and not named:
            raise Failure(_lacks(listing, instance))
        if not marks:
            echo(f"{instance} was not drained")
            return
        client.txn(success=[ops.delete(mark.key) for mark in marks])
    echo(*(f"{mark.instance} is no longer drained" for mark in marks))
    if any(found.state is State.DRAINED_AND_GONE for found in named):
        echo(f"Warning: {instance} is not registered now, so it gets no requests yet", err=True)


def _read(client: Client, name: str) -> Listing:
    return read_listing(client, f"{name.rstrip('/')}/" if "/" in name else f"{_SERVICES}{name}/")


def _lacks(listing: Listing, name: str) -> str:
    return f"no instance {name} below {listing.prefix}; `etcd-pyctl service list {listing.prefix}` shows them"


def _row(instance: Instance) -> tuple[str, ...]:
    """Its first two cells are the arguments of `drain`."""
    folder, _, name = instance.key.rpartition("/")
    parent, _, service_name = folder.rpartition("/")
    weight = weight_of(instance.metadata)
    return (
        service_name if f"{parent}/" == _SERVICES else f"{folder}/",
        name,
        instance.address,
        "" if weight is None else str(weight),
        instance.state,
    )
