"""Runs a coordinator in real time: one thread watches the group, and another one takes the steps."""

from __future__ import annotations

import logging
import math
import queue
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from etcd_agent.rollout.coordinator.driver import Coordinator, Deposed
from etcd_client import Client, Compacted, EtcdError, WatchBatch
from etcd_client.lag import LagCheck, Lagging
from etcd_fleet.protocol.progress import Progress

logger = logging.getLogger(__name__)

_LAST_STEPS_S = 2.0
"""The most time that a closing coordinator takes to finish its work."""
# The time between two steps if no event arrives.
_STEP_WHILE_CLOSING_S = 0.1
_STEP_WHILE_OPEN_S = 1.0
_STEP_WHILE_IDLE_S = 60.0


class CoordinatorThread(threading.Thread):
    """Runs a coordinator until ``close`` or an error, and then frees its place. It starts at once."""

    def __init__(self, client: Client, coordinator: Coordinator, wall: Callable[[], float]) -> None:
        super().__init__(name="coordinator", daemon=True)
        self.rollouts: tuple[Progress, ...] = ()
        """The latest rollout of each resource, for any thread to read."""
        self._coordinator = coordinator
        self._wall = wall
        self._inbox: queue.SimpleQueue[WatchBatch | EtcdError | None] = queue.SimpleQueue()
        """Events of the watch, errors of the watch or the lease, and None only to wake the thread."""
        self._ends_at = math.inf
        self._last_revision = 0
        self._lag_check = LagCheck(client, *coordinator.group.paths.shared)
        self._start_watch()
        self.start()

    def close(self, revision: int) -> None:
        """End the thread after it has acted on the writes up to ``revision``, and wait briefly for that."""
        self._last_revision = revision
        self._ends_at = time.monotonic() + _LAST_STEPS_S
        self._inbox.put(None)
        self.join(_LAST_STEPS_S + 1)

    def notice(self, resource: str) -> None:
        """Ask the coordinator to read the resource's keys now. Any thread may call this."""
        self._coordinator.noticed.add(resource)
        self._inbox.put(None)

    def run(self) -> None:
        """Coordinate, and revoke the lease afterwards so that another agent can take over at once."""
        coordinator = self._coordinator
        group = coordinator.group.paths.group
        logger.info("group %s: this agent coordinates its rollouts", group)
        coordinator.lease.keep_alive(on_lost=lambda: self._inbox.put(Deposed("its lease has expired")))
        try:
            self._step_until_closed()
        except EtcdError as error:
            logger.warning("group %s: this agent no longer coordinates its rollouts: %s", group, error)
        except Exception:  # any error: another agent must be able to take over
            logger.exception("rollout: unexpected")
        self.rollouts = ()
        self._watch.cancel()
        with suppress(EtcdError):
            coordinator.lease.revoke()

    def _step_until_closed(self) -> None:
        """Take a step after each batch of events, and at intervals for the rules that depend on time."""
        coordinator = self._coordinator
        while time.monotonic() < self._ends_at:
            cpu_before_s = time.thread_time()
            is_settled = coordinator.step(time.monotonic(), self._wall())
            states = coordinator.group.resources.values()
            self.rollouts = tuple(state.progress for state in states if state.progress.number)
            if self._is_closing and is_settled and coordinator.revision >= self._last_revision:
                return
            time.sleep(time.thread_time() - cpu_before_s)  # Half of a core is left to the host's own work.
            self._receive(self._step_interval_s())

    @property
    def _is_closing(self) -> bool:
        """Whether ``close`` has been called."""
        return self._ends_at < math.inf

    def _step_interval_s(self) -> float:
        """Return how long to wait for an event before the next step."""
        if self._is_closing:
            return _STEP_WHILE_CLOSING_S
        return _STEP_WHILE_OPEN_S if any(rollout.is_open for rollout in self.rollouts) else _STEP_WHILE_IDLE_S

    def _receive(self, wait_s: float) -> None:
        """Wait for the inbox, and pass all that it has to the coordinator. Raises an error found there."""
        with suppress(queue.Empty):
            item = self._inbox.get(timeout=wait_s)
            while True:
                if isinstance(item, Lagging | Compacted):  # Giving up would withdraw all grants.
                    self._coordinator.read_group()
                    self._start_watch()
                elif isinstance(item, EtcdError):
                    raise item
                elif item is not None:
                    self._coordinator.take(item)
                item = self._inbox.get_nowait()

    def _start_watch(self) -> None:
        """Watch the group from the coordinator's revision on, in a thread of its own."""
        self._watch = self._lag_check.watch(self._coordinator.revision + 1)
        threading.Thread(target=self._forward_events, name="group", daemon=True).start()

    def _forward_events(self) -> None:
        """Put the events of the watch into the inbox, and the error that ends it."""
        try:
            for batch in self._watch:
                self._inbox.put(batch)
        except EtcdError as error:
            self._inbox.put(error)
