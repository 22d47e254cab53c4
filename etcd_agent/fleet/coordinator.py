"""The one agent of a group that applies the rules: it follows the group's keys, and writes the grants.

Each write is conditional on its key ``coordinator``, and the assignments have that key's lease. So a
coordinator that has lost its place changes nothing, and each host learns of that from its own assignment.
"""

from __future__ import annotations

import logging
import queue
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from etcd_agent.fleet import grants, rules
from etcd_agent.fleet.decision import Context, Write
from etcd_agent.fleet.group import Group
from etcd_agent.fleet.records import PROTOCOL, Assignment, Member, Paths, Progress, batches, dump, load
from etcd_agent.fleet.report import host_key, parse
from etcd_agent.fleet.stages import AbsentCanary
from etcd_agent.model.keys import subtree_range
from etcd_agent.model.settings import AgentConfig
from etcd_client import (
    Client,
    Compacted,
    EtcdError,
    EventKind,
    Lease,
    NotFound,
    PermissionDenied,
    WatchBatch,
    changelog,
    compare,
    ops,
)
from etcd_client.admin.permissions import Span
from etcd_client.lag import LagCheck, Lagging
from etcd_client.types import to_bytes

logger = logging.getLogger(__name__)

TTL_S = 10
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
        self.read_group()
        self._written = term
        self._assignments: dict[str, Assignment] = {}
        self._active: set[str] = set()
        self._canaries: set[str] = set()
        self._absent: dict[str, AbsentCanary] = {}
        self._reports_at = float("-inf")
        self._progressed: dict[str, tuple[object, float]] = {}

    @classmethod
    def campaign(cls, client: Client, config: AgentConfig) -> Coordinator | None:
        """Become the coordinator if the group has none, or one of 0.2.0."""
        key = Paths(config.rollout.prefix, config.rollout.group).coordinator
        present = client.get(key)
        if present is not None and load(Member, present.value).protocol:
            return None
        lease = client.lease(max(1, round(min(TTL_S, config.rollout.lease_ttl_s, config.report.ttl_s))))
        try:
            if present is not None:
                client.txn([compare.lease(key) == present.lease], [ops.delete(key)])
            put = ops.put(key, dump(Member(config.host_id, protocol=PROTOCOL)), lease=lease.lease_id)
            done = client.txn([compare.missing(key)], [put])
            if present is not None and present.lease:  # its grants end with it
                with suppress(NotFound):
                    client.existing_lease(present.lease).revoke()
            if done.succeeded:
                return cls(client, config, lease, done.revision)
        except EtcdError:
            with suppress(EtcdError):
                lease.revoke()
            raise
        lease.revoke()
        return None

    def read_group(self) -> None:
        listed = self._client.range(*self._paths.shared)
        self.group, self.revision = Group(self._paths, listed.kvs), listed.revision

    def take(self, batch: WatchBatch) -> None:
        for event in batch.events:
            self.group.take(event.kv, is_deleted=event.kind is EventKind.DELETE)
        self.revision = batch.revision

    def step(self, now: float, wall: float) -> bool:
        """Apply the rules, unless its own last write is still to be seen. Returns whether all is done.

        ``now`` is monotonic. ``wall``, in seconds since the epoch, is only recorded.
        """
        group = self.group
        if self.revision < self._written:
            return False
        if not group.has_coordinator:
            raise Deposed("its key was deleted")
        if self._canaries and not 0 <= now - self._reports_at < _REPORTS_S:
            self._absent, self._reports_at = {host: self._absent_canary(host) for host in self._canaries}, now
        granted = grants.granted(self._assignments)
        decisions = {}
        exposed = {member for each in group.resources.values() for member in each.exposures}
        exposed.update(member for each in granted.values() for member in each if each[member].rollout)
        for name in sorted((self._active | group.changed) & group.resources.keys()):
            stalled_s, out = self._stalled_s(name, now), granted.get(name, {})
            context = Context(round(wall, 3), stalled_s, out, exposed, self._absent, self._author)
            decisions[name] = rules.decide(group, name, context)
            exposed.update(decisions[name].admitted)
        group.changed.clear()
        self._active = {name for name, each in decisions.items() if each.progress.is_open or each.grants}
        self._canaries = {host for decision in decisions.values() for host in decision.canaries}
        if not self._canaries:
            self._absent, self._reports_at = {}, float("-inf")
        writes = {key: write for decision in decisions.values() for key, write in decision.writes.items()}
        wanted = grants.assignments_of(group, decisions, self._assignments)
        operations = [*map(self._operation, writes, writes.values()), *self._changes(wanted)]
        self._commit(operations)
        self._assignments = wanted
        return not operations

    def _stalled_s(self, resource: str, now: float) -> float:
        progress = self.group.resources[resource].progress
        mark, since = self._progressed.get(resource, (None, now))
        if mark != (progress.number, progress.mark):
            self._progressed[resource] = (progress.number, progress.mark), (since := now)
        return now - since

    def _author(self, top: str, revision: int) -> tuple[str, str]:
        """The user and the note of a change, if the store records them and this host may read its keys."""
        spans, client = [Span(*map(to_bytes, subtree_range(top)))], self._client
        with suppress(EtcdError):
            if changelog.records_authors(client):
                for each in changelog.log(
                    client, spans, min_revision=revision, max_revision=revision, keys_only=True
                ):
                    return each.user, each.note
        return "", ""

    def _operation(self, key: str, write: Write) -> ops.Operation:
        done = ops.delete(key) if write.value is None else ops.put(key, write.value)
        if not write.is_guarded:
            return done
        return ops.txn([compare.mod_revision(key) == self.group.revisions.get(key, 0)], [done])

    def _changes(self, wanted: Mapping[str, Assignment]) -> Iterable[ops.Operation]:
        for member in self._assignments.keys() - wanted.keys():
            yield ops.delete(self._paths.assignment(member))
        for member, assignment in wanted.items():
            if assignment != self._assignments.get(member):
                yield ops.put(self._paths.assignment(member), dump(assignment), lease=self.lease.lease_id)

    def _commit(self, operations: Sequence[ops.Operation]) -> None:
        """Each transaction also puts the own key, so that the watch shows when it has been seen."""
        key = self._paths.coordinator
        mark = ops.put(key, ignore_value=True, ignore_lease=True)
        for batch in batches(operations):
            done = self._client.txn([compare.create_revision(key) == self._term], [*batch, mark])
            if not done.succeeded:
                raise Deposed("its lease has expired")
            self._written = done.revision

    def _absent_canary(self, host: str) -> AbsentCanary:
        key = host_key(self._config.report.prefix, host)
        is_alive, reports = None, {}
        with suppress(PermissionDenied):  # the role is from 0.1.0
            found = self._client.get_prefix(f"{key}/").kvs
            reports = {kv.key.decode(errors="replace").rpartition("/")[2]: parse(kv.value) for kv in found}
            is_alive = self._client.get(key) is not None
        return AbsentCanary(is_alive, reports)


