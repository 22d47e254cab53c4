"""The fleet's permission to change this host: ``Membership`` with its threads, for the passes of an agent.

One thread follows the host's order. Another one renews the leases, repeats writes that have failed, and
stands for coordinator while the host has no order. Both start with the first pass.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from etcd_agent.errors import AgentError, ConfigError, StoreError
from etcd_agent.fleet.coordinator import Coordinator, CoordinatorThread
from etcd_agent.fleet.member import Membership
from etcd_agent.fleet.records import Progress
from etcd_agent.fleet.report import check_prefixes
from etcd_agent.model.results import Detour, PassOutcome, Snapshot, Standing
from etcd_agent.model.settings import AgentConfig, Resource, Retry
from etcd_agent.process.backoff import backoff_s
from etcd_agent.store.follower import with_remedy
from etcd_client import Client, Closed, EtcdError, EventKind, Follow, KeyValue, Listing

logger = logging.getLogger(__name__)

ANSWER_S = 0.5
"""A pass waits so long for its turn, which saves a second rendering if a slot is free."""
_RETRY = Retry(backoff_s=0.5, max_backoff_s=15.0)
_CAMPAIGN_S = 3.0
_NEVER = float("inf")


def open_gate(config: AgentConfig, client: Client, wake: Callable[[str], None]) -> FleetGate:
    """The gate of a configuration with a group. ``wake(resource)`` starts a pass that had to wait.

    Raises ConfigError for a resource that watches the fleet's own keys, and for canaries without reports.
    """
    check_prefixes(config)
    if config.rollout.canary and not config.report.enabled:
        raise ConfigError(
            f"{config.source}: rollout.canary needs [report] enabled = true: the other hosts "
            f"wait for the canaries' reports"
        )
    return FleetGate(config, client, wake)


class FleetGate:
    """Implements ``Gate``. One lock serialises all requests, so a host never takes two slots."""

    def __init__(self, config: AgentConfig, client: Client, wake: Callable[[str], None]) -> None:
        self._config, self._client = config, client
        self._member = Membership(
            config, client, wake, session=random.getrandbits(48) + 1, clock=time.monotonic, wall=time.time
        )
        self._lock = threading.Condition()
        self._news = threading.Event()
        self._follow: Follow | None = None
        self._coordinator: CoordinatorThread | None = None
        self._campaign_at = _NEVER
        self._campaigns = 0

    @property
    def rollouts(self) -> tuple[Progress, ...]:
        """The latest rollout of each resource, if this agent is the coordinator. From any thread."""
        return self._coordinator.rollouts if self._coordinator else ()

    def observe(self, resource: Resource, snapshot: Snapshot | None, standing: Standing) -> None:
        with self._lock:
            self._member.tracks[resource.name].observe(resource, snapshot, standing)
            if self._follow is None and snapshot is not None and not self._member.is_closed:
                self._follow = Follow(self._client, self._member.paths.order(self._member.id))
                for target, name in ((self._follow_order, "order"), (self._run, "rollout")):
                    threading.Thread(target=target, name=name, daemon=True).start()

    def detour(self, resource: Resource) -> Detour | None:
        with self._lock:
            try:
                return self._member.detour(resource.name)
            except EtcdError as error:
                raise StoreError(f"rollout: {with_remedy(error)}") from error
            finally:
                self._news.set()

    def acquire(self, resource: Resource, revision: int) -> str | None:
        member, name = self._member, resource.name
        with self._lock:
            track = member.tracks[name]
            track.is_asking = True
            try:
                member.ask(name)
                self._lock.wait_for(lambda: track.use or member.turn(name), ANSWER_S)
                return member.claim(name, revision)
            except EtcdError as error:
                raise StoreError(f"rollout: {with_remedy(error)}") from error
            finally:
                track.is_asking = False
                self._news.set()

    def bake(self, resource: Resource, baked_s: float) -> float | None:
        return self._member.tracks[resource.name].bake(baked_s)

    def notice(self, resource: Resource) -> None:
        """A key of the resource has changed. It never waits."""
        if resource.rollout.urgent and (track := self._member.tracks.get(resource.name)):
            track.is_interrupted = True

    def release(self, resource: Resource, outcome: PassOutcome | AgentError) -> None:
        if resource.name in self._member.tracks:
            with self._lock, suppress(EtcdError):  # the thread repeats it
                self._member.release(resource.name, outcome)
                if self._follow is not None:
                    self._member.flush()
            self._news.set()

    def close(self) -> None:
        with self._lock:
            self._campaign_at = _NEVER
            if self._follow is not None:
                self._follow.cancel()
            if self._coordinator is not None:
                self._coordinator.close(self._member.written_revision)
            self._member.leave()
        self._news.set()

    def _follow_order(self) -> None:
        assert self._follow is not None
        key = self._member.paths.order(self._member.id).encode()
        failures = 0
        replacements = self._follow.replacements
        while not self._member.is_closed:
            try:
                for item in self._follow:
                    failures = 0
                    if isinstance(item, Listing):
                        if self._follow.replacements != replacements:
                            replacements = self._follow.replacements
                            self._member.write_again()
                        self._take(next((kv for kv in item.kvs if kv.key == key), None))
                    elif events := [event for event in item.events if event.kv.key == key]:
                        self._take(events[-1].kv if events[-1].kind is EventKind.PUT else None)
                return
            except EtcdError as error:
                failures += 1
                logger.debug("rollout: %s", error)
                time.sleep(backoff_s(_RETRY, failures, random.random))

    def _take(self, kv: KeyValue | None) -> None:
        with self._lock:
            member = self._member
            # All hosts lose their orders at once; the first to stand then spares most of the others.
            spread_s = min(5.0, 0.002 * 2 ** min(member.order.size, 12)) if member.order else 0.0
            self._campaign_at = _NEVER if kv else time.monotonic() + random.random() * spread_s
            self._campaigns = 0
            member.take_order(kv)
            self._lock.notify_all()
        self._news.set()

    def _run(self) -> None:
        member = self._member
        failures = 0
        while True:
            self._news.clear()
            try:
                with self._lock:
                    next_at = min(member.tick(), self._campaign())
                    if member.is_closed and not member.is_changing:
                        return
                failures = 0
            except Exception as error:  # any error: the leases must still be renewed
                if isinstance(error, Closed) or (member.is_closed and not member.is_changing):
                    return
                failures += 1
                if not isinstance(error, EtcdError):
                    logger.exception("rollout: unexpected")
                logger.log(
                    logging.DEBUG if failures > 1 else logging.WARNING, "rollout: %s", with_remedy(error)
                )
                time.sleep(
                    min(backoff_s(_RETRY, failures, random.random), self._config.rollout.lease_ttl_s / 3)
                )
                continue
            self._news.wait(min(60.0, max(0.0, next_at - time.monotonic())))

    def _campaign(self) -> float:
        """Stand for coordinator if it is time. Returns the time of the next attempt."""
        if time.monotonic() >= self._campaign_at and not self._member.is_closed:
            if self._coordinator is None or not self._coordinator.is_alive():
                won = Coordinator.campaign(self._client, self._config)
                self._coordinator = CoordinatorThread(self._client, won, time.time) if won else None
            if self._campaigns:  # the coordinator may have missed this host, whose keys someone has deleted
                self._member.write_again()
            self._campaigns += 1
            self._campaign_at = time.monotonic() + _CAMPAIGN_S * (1 + random.random())
        return self._campaign_at
