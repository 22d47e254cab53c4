"""Reads the registered instances of a service with their drains, for `etcd-pyctl service` and the agent."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from etcd_client._discovery.drain import Mark, is_drained, is_mark, marks_in
from etcd_client._discovery.formats import weight_of
from etcd_client.client import Client
from etcd_client.registry import parse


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
    """The service instances that are registered below a prefix at one revision, and the marks that drain
    them.

    ``leased`` has the keys with a lease. A drain mark with a lease is from an agent that is restarting the
    instance.
    """

    prefix: str
    revision: int
    instances: list[Instance]
    marks: list[Mark]
    leased: Collection[str]

    def named(self, name: str) -> list[Instance]:
        """Return the instances with this ID or address."""
        return [
            instance
            for instance in self.instances
            if self.prefix + name == instance.key or name == instance.address
        ]

    def serving(self, folder: str, *, without: Collection[Mark] = ()) -> list[Instance]:
        """Return the instances below the directory ``folder`` that get requests.

        Instances that the drain marks in ``without`` would take out of the traffic are left out.
        """
        return [
            instance
            for instance in self.instances
            if instance.state is State.SERVING
            and instance.key.startswith(f"{folder}/")
            and not is_drained(instance.key, instance.address, without)
        ]


def read_listing(client: Client, prefix: str) -> Listing:
    """Read the registered service instances below ``prefix``, with their drain marks. The prefix ends with a
    slash.
    """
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
    instances = sorted(present + gone, key=lambda instance: instance.key)
    return Listing(prefix, found.revision, instances, marks, leased)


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
