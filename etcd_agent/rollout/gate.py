"""Connects the passes of an agent with its rollout group: ``Membership`` with a lock and threads.

One thread follows the host's assignment. Another one renews the leases, repeats writes that have failed, and
stands for coordinator while the host has none. Both start with the first pass.
"""

from __future__ import annotations

import logging
import math
import random
import threading
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial

from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.gate import ApplyStep, HostFiles, PassResult
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource, Retry
from etcd_agent.process.backoff import backoff_s
from etcd_agent.rollout.coordinator.driver import Coordinator
from etcd_agent.rollout.coordinator.thread import CoordinatorThread
from etcd_agent.rollout.host.membership import Membership
from etcd_agent.rollout.host.outcomes import store_error
from etcd_agent.rollout.host.reconciler import Surroundings
from etcd_agent.rollout.host.version_file import StateFile, StateFileOnDisk
from etcd_agent.rollout.restarts import Processes, main_processes
from etcd_agent.store.follower import with_remedy
from etcd_client import Client, Closed, EtcdError, EventKind, Follow, KeyValue, Listing, NotNow, WatchBatch
from etcd_fleet.protocol.codec import load
from etcd_fleet.protocol.codes import HostState, WaitNotice, WaitReason
from etcd_fleet.protocol.entries import Entries
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import Assignment, Grant

logger = logging.getLogger(__name__)

_ANSWER_S = 0.5
"""A pass waits so long for its grant, which saves a second rendering if a slot is free."""
_RETRY = Retry(backoff_s=0.5, max_backoff_s=15.0)
_CAMPAIGN_S = 3.0
"""The least time between two campaigns of a host without an assignment."""
_CAMPAIGN_SPREAD_S = 0.02
"""For each member. Each campaign rewrites the host's records, which must not flood a new coordinator."""
_LONGEST_SLEEP_S = 60.0
_NEVER = math.inf


