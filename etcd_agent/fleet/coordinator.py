"""The one agent of a group that applies the rules: it follows the group's keys, and writes the orders.

Each write is conditional on its key ``coordinator``, and the orders have that key's lease. So a coordinator
that has lost its place changes nothing, and every host learns that the place is free from its own order.
"""

from __future__ import annotations

import logging
import queue
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from etcd_agent.fleet import orders, rules
from etcd_agent.fleet.group import Group
from etcd_agent.fleet.records import Member, Order, Paths, Progress, dump
from etcd_agent.fleet.report import host_key, parse
from etcd_agent.fleet.rules import Write
from etcd_agent.fleet.stages import Outsider
from etcd_agent.model.settings import AgentConfig
from etcd_client import Client, EtcdError, EventKind, Lease, PermissionDenied, WatchBatch, compare, ops

logger = logging.getLogger(__name__)

TTL_S = 10
_OPERATIONS = 100
_REPORTS_S = 1.0
_LAST_STEPS_S = 2.0


class Deposed(EtcdError):
    """Another agent may be the coordinator now."""


class Coordinator:
    """For one thread. Every method raises EtcdError; it must not be used after that."""

    def __init__(self, client: Client, config: AgentConfig, lease: Lease, term: int) -> None:
        """``term``: the revision at which its key was created."""
        self.lease = lease
        self._client, self._config, self._term = client, config, term
        self._paths = Paths(config.rollout.prefix, config.rollout.group)
        listed = client.range(*self._paths.shared)
        self.group = Group(self._paths, listed.kvs)
        self.revision = listed.revision
        self._written = term
        self._orders: dict[str, Order] = {}
        self._active: set[str] = set()
        self._canaries: set[str] = set()
        self._outsiders: dict[str, Outsider] = {}
        self._reports_at = float("-inf")

    @classmethod
    def campaign(cls, client: Client, config: AgentConfig) -> Coordinator | None:
        """Become the coordinator if the group has none."""
        key = Paths(config.rollout.prefix, config.rollout.group).coordinator
        if client.get(key) is not None:
            return None
        lease = client.lease(max(1, round(min(TTL_S, config.rollout.lease_ttl_s, config.report.ttl_s))))
        try:
            put = ops.put(key, dump(Member(config.host_id)), lease=lease.lease_id)
            done = client.txn([compare.missing(key)], [put])
            if done.succeeded:
                return cls(client, config, lease, done.revision)
        except EtcdError:
            with suppress(EtcdError):
                lease.revoke()
            raise
        lease.revoke()
        return None

    def take(self, batch: WatchBatch) -> None:
        for event in batch.events:
            self.group.take(event.kv, is_deleted=event.kind is EventKind.DELETE)
        self.revision = batch.revision

    def step(self, now: float) -> bool:
        """Apply the rules, unless its own last write is still to be seen. Returns whether all is done."""
        group = self.group
        if self.revision < self._written:
            return False
        if not group.has_coordinator:
            raise Deposed("its key was deleted")
        if self._canaries and not 0 <= now - self._reports_at < _REPORTS_S:
            self._outsiders, self._reports_at = {host: self._outsider(host) for host in self._canaries}, now
        granted = orders.granted(self._orders)
        rulings = {
            name: rules.rule(group, name, granted.get(name, {}), self._outsiders, now)
            for name in sorted((self._active | group.changed) & group.books.keys())
        }
        group.changed.clear()
        self._active = {name for name, each in rulings.items() if each.is_open or each.wishes or each.waits}
        self._canaries = {host for ruling in rulings.values() for host in ruling.canaries}
        if not self._canaries:
            self._outsiders, self._reports_at = {}, float("-inf")
        writes = {write.key: write for ruling in rulings.values() for write in ruling.writes}
        wanted = orders.orders_of(group, rulings, self._orders)
        operations = [*map(self._operation, writes.values()), *self._changes(wanted)]
        self._commit(operations)
        self._orders = wanted
        return not operations

    def _operation(self, write: Write) -> ops.Operation:
        done = ops.delete(write.key) if write.value is None else ops.put(write.key, write.value)
        if not write.is_guarded:
            return done
        return ops.txn([compare.mod_revision(write.key) == self.group.revisions.get(write.key, 0)], [done])

    def _changes(self, wanted: Mapping[str, Order]) -> Iterable[ops.Operation]:
        for member in self._orders.keys() - wanted.keys():
            yield ops.delete(self._paths.order(member))
        for member, order in wanted.items():
            if order != self._orders.get(member):
                yield ops.put(self._paths.order(member), dump(order), lease=self.lease.lease_id)

    def _commit(self, operations: Sequence[ops.Operation]) -> None:
        """Each transaction also puts the own key, so that the watch shows when it has been seen."""
        key = self._paths.coordinator
        mark = ops.put(key, ignore_value=True, ignore_lease=True)
        for first in range(0, len(operations), _OPERATIONS):
            some = operations[first : first + _OPERATIONS]
            done = self._client.txn([compare.create_revision(key) == self._term], [*some, mark])
            if not done.succeeded:
                raise Deposed("its lease has expired")
            self._written = done.revision

    def _outsider(self, host: str) -> Outsider:
        key = host_key(self._config.report.prefix, host)
        is_alive, reports = None, {}
        with suppress(PermissionDenied):  # the role is from 0.1.0
            found = self._client.get_prefix(f"{key}/").kvs
            reports = {kv.key.decode(errors="replace").rpartition("/")[2]: parse(kv.value) for kv in found}
            is_alive = self._client.get(key) is not None
        return Outsider(is_alive, reports)


