"""A complete agent in a thread of the test, with a store in memory."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, cast

import pytest
import requests

from etcd_agent.config import agent_file
from etcd_agent.daemon import agent as daemon
from etcd_agent.daemon import passes
from etcd_agent.daemon.agent import Agent
from etcd_agent.daemon.systemd import Notifier
from etcd_agent.errors import StoreError
from etcd_agent.model.results import Entry, ResourceStatus, Snapshot
from etcd_agent.model.settings import AgentConfig
from etcd_agent.store.keyspace import in_subtree
from etcd_client import Event, EventKind, KeyValue, StoreReplaced, WatchBatch
from tests.servers import free_ports
from tests.waiting import WAIT_S, wait_until


class MemoryWatch:
    """Returns the items that a test adds: batches, or an exception to raise."""

    def __init__(self, above: str) -> None:
        self.above = above
        self.last_error: Exception | None = None
        self.items: queue.SimpleQueue[WatchBatch | Exception | None] = queue.SimpleQueue()

    def __iter__(self) -> Iterator[WatchBatch]:
        while (item := self.items.get()) is not None:
            if isinstance(item, Exception):
                raise item
            yield item

    def cancel(self) -> None:
        self.items.put(None)


class MemoryStore:
    """Replaces ``etcd_agent.store.follower.Store``. ``reads`` counts the agent's reads."""

    def __init__(self) -> None:
        self.cluster_id, self.revision = 7, 1
        self.keys: dict[str, Entry] = {}
        self.is_away = False
        self.reads = 0
        self.replacements = 0
        self.client = None
        self.watches: dict[str, MemoryWatch] = {}
        self.log: list[WatchBatch] = []
        self._lock = threading.Lock()

    def put(self, values: dict[str, str | None]) -> None:
        """Write all values in one transaction; None deletes a key."""
        with self._lock:
            self.revision += 1
            events = []
            for key, value in values.items():
                kind = EventKind.DELETE if value is None else EventKind.PUT
                content = b"" if value is None else value.encode()
                events.append(Event(kind, KeyValue(key.encode(), content, 1, self.revision, 1)))
                self.keys.pop(key, None)
                if value is not None:
                    self.keys[key] = Entry(content, self.revision)
            batch = WatchBatch(self.revision, tuple(events), self.cluster_id)
            self.log.append(batch)
            for watch in self.watches.values():
                watch.items.put(batch)

    def restore(self, values: dict[str, str], revision: int) -> None:
        """Replace the data by an older state of the same cluster. Watches notice it."""
        with self._lock:
            self.replacements += 1
            self.revision, self.log = revision, []
            self.keys = {key: Entry(value.encode(), revision) for key, value in values.items()}
            for watch in self.watches.values():
                watch.items.put(StoreReplaced(f"its revision went back to {revision}"))

    def read(self, tops: Sequence[str], above: str | None = None) -> Snapshot:
        with self._lock:
            self.reads += 1
            if self.is_away:
                raise StoreError("store: refused")
            entries = {
                key: entry for key, entry in self.keys.items() if any(in_subtree(key, top) for top in tops)
            }
            return Snapshot(self.cluster_id, self.revision, entries)

    def watch(self, above: str, tops: Sequence[str], start_revision: int) -> MemoryWatch:
        """All changes below ``above`` from the start revision on; the mirror filters them."""
        with self._lock:
            watch = MemoryWatch(above)
            for batch in self.log:
                if batch.revision >= start_revision:
                    watch.items.put(batch)
            self.watches[above] = watch
            return watch

    def learn_members(self) -> None:
        """It has one member for ever."""

    def close(self) -> None:
        for watch in self.watches.values():
            watch.cancel()


def _silent(config: AgentConfig) -> AgentConfig:
    """The store in memory has no client that could write reports."""
    return replace(config, report=replace(config.report, enabled=False))


class LiveAgent:
    """A running agent. ``sent``: its notifications to systemd."""

    def __init__(self, config: AgentConfig, load: Callable[[], AgentConfig] | None = None) -> None:
        self.sent: list[str] = []
        self.agent = Agent(config, load_config=load, notifier=Notifier(self.sent.append, {}))
        self.result: int | None = None
        self.thread = threading.Thread(target=self._run)
        self.thread.start()

    def _run(self) -> None:
        self.result = self.agent.run()

    def status(self, name: str = "app") -> ResourceStatus:
        return self.agent._scheduler.statuses.get(name) or ResourceStatus(name)

    def wait(self, name: str = "app", **wanted: Any) -> ResourceStatus:
        """Wait until the status of a resource has these values; a function checks a value itself."""

        def matches() -> bool:
            status = self.status(name)
            return all(
                value(getattr(status, field)) if callable(value) else getattr(status, field) == value
                for field, value in wanted.items()
            )

        wait_until(matches, f"{name}: {wanted}")
        return self.status(name)

    def stop(self) -> None:
        self.agent.stop()
        self.thread.join(WAIT_S)
        assert not self.thread.is_alive()


@contextmanager
def running(
    monkeypatch: pytest.MonkeyPatch,
    config: AgentConfig,
    store: MemoryStore,
    *plugins: object,
    load: Callable[[], AgentConfig] | None = None,
) -> Iterator[LiveAgent]:
    """Run the agent with its built-in plugin and ``plugins``."""
    builtin = passes.builtin_plugins()
    more = [(f"plugin{number}", plugin) for number, plugin in enumerate(plugins)]
    monkeypatch.setattr(passes, "builtin_plugins", lambda: [*builtin, *more])
    monkeypatch.setattr(daemon, "Store", lambda config: cast(Any, store))
    live = LiveAgent(_silent(config), lambda: _silent(load() if load else agent_file.load(config.source)))
    try:
        yield live
    finally:
        live.stop()


def with_metrics(config):
    """Return the configuration with an address for the metrics."""
    return replace(config, metrics_listen=f"127.0.0.1:{free_ports(1)[0]}")


def metrics_of(config):
    return requests.get(f"http://{config.metrics_listen}/metrics", timeout=WAIT_S).text