class FleetGate:
    """Implements ``Gate``. One lock serialises all requests, so a host never takes two slots."""

    def __init__(
        self,
        config: AgentConfig,
        client: Client,
        wake: Callable[[str], None],
        state_file: Callable[[str], StateFile] | None = None,
    ) -> None:
        """Prepare the membership. ``state_file`` replaces a resource's file in the state directory."""
        self._config = config
        self._client = client
        self._member = Membership(
            config,
            client,
            wake,
            state_file or partial(StateFileOnDisk, config.state_dir),
            session=random.getrandbits(48) + 1,
            clock=time.monotonic,
            wall=time.time,
        )
        self._lock = threading.Condition()
        self._tick_needed = threading.Event()
        self._follow: Follow | None = None
        self._store_replacements = 0
        self._coordinator: CoordinatorThread | None = None
        self._campaign_at = _NEVER
        self._has_campaigned = False
        """It has stood for election since the last news of its assignment."""
        self._group_size = 0
        """About how many members the group had at this host's latest assignment."""
        self.plugins: PluginSet | None = None
        """Those that observe the services. Without them, each change gets the bake time of a restart."""
        self.granted_bake_s: dict[str, float] = {}
        """The bake time of each resource's latest attempt. A policy can exceed the resource's own."""
        self._processes_before: dict[str, Processes | None] = {}

    @property
    def rollouts(self) -> tuple[Progress, ...]:
        """The latest rollout of each resource, if this agent is the coordinator. From any thread."""
        return self._coordinator.rollouts if self._coordinator else ()

    # --- for passes and the scheduler ---

    def reconcile(
        self,
        resource: Resource,
        snapshot: Snapshot | None,
        observe: Callable[[], HostFiles],
        apply: Callable[[ApplyStep], PassResult],
        *,
        force: bool = False,
    ) -> PassResult:
        """Run a pass under the lock, except for its steps, and then publish the records."""
        has_keys = snapshot is not None
        agent = Surroundings(
            observe,
            partial(self._unlocked, apply),
            partial(self._tell_coordinator, resource.name),
            self._sleep,
        )
        with self._lock:
            if has_keys and not self._member.written_revision and self._coordinator is None:
                self._depose_old_coordinator()
            outcome = self._member.begin_pass(resource).run_pass(resource, snapshot, agent, force)
        with self._lock, suppress(EtcdError):  # The next tick repeats the writes.
            if has_keys or self._follow is not None:  # The host does not join before it has keys.
                self._start_threads()
                self._member.end_pass(resource.name)
        self._tick_needed.set()
        return outcome

    def _depose_old_coordinator(self) -> None:
        """Take over as coordinator if the present one is of an earlier release, which would misread this
        host's status.
        """
        with suppress(EtcdError):
            if won := Coordinator.campaign(self._client, self._config, only_against_old=True):
                self._coordinator = CoordinatorThread(self._client, won, time.time)

    def _unlocked(self, apply: Callable[[ApplyStep], PassResult], step: ApplyStep) -> PassResult:
        """Call ``apply(step)`` with the lock released, so that other threads can renew leases and receive
        answers.
        """
        self._lock.release()
        try:
            return apply(step)
        finally:
            self._lock.acquire()

    def _sleep(self, seconds: float) -> None:
        self._lock.wait_for(lambda: False, seconds)

    def _tell_coordinator(self, name: str, through_store: bool) -> None:
        """Ask the coordinator to read the keys of the resource ``name``. Raises EtcdError.

        With ``through_store``, ask by publishing this host's status. Otherwise only a coordinator that runs
        in this process is told.
        """
        if through_store:
            self._start_threads()
            self._member.tracked[name].publisher.is_urgent = True
            self._member.flush()
        elif self._coordinator is not None:
            self._coordinator.notice(name)

    def rendered(self, resource: Resource, files_hash: str) -> None:
        """Note which files the running step would write."""
        with self._lock:
            self._member.tracked[resource.name].reconciler.runner.note_rendered(files_hash)

    def is_exposed(self, resource: Resource) -> bool:
        """Whether the host has run a change of the resource that is not in the last good state yet."""
        with self._lock:
            return self._member.tracked[resource.name].records.exposure is not None

    def note_failing(self, resource: Resource, names: Collection[str]) -> None:
        """Tell the group which health checks and targets fail with the files on disk."""
        with self._lock:
            self._member.tracked[resource.name].records.note_failing(names)
        if names:  # A slow answer comes after the end of the pass.
            self._tick_needed.set()

    def without_held_parts(self, resource: Resource, entries: Entries, written: Collection[str]) -> Entries:
        """Return the keys for the plan of a write: the parts that stay held have their last good keys."""
        with self._lock:
            tracked = self._member.tracked.get(resource.name)
            return tracked.reconciler.parts.without_held(entries, written) if tracked else entries

    def note_repaired(self, resource: Resource, names: Collection[str]) -> None:
        """Tell the group what the running step has made work, before the end of its bake time."""
        with self._lock:
            self._member.tracked[resource.name].records.note_repaired(names)
        self._tick_needed.set()

    def acquire(self, resource: Resource, revision: int) -> WaitNotice | None:
        """Ask for a grant, wait a moment for it, and take the slot. Returns None, or why to wait."""
        records = self._member.tracked[resource.name].records
        has_slot, repeats_bake = records.attempt is not None, records.has_unfinished_bake
        notice = self._ask(resource, partial(self._member.claim, resource.name, revision))
        if not has_slot and (attempt := records.attempt):
            self._begin_attempt(resource, attempt.grant, repeats_bake=repeats_bake)
        return notice

    def _begin_attempt(self, resource: Resource, grant: Grant, *, repeats_bake: bool) -> None:
        """Note the bake time, and which processes run, if that can shorten it."""
        self.granted_bake_s[resource.name] = grant.bake_s
        # A bake time that is repeated may be that of an earlier restart.
        running = self._processes(resource) if grant.reload_bake_s is not None else None
        may_have_restarted = repeats_bake and running != self._processes_before.get(resource.name)
        self._processes_before[resource.name] = None if may_have_restarted else running

    def _processes(self, resource: Resource) -> Processes | None:
        """Return the main processes of the resource's services, if they are known. Without the lock."""
        return main_processes(self.plugins, resource) if self.plugins else None

    def await_turn(self, resource: Resource) -> WaitNotice | None:
        """Ask for a grant and wait a moment for it, but do not use it. Returns None, or why to wait."""
        return self._ask(resource, partial(self._member.notice_for, resource.name))

    def is_forced(self, resource: Resource, targets: Sequence[str]) -> bool:
        """Whether an operator has forced the running step. Without the store, the change goes on waiting."""
        with self._lock, suppress(EtcdError):
            return self._member.is_forced(resource.name, targets)
        return False

    def _ask(self, resource: Resource, then: Callable[[], WaitNotice | None]) -> WaitNotice | None:
        """Ask for a grant, wait a moment for it, and return the result of ``then``."""
        with self._lock:
            tracked = self._member.tracked[resource.name]
            records = tracked.records
            if records.status.state == HostState.STARTING:
                return WaitNotice(WaitReason.KEYS, "the keys have not arrived yet")
            tracked.is_pass_waiting = True
            try:
                self._start_threads()
                self._member.ask(resource.name)
                self._lock.wait_for(lambda: records.attempt or records.current_grant, _ANSWER_S)
                return then()
            except EtcdError as error:
                raise store_error(error, resource) from error
            finally:
                tracked.is_pass_waiting = False
                self._tick_needed.set()

    def bake(self, resource: Resource, baked_s: float) -> float | None:
        """Return the bake time that is left after another ``baked_s``; None if it is interrupted."""
        before = self._processes_before.get(resource.name)
        if not baked_s and before is not None and self._processes(resource) == before:
            self._member.shorten_bake(resource.name)
        return self._member.bake(resource.name, baked_s)

    def awaits_group(self, name: str) -> bool:
        """Whether the resource has files, and only waits for its group or its bake time."""
        return self._member.awaits_group(name)

    def join_without_resources(self) -> None:
        """Join if the group has an open rollout, although no pass will come. It does not wait.

        If all hosts have lost their last resource, nobody else is left to end that rollout.
        """
        if not self._member.tracked:
            threading.Thread(target=self._join_if_rollout_is_open, name="rollout", daemon=True).start()

    def _join_if_rollout_is_open(self) -> None:
        """Read the group's rollouts, and start the threads if one is open; retry after errors."""
        failures = 0
        while not self._member.is_closed:
            try:
                rollouts = self._client.get_prefix(self._member.paths.folder("state")).kvs
            except NotNow:
                failures += 1
                time.sleep(backoff_s(_RETRY, failures, random.random))
                continue
            except EtcdError as error:
                logger.debug("rollout: %s", error)
                return
            if any(load(Progress, kv.value).is_open for kv in rollouts):
                with self._lock:
                    self._start_threads()
            return

    def close(self) -> None:
        """Leave the group. As its coordinator, first act on this host's last records."""
        with self._lock:
            self._campaign_at = _NEVER
            if self._follow is not None:
                self._follow.cancel()
            if self._coordinator is not None:
                self._coordinator.close(self._member.written_revision)
            self._member.leave()
        self._tick_needed.set()

    def _start_threads(self) -> None:
        """Start both threads, unless they run or the gate is closed."""
        if self._follow is not None or self._member.is_closed:
            return
        # As a prefix, this also covers the longer id that a member takes when it meets a clone.
        self._follow = Follow(self._client, self._member.paths.assignment(self._member.id))
        self._store_replacements = self._follow.replacements
        threading.Thread(
            target=self._follow_assignment, args=(self._follow,), name="assignment", daemon=True
        ).start()
        threading.Thread(target=self._tick_until_closed, name="rollout", daemon=True).start()

    # --- the thread that follows the assignment ---

    def _follow_assignment(self, follow: Follow) -> None:
        """Pass each change of the assignment to the member until the gate closes; retry after errors."""
        failures = 0
        while not self._member.is_closed:
            try:
                for news in follow:
                    failures = 0
                    with self._lock:
                        self._take_news(news, follow.replacements)
                return
            except EtcdError as error:
                failures += 1
                logger.debug("rollout: %s", error)
                time.sleep(backoff_s(_RETRY, failures, random.random))

    def _take_news(self, news: Listing | WatchBatch, store_replacements: int) -> None:
        """Pick this member's assignment from a listing or from events, and notice a replaced store."""
        key = self._member.paths.assignment(self._member.id).encode()
        if isinstance(news, Listing):
            if store_replacements != self._store_replacements:
                self._store_replacements = store_replacements
                self._member.distrust_store(is_replaced=True)
            self._take_assignment(next((kv for kv in news.kvs if kv.key == key), None))
        elif events := [event for event in news.events if event.kv.key == key]:
            self._take_assignment(events[-1].kv if events[-1].kind is EventKind.PUT else None)

    def _take_assignment(self, kv: KeyValue | None) -> None:
        """Give the member its assignment, wake the passes that wait, and plan a campaign if one is due."""
        if previous := self._member.assignment:
            self._group_size = previous.members
        self._member.take_assignment(kv)
        if self._member.assignment is None:
            self._campaign_at = time.monotonic() + _campaign_delay_s(previous)
        else:
            self._campaign_at = time.monotonic() if self._member.assignment.takes_over else _NEVER
        self._has_campaigned = False
        self._lock.notify_all()
        self._tick_needed.set()

    # --- the thread of leases, timers and elections ---

    @property
    def _has_finished(self) -> bool:
        """Whether the gate is closed, and no pass needs its slot any longer."""
        return self._member.is_closed and not self._member.is_changing

    def _tick_until_closed(self) -> None:
        """Call the member's ``tick`` and stand for election whenever that is due; retry after errors."""
        failures = 0
        while True:
            self._tick_needed.clear()
            try:
                with self._lock:
                    tick_at = self._member.tick()
                    self._campaign_if_due()
                    due_at = min(tick_at, self._campaign_at)
                    if self._has_finished:
                        return
            except Exception as error:  # any error: the leases must still be renewed
                if isinstance(error, Closed) or self._has_finished:
                    return
                failures += 1
                self._back_off(error, failures)
            else:
                failures = 0
                self._tick_needed.wait(min(_LONGEST_SLEEP_S, max(0.0, due_at - time.monotonic())))

    def _back_off(self, error: Exception, failures: int) -> None:
        """Log a failed tick, the first one as a warning, and sleep; but not so long that a slot expires."""
        if not isinstance(error, EtcdError):
            logger.exception("rollout: unexpected")
        logger.log(logging.DEBUG if failures > 1 else logging.WARNING, "rollout: %s", with_remedy(error))
        time.sleep(min(backoff_s(_RETRY, failures, random.random), self._config.rollout.lease_ttl_s / 3))

    def _campaign_if_due(self) -> None:
        """Stand for coordinator if it is time, and plan the next try. An assignment cancels that."""
        member = self._member
        if member.assignment is None and self._campaign_at == _NEVER and member.written_revision:
            self._campaign_at = time.monotonic() + _CAMPAIGN_S  # It has taken another id, without any event.
        if time.monotonic() < self._campaign_at or member.is_closed:
            return
        if self._coordinator is None or not self._coordinator.is_alive():
            is_asked = member.assignment is not None and member.assignment.takes_over
            won = Coordinator.campaign(self._client, self._config, is_asked=is_asked)
            self._coordinator = CoordinatorThread(self._client, won, time.time) if won else None
        if self._has_campaigned:
            # There is a coordinator, and still no assignment: someone may have deleted this host's records.
            member.distrust_store()
        self._has_campaigned = True
        spread_s = max(_CAMPAIGN_S, _CAMPAIGN_SPREAD_S * self._group_size)
        self._campaign_at = time.monotonic() + _CAMPAIGN_S + spread_s * random.random()


def _campaign_delay_s(lost: Assignment | None) -> float:
    """Return a random delay before a campaign: up to about 2 ms for each member, and at most 5 s.

    All hosts lose their assignments at once. The first one to stand then spares most of the others.
    """
    if lost is None:
        return 0.0
    return random.random() * min(5.0, 0.002 * lost.members)
