"""The fleet's permission to change this host: ``Membership`` with its threads, for the passes of an agent.

One thread follows the host's assignment. Another one renews the leases, repeats writes that have failed, and
stands for coordinator while the host has none. Both start with the first pass.
"""

from __future__ import annotations

import logging
import os
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import ConfigError, StoreError
from etcd_agent.fleet.coordinator import Coordinator, CoordinatorThread
from etcd_agent.fleet.member import Membership
from etcd_agent.fleet.records import HostState, Progress
from etcd_agent.fleet.report import check_prefixes
from etcd_agent.fleet.versions import StateFile
from etcd_agent.model.gate import ApplyStep, HostFiles, PassResult
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource, Retry
from etcd_agent.process.backoff import backoff_s
from etcd_agent.store.follower import with_remedy
from etcd_client import Client, Closed, EtcdError, EventKind, Follow, KeyValue, Listing

logger = logging.getLogger(__name__)

ANSWER_S = 0.5
"""A pass waits so long for its grant, which saves a second rendering if a slot is free."""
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


class _StateFile:
    def __init__(self, state_dir: str, resource: str) -> None:
        self._files, self._path = FileSystem(), f"{state_dir}/resources/{resource}/version.json"

    def read(self) -> bytes:
        found = self._files.read(self._path)
        return found.content if found else b""

    def write(self, content: bytes) -> None:
        self._files.make_directory(os.path.dirname(self._path))
        self._files.write_private(self._path, content)


class FleetGate:
    """Implements ``Gate``. One lock serialises all requests, so a host never takes two slots."""

    def __init__(
        self,
        config: AgentConfig,
        client: Client,
        wake: Callable[[str], None],
        state_file: Callable[[str], StateFile] | None = None,
    ) -> None:
        """``state_file``: by resource, instead of the one in the state directory."""
        self._config, self._client = config, client
        self._member = Membership(
            config,
            client,
            wake,
            state_file or partial(_StateFile, config.state_dir),
            session=random.getrandbits(48) + 1,
            clock=time.monotonic,
            wall=time.time,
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

    def reconcile(
        self,
        resource: Resource,
        snapshot: Snapshot | None,
        observe: Callable[[], HostFiles],
        apply: Callable[[ApplyStep], PassResult],
        *,
        force: bool = False,
    ) -> PassResult:
        member, has_keys = self._member, snapshot is not None
        try:
            with self._lock:
                steps = member.begin_pass(resource, has_keys=has_keys).steps(
                    resource, snapshot, observe, force
                )
                step = next(steps)
            while True:
                result = apply(step)
                with self._lock:
                    step = steps.send(result)
        except StopIteration as end:
            outcome: PassResult = end.value
        with self._lock, suppress(EtcdError):  # the thread repeats it
            if has_keys or self._follow is not None:
                self._start()
                member.end_pass(resource.name, has_keys=has_keys)
        self._news.set()
        return outcome

    def _start(self) -> None:
        if self._follow is None and not self._member.is_closed:
            self._follow = Follow(self._client, self._member.paths.assignment(self._member.id))
            for target, name in ((self._follow_assignment, "assignment"), (self._run, "rollout")):
                threading.Thread(target=target, name=name, daemon=True).start()

    def rendered(self, resource: Resource, files_hash: str) -> None:
        with self._lock:
            self._member.tracked[resource.name].reconciler.rendered(files_hash)

    def acquire(self, resource: Resource, revision: int) -> str | None:
        member, name = self._member, resource.name
        with self._lock:
            one = member.tracked[name]
            if one.reconciler.records.status.state == HostState.STARTING:
                return "the keys have not arrived yet"
            one.is_asking = True
            try:
                self._start()
                member.ask(name)
                self._lock.wait_for(lambda: one.reconciler.records.active or one.reconciler.answer, ANSWER_S)
                return member.claim(name, revision)
            except EtcdError as error:
                raise StoreError(f"rollout: {with_remedy(error)}") from error
            finally:
                one.is_asking = False
                self._news.set()

    def bake(self, resource: Resource, baked_s: float) -> float | None:
        return self._member.bake(resource.name, baked_s)

    def awaits_group(self, name: str) -> bool:
        return self._member.awaits_group(name)

    def notice(self, resource: Resource) -> None:
        """A key of the resource has changed. It never waits."""
        self._member.notice(resource.name)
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

    def _follow_assignment(self) -> None:
        assert self._follow is not None
        failures = 0
        replacements = self._follow.replacements
        while not self._member.is_closed:
            try:
                for item in self._follow:
                    failures = 0
                    with self._lock:  # the id of a clone gets a suffix, at any moment
                        key = self._member.paths.assignment(self._member.id).encode()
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
            # All hosts lose their assignments at once; the first to stand then spares most of the others.
            spread_s = min(5.0, 0.002 * 2 ** min(member.assignment.size, 12)) if member.assignment else 0.0
            member.take_assignment(kv)
            self._campaign_at = _NEVER if member.assignment else time.monotonic() + random.random() * spread_s
            self._campaigns = 0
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
        if self._member.assignment is None and self._campaign_at == _NEVER and self._member.written_revision:
            self._campaign_at = time.monotonic() + _CAMPAIGN_S  # its id has changed
        if time.monotonic() >= self._campaign_at and not self._member.is_closed:
            if self._coordinator is None or not self._coordinator.is_alive():
                won = Coordinator.campaign(self._client, self._config)
                self._coordinator = CoordinatorThread(self._client, won, time.time) if won else None
            if self._campaigns:  # the coordinator may have missed this host, whose keys someone has deleted
                self._member.write_again()
            self._campaigns += 1
            self._campaign_at = time.monotonic() + _CAMPAIGN_S * (1 + random.random())
        return self._campaign_at
