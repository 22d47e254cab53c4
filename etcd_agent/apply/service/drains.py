"""Drains this host's registered instances in the store, as `etcd-pyctl service drain` does.

The agent's marks have a lease, and a person's have none. So a killed agent leaves no mark for good, and no
agent removes a person's mark.
"""

from __future__ import annotations

import contextlib
import enum
import random
import threading
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from etcd_agent.model.service import ServiceState
from etcd_agent.model.settings import Resource, ServiceCheck, ServiceConfig
from etcd_agent.systemd.units import full_name
from etcd_client import Client, EtcdError, Lease, compare, ops
from etcd_client._discovery.drain import Mark, is_drained
from etcd_fleet.state.instances import State, read_listing

# After a kill, the mark outlasts the registration by this time, so a broken instance gets no request.
_EXTRA_TTL_S = 15


class Refusal(enum.Enum):
    """Why instances were not drained."""

    NOT_SERVING = "they get no requests anyway"
    LAST = "no other instance serves"
    OTHERS_RESTART = "the other instances are drained for their own restarts"


@dataclass(slots=True)
class _Drain:
    """One drain that this agent has written to the store, with the lease of its marks.

    ``holders`` has the names of the resources that need the instances drained for their restarts.
    """

    client: Client
    lease: Lease
    since_s: float
    holders: set[str] = field(default_factory=set)


class Drains:
    """Takes this host's registered service instances out of the traffic for restarts, and back in.
    Thread-safe.

    ``connect`` opens a client of the store. ``problem`` runs an instance's health check, and returns why it
    fails or None.
    """

    def __init__(
        self,
        services: Sequence[ServiceConfig],
        connect: Callable[[], Client],
        problem: Callable[[ServiceCheck], str | None],
    ) -> None:
        self.services = services
        self._connect = connect
        self._problem = problem
        self._lock = threading.Lock()
        self._drains: dict[tuple[str, ...], _Drain] = {}

    def served_by(self, resource: Resource, states: Sequence[ServiceState]) -> list[list[ServiceConfig]]:
        """Return the registered instances that a restart of the resource's services interrupts.

        They are grouped by the directory of their keys, which is one per service.
        """
        folders: dict[str, list[ServiceConfig]] = {}
        for service in self.services:
            if _is_served_by(service, resource, states):
                folders.setdefault(_folder_of(service), []).append(service)
        return list(folders.values())

    def drain(self, holder: str, services: Sequence[ServiceConfig]) -> float | Refusal:
        """Mark all of these instances of one service as drained in the store, or none of them. Raises
        EtcdError.

        Returns the monotonic time since which they are drained, or the reason why they were not. ``holder``
        is the resource that asks.
        """
        keys = tuple(service.key for service in services)
        with self._lock:
            if keys not in self._drains:
                made = self._write_marks(services)
                if isinstance(made, Refusal):
                    return made
                self._drains[keys] = made
            self._drains[keys].holders.add(holder)
            return self._drains[keys].since_s

    def _write_marks(self, services: Sequence[ServiceConfig]) -> _Drain | Refusal:
        folder, own = _folder_of(services[0]), [Mark(each.key, each.address) for each in services]
        with contextlib.ExitStack() as unless_drained:
            client, lease = unless_drained.enter_context(self._connect()), None
            while True:
                listing = read_listing(client, f"{folder}/")
                by_hand = [mark for mark in listing.marks if mark.key not in listing.leased]
                # A mark that an earlier run of the agent has left is written again.
                live = {it.key for it in listing.instances if it.state in (State.SERVING, State.DRAINED)}
                marks = [
                    mark
                    for mark in own
                    if mark.instance in live and not is_drained(mark.instance, mark.address, by_hand)
                ]
                if not marks:
                    return Refusal.NOT_SERVING
                if not (others := listing.serving(folder, without=own)):
                    restarting = {*listing.marks} - {*by_hand, *own}
                    return Refusal.OTHERS_RESTART if restarting else Refusal.LAST
                lease = lease or client.lease(max(each.ttl_s for each in services) + _EXTRA_TTL_S)
                # One other instance is proof enough. A compare of the whole folder would let only one
                # host of a large service succeed in each round.
                other = Mark(random.choice(others).key, "")
                conditions = [compare.exists(other.instance), compare.missing(other.key)]
                conditions += [compare.mod_revision(mark.key) < listing.revision + 1 for mark in marks]
                puts = [ops.put(mark.key, mark.value, lease=lease.lease_id) for mark in marks]
                if client.txn(conditions, puts).succeeded:
                    lease.keep_alive()
                    unless_drained.pop_all()
                    return _Drain(client, lease, time.monotonic())

    def are_back(self, keys: Collection[str]) -> bool:
        """Whether the instances with these keys pass their health checks, and are registered in the store
        again.

        If the store cannot be reached, the checks alone decide. Until then they must stay drained, so that
        the next host does not count on them when it restarts.
        """
        services = [service for service in self.services if service.key in keys]
        if not services or any(self._problem(service.check) for service in services):
            return not services
        with contextlib.suppress(EtcdError), self._connect() as client:
            return all(client.get(service.key) for service in services)
        return True

    def are_gone(self, keys: Collection[str]) -> bool:
        """Whether none of the instances with these keys is registered in the store, as after failed health
        checks.

        Returns False if the store cannot be reached.
        """
        with contextlib.suppress(EtcdError), self._connect() as client:
            return not any(map(client.get, keys))
        return False

    def undrain(self, holder: str, keys: Collection[str]) -> None:
        """Send traffic again to the service instances that the resource ``holder`` has drained.

        An instance stays drained while another resource needs that. Drain marks that an earlier run of the
        agent has left for the instances with these ``keys`` are removed too. If the store fails, the marks
        expire with their lease.
        """
        with self._lock:
            left = set(keys).difference(*self._drains)
            for drained, drain in list(self._drains.items()):
                drain.holders.discard(holder)
                if not drain.holders:
                    del self._drains[drained]
                    with contextlib.suppress(EtcdError), drain.client:
                        drain.lease.stop_keeping_alive()
                        drain.lease.revoke()
            for mark in (Mark(key, "") for key in left):
                with contextlib.suppress(EtcdError), self._connect() as client:
                    client.txn([compare.lease(mark.key) != 0], [ops.delete(mark.key)])


def _folder_of(service: ServiceConfig) -> str:
    return service.key.rpartition("/")[0]


def _is_served_by(service: ServiceConfig, resource: Resource, states: Sequence[ServiceState]) -> bool:
    """Whether the registered instance ``service`` is one that this resource reloads or restarts.

    If the registration names a unit, that decides. Otherwise its name must be that of a unit of the resource,
    or its port that of the resource's health check.
    """
    named = (resource.reload.unit, resource.reload.container, *(state.name for state in states))
    units = {full_name(name) for name in named if name}
    if service.unit is not None:
        return full_name(service.unit) in units
    ports = {_port_of(f"//{service.address}"), _port_of(service.check.http)} - {None}
    return full_name(service.name) in units or _port_of(resource.health.http) in ports


def _port_of(url: str | None) -> int | None:
    parts = urlsplit(url or "")
    return parts.port or {"http": 80, "https": 443}.get(parts.scheme)
