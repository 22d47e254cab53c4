"""The commands `service`: list the registered instances, and take one out of the traffic."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any

import click

from etcd_client import compare, ops
from etcd_client._discovery.drain import Mark, is_drained, is_mark, marks_in
from etcd_client._discovery.formats import weight_of
from etcd_client.client import Client
from etcd_client.registry import parse
from etcd_common.display.streams import echo
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.output import write_json, write_table
from etcd_ctl.settings import Settings, with_settings

_SERVICES = "/services/"
_ATTEMPTS = 10


class State(StrEnum):
    SERVING = "serving"
    WEIGHT_ZERO = "weight 0"
    DRAINED = "drained"
    DRAINED_AND_GONE = "drained, not registered"
    UNREADABLE = "not a registration"


@dataclass(frozen=True, slots=True)
class Instance:
    key: str
    address: str
    state: State
    metadata: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Listing:
    """What is below a prefix at one revision."""

    prefix: str
    revision: int
    instances: list[Instance]
    marks: list[Mark]

    def named(self, name: str) -> list[Instance]:
        """Return the instances with this ID or address."""
        return [
            instance
            for instance in self.instances
            if self.prefix + name == instance.key or name == instance.address
        ]

    def lacks(self, name: str) -> str:
        return f"no instance {name} below {self.prefix}; `etcd-pyctl service list {self.prefix}` shows them"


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
                if any(is_drained(mark.instance, mark.address, listing.marks) for mark in marks):
                    echo(f"Warning: {instance} was already drained", err=True)
                return
    raise Failure(
        f"the keys below {listing.prefix} keep changing; nothing was drained; try again, or give --force"
    )


def _check_drain(listing: Listing, name: str, marks: list[Mark]) -> None:
    """Raise Failure if there is nothing to drain, or if a service would have no instance left."""
    if not marks:
        raise Failure(f"{listing.lacks(name)}; --force drains it before it registers")
    for mark in marks:
        folder = mark.instance.rpartition("/")[0]
        serving = [
            instance
            for instance in listing.instances
            if instance.state is State.SERVING and instance.key.startswith(f"{folder}/")
        ]
        if serving and all(is_drained(instance.key, instance.address, marks) for instance in serving):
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
            raise Failure(listing.lacks(instance))
        if not marks:
            echo(f"{instance} was not drained")
            return
        client.txn(success=[ops.delete(mark.key) for mark in marks])
    echo(*(f"{mark.instance} is no longer drained" for mark in marks))
    if any(found.state is State.DRAINED_AND_GONE for found in named):
        echo(f"Warning: {instance} is not registered now, so it gets no requests yet", err=True)


def _read(client: Client, name: str) -> Listing:
    prefix = f"{name.rstrip('/')}/" if "/" in name else f"{_SERVICES}{name}/"
    found = client.get_prefix(prefix)
    values = {kv.key.decode(errors="surrogateescape"): kv.value.decode(errors="replace") for kv in found.kvs}
    marks = marks_in(values.items())
    leased = {kv.key.decode(errors="surrogateescape") for kv in found.kvs if kv.lease}
    present = [
        _instance(key, value, marks, has_lease=key in leased)
        for key, value in values.items()
        if not is_mark(key)
    ]
    gone = [
        Instance(mark.instance, mark.address, State.DRAINED_AND_GONE)
        for mark in marks
        if not any(mark.covers(instance.key, instance.address) for instance in present)
    ]
    return Listing(prefix, found.revision, sorted(present + gone, key=lambda instance: instance.key), marks)


def _instance(key: str, value: str, marks: list[Mark], *, has_lease: bool) -> Instance:
    try:
        endpoint = parse("", value, has_lease=has_lease)
    except ValueError:
        return Instance(key, "", State.DRAINED if is_drained(key, "", marks) else State.UNREADABLE)
    if is_drained(key, endpoint.address, marks):
        state = State.DRAINED
    else:
        state = State.WEIGHT_ZERO if weight_of(endpoint.metadata) == 0 else State.SERVING
    return Instance(key, endpoint.address, state, endpoint.metadata)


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