class CoordinatorThread(threading.Thread):
    """Runs a coordinator until ``close`` or an error, and then frees its place."""

    def __init__(self, client: Client, coordinator: Coordinator, clock: Callable[[], float]) -> None:
        super().__init__(name="coordinator", daemon=True)
        self.rollouts: tuple[Progress, ...] = ()
        self._coordinator, self._clock = coordinator, clock
        self._inbox: queue.SimpleQueue[WatchBatch | EtcdError | None] = queue.SimpleQueue()
        self._ends_at = float("inf")
        self._last_revision = 0
        self._lag_check = LagCheck(client, *coordinator.group.paths.shared)
        self._start_watch()
        self.start()

    def close(self, revision: int) -> None:
        """End after the writes up to ``revision`` have had their effect."""
        self._last_revision, self._ends_at = revision, time.monotonic() + _LAST_STEPS_S
        self._inbox.put(None)
        self.join(_LAST_STEPS_S + 1)

    def _start_watch(self) -> None:
        self._watch = self._lag_check.watch(self._coordinator.revision + 1)
        threading.Thread(target=self._follow, name="group", daemon=True).start()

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
                is_settled = coordinator.step(time.monotonic(), self._clock())
                states = coordinator.group.resources.values()
                self.rollouts = tuple(each.progress for each in states if each.progress.number)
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
                if isinstance(item, Lagging | Compacted):  # an election would withdraw all grants
                    self._coordinator.read_group()
                    self._start_watch()
                elif isinstance(item, EtcdError):
                    raise item
                elif item is not None:
                    self._coordinator.take(item)
                item = self._inbox.get_nowait()
