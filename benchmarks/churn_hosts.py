"""The simulated hosts of `churn.py`: those of `fleet_hosts.py`, with the agent's scheduler.

One loop does for all hosts of a process what the agent's main loop does, and one watch serves them all.
"""

from __future__ import annotations

import logging
import os
import queue
import random
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from multiprocessing.connection import Connection
from typing import NamedTuple

from benchmarks.fleet_hosts import MemoryHost, connect
from benchmarks.invited import KEYS, name_of
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.scheduler import Scheduler
from etcd_agent.fleet.report import StoreReporter
from etcd_agent.model.gate import ApplyStep, PassResult
from etcd_agent.model.results import APPLIED, PassOutcome, Snapshot
from etcd_agent.model.settings import AgentConfig
from etcd_agent.store.follower import changes
from etcd_agent.store.keyspace import Mirror
from etcd_client import Client, Follow, Listing, WatchBatch
from etcd_fleet.protocol.entries import entries_of

_TURN_S = 0.02
_PASSES_AT_ONCE = 4

Inbox = queue.SimpleQueue[Callable[[], None]]


class Reload(NamedTuple):
    """When a host has reloaded, in seconds since the epoch, and the least key that its file then had."""

    at: float
    oldest_key: str


class ScheduledHost(MemoryHost):
    """A host whose scheduler decides when it makes a pass. Only the loop's thread uses the scheduler."""

    def __init__(self, config: AgentConfig, client: Client, inbox: Inbox) -> None:
        super().__init__(config, client, lambda name: inbox.put(partial(self._scheduler.wake, name)))
        self._inbox = inbox
        self._reporter = StoreReporter(config, client)
        self._scheduler: Scheduler = Scheduler(
            config.backend.retry,
            config.interval_s,
            config.on_error,
            random=random.random,
            clock=time.time,
            on_status=self._reporter.changed,
            awaits_group=self._gate.awaits_group,
        )
        self._scheduler.set_resources(config.resources, time.monotonic())
        self._key_mark: tuple[int, int] | None = None
        self.reloads: list[Reload] = []

    def changed(self) -> None:
        """Note that keys have changed."""
        self._scheduler.changed(self._resource, time.monotonic())

    def turn(self, pool: ThreadPoolExecutor, latest: Callable[[], Snapshot]) -> None:
        """Start a pass if it is due."""
        now = time.monotonic()
        for resource in self._scheduler.due(now):
            self._scheduler.started(resource, now)
            running = pool.submit(self._pass, latest)
            running.add_done_callback(lambda done: self._inbox.put(partial(self._finish, done)))
        self._scheduler.show_delays(now)

    def _pass(self, latest: Callable[[], Snapshot]) -> tuple[Snapshot, PassResult]:
        snapshot = latest()
        return snapshot, self._reconcile(snapshot)

    def _apply(self, step: ApplyStep) -> PassResult:
        result = super()._apply(step)
        if isinstance(result, PassOutcome) and result.kind is APPLIED:
            self.reloads.append(Reload(time.time(), min(self._files.keys)))
            self._inbox.put(partial(self._scheduler.swapping, self._resource.name))
            self._inbox.put(partial(self._reporter.swapping, self._resource.name))
        return result

    def _finish(self, done: Future[tuple[Snapshot, PassResult]]) -> None:
        snapshot, result = done.result()
        mark = (snapshot.data_revision, len(snapshot.entries))
        is_urgent = self._key_mark not in (None, mark)  # Each key has a lease.
        self._key_mark = mark
        if isinstance(result, PassOutcome):
            result = replace(result, is_urgent=is_urgent)
        self._scheduler.finished(self._resource, result, time.monotonic(), pending=False)
        self._reporter.saw_keys(self._resource.name, mark, is_urgent=is_urgent)


def _snapshot_after(mirror: Mirror, news: Listing | WatchBatch) -> Snapshot:
    """Update the mirror, and return its keys."""
    if isinstance(news, Listing):
        mirror.replace(news.cluster_id, news.revision, entries_of([news.kvs]))
    else:
        mirror.apply(news.revision, changes(news))
    return mirror.snapshot()


def serve(path: str, passwords: Mapping[int, str], pipe: Connection) -> None:
    """Run the hosts with these numbers and passwords. Any message on ``pipe`` gets each host's reloads."""
    logging.disable(logging.WARNING)
    threading.stack_size(512 << 10)
    os.nice(19)  # Real hosts take no processor from the member or from each other.
    config, inbox, pool = load(path), Inbox(), ThreadPoolExecutor(_PASSES_AT_ONCE)
    clients = {name_of(number): connect(config, number, password) for number, password in passwords.items()}
    hosts = [ScheduledHost(replace(config, host_id=name), client, inbox) for name, client in clients.items()]
    follow = Follow(next(iter(clients.values())), KEYS)
    snapshots = map(partial(_snapshot_after, Mirror([KEYS.rstrip("/")])), follow)
    latest = [seen := next(snapshots)]

    def follow_keys() -> None:
        for snapshot in snapshots:
            latest[0] = snapshot

    threading.Thread(target=follow_keys, daemon=True).start()
    while True:
        if pipe.poll(_TURN_S) and pipe.recv():
            pipe.send([host.reloads for host in hosts])
        for _ in range(inbox.qsize()):
            inbox.get()()
        former, seen = seen, latest[0]
        for host in hosts:
            if seen.entries is not former.entries:
                host.changed()
            host.turn(pool, lambda: latest[0])
