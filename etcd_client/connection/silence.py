"""Leaves a member that has fallen silent, as when its machine loses its power. No connection ends then.

While a watch is open, a member that has sent nothing for `QUIET_S` is asked for `/version`, which costs etcd
and etcd-py less than any call. The member is left if it does not answer and another member does. So an outage
of the network moves nothing, and a client with one endpoint asks nothing.

A heartbeat costs a member still less. One watch asks for those, so a member that sends them is never quiet.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from math import inf
from typing import Protocol
from weakref import WeakKeyDictionary, WeakSet

from etcd_client._fork import ForkAware, ProcessLock
from etcd_client.connection.runtime import Flag, Runtime

logger = logging.getLogger(__name__)

QUIET_S = 3.0
ANSWER_S = 1.5
"""Leaves time for TCP to repeat a lost packet."""
HEARTBEAT = "Grpc-Metadata-etcd-py-heartbeat"
"""The header that asks etcd-py's gateway for empty lines in a stream. Other servers ignore it."""


class Listener(Protocol):
    """A watch of either API."""

    def _leave(self, endpoint: str) -> None:
        """End the stream if it comes from this endpoint. From any thread."""


class _Session(Protocol):
    """What the check needs of `BaseSession`."""

    runtime: Runtime
    clock: Callable[[], float]

    @property
    def endpoints(self) -> tuple[str, ...]: ...

    def endpoints_after(self, endpoint: str) -> list[str]: ...

    def avoid(self, silent: str, other: str) -> None: ...

    async def preferred_async(self) -> str: ...

    async def ping(self, endpoint: str, limit_s: float) -> bool: ...


class SilenceCheck(ForkAware):
    """The check of one client: one thread or task for all its watches. Thread-safe.

    `on_silence` is called with a member that is left, to end the calls that wait for it.
    """

    def __init__(self, session: _Session, *, is_enabled: bool) -> None:
        super().__init__()
        self.on_silence: Callable[[str], None] | None = None
        self._session = session
        self._is_enabled = is_enabled
        self._lock = ProcessLock(reentrant=True)  # A signal handler can cancel a watch.
        self._heard_s: dict[str, float] = {}
        self._watches: WeakKeyDictionary[Listener, str] = WeakKeyDictionary()
        self._with_heartbeats: WeakSet[Listener] = WeakSet()
        self._ended: Flag | None = None

    def heard(self, endpoint: str) -> None:
        """Note that a member has sent something."""
        self._heard_s[endpoint] = self._session.clock()

    def add(self, watch: Listener, endpoint: str) -> None:
        """Check this member for a watch, until `remove`."""
        self._notice_fork()
        with self._lock:
            self._watches[watch] = endpoint
        self.start()

    def claim_heartbeats(self, watch: Listener, endpoint: str) -> bool:
        """Return whether an added watch is to ask for heartbeats: no other watch gets this member's."""
        with self._lock:
            covered = {self._watches.get(other) for other in self._with_heartbeats if other is not watch}
            if self._ended is None or endpoint in covered:
                return False
            self._with_heartbeats.add(watch)
            return True

    def remove(self, watch: Listener) -> None:
        self._notice_fork()
        with self._lock:
            self._watches.pop(watch, None)
            self._with_heartbeats.discard(watch)
            self._end_if_unused()

    def start(self) -> None:
        """Begin the checks, if there are a watch and another member to go to."""
        with self._lock:
            if self._is_enabled and self._watches and self._ended is None and self._session.endpoints[1:]:
                ended = self._session.runtime.flag()
                self._session.runtime.start(self._run(ended), "etcd-silence-check")
                self._ended = ended

    def _end_if_unused(self) -> None:
        if not self._watches and self._ended is not None:
            self._ended.set()
            self._ended = None

    def _reset_in_child(self) -> None:
        self._watches, self._with_heartbeats, self._ended = WeakKeyDictionary(), WeakSet(), None

    async def _run(self, ended: Flag) -> None:
        session, pause_s = self._session, QUIET_S
        while not await session.runtime.wait(ended, pause_s):
            preferred = await session.preferred_async()
            with self._lock:
                self._end_if_unused()  # A watch may have been dropped without its end.
                in_use = {*self._watches.values(), preferred}
            for endpoint in in_use:
                if not ended.is_set() and self._rest_s(endpoint) <= 0:
                    await self._check(endpoint)
            pause_s = min((rest_s for rest_s in map(self._rest_s, in_use) if rest_s > 0), default=QUIET_S)

    def _rest_s(self, endpoint: str) -> float:
        """Return how long the member may still be quiet."""
        return self._heard_s.get(endpoint, -inf) + QUIET_S - self._session.clock()

    async def _check(self, endpoint: str) -> None:
        if await self._session.ping(endpoint, ANSWER_S):
            return
        for other in self._session.endpoints_after(endpoint):
            if await self._session.ping(other, ANSWER_S):
                if self._rest_s(endpoint) <= 0:
                    self._leave(endpoint, other)
                return

    def _leave(self, endpoint: str, other: str) -> None:
        logger.info("%s is silent; going on with %s", endpoint, other)
        self._session.avoid(endpoint, other)
        with self._lock:
            watches = list(self._watches)
        for watch in watches:
            watch._leave(endpoint)
        if self.on_silence is not None:
            self.on_silence(endpoint)