class CoordinatorThread(threading.Thread):
    """Runs a coordinator until ``close`` or an error, and then frees its place."""

    def __init__(self, client: Client, coordinator: Coordinator, clock: Callable[[], float]) -> None:
        super().__init__(name="coordinator", daemon=True)
        self.rollouts: tuple[Progress, ...] = ()
        self._client, self._coordinator, self._clock = client, coordinator, clock
        self._inbox: queue.SimpleQueue[WatchBatch | EtcdError | None] = queue.SimpleQueue()
        self._ends_at = float("inf")
        self._last_revision = 0
        start = coordinator.revision + 1
        self._watch = client.watch(*coordinator.group.paths.shared, start_revision=start)
        threading.Thread(target=self._follow, name="group", daemon=True).start()
        self.start()

    def close(self, revision: int) -> None:
        """End after the writes up to ``revision`` have had their effect."""
        self._last_revision, self._ends_at = revision, time.monotonic() + _LAST_STEPS_S
        self._inbox.put(None)
        self.join(_LAST_STEPS_S + 1)

    def _follow(self) -> None:
        try:
            for batch in self._watch:
                self._inbox.put(batch)
        except EtcdError as error:
            self._inbox.put(error)

    def run(self) -> None:
        coordinator = self._coordinator
        name = coordinator.group.paths.group
        logger.info("group %s: this agent coordinates its rollouts", name)
        coordinator.lease.keep_alive(on_lost=lambda: self._inbox.put(Deposed("its lease has expired")))
        try:
            while time.monotonic() < self._ends_at:
                began_s = time.thread_time()
                is_settled = coordinator.step(self._clock())
                books = coordinator.group.books.values()
                self.rollouts = tuple(book.progress for book in books if book.progress.number)
                is_ending = self._ends_at < float("inf")
                if is_settled and is_ending and coordinator.revision >= self._last_revision:
                    break
                time.sleep(time.thread_time() - began_s)  # half of a core is left to the host's own work
                is_open = any(each.is_open for each in self.rollouts)
                self._receive(0.1 if is_ending else _REPORTS_S if is_open else 60.0)
        except EtcdError as error:
            logger.warning("group %s: this agent no longer coordinates its rollouts: %s", name, error)
        except Exception:  # any error: another agent must be able to take over
            logger.exception("rollout: unexpected")
        self.rollouts = ()
        self._watch.cancel()
        with suppress(EtcdError):
            coordinator.lease.revoke()

    def _receive(self, wait_s: float) -> None:
        with suppress(queue.Empty):
            item = self._inbox.get(timeout=wait_s)
            while True:
                if isinstance(item, EtcdError):
                    raise item
                if item is not None:
                    self._coordinator.take(item)
                item = self._inbox.get_nowait()
