"""Live configuration: a program's settings, loaded from a prefix and kept current while it runs.

    config = LiveConfig(client, "/app/", on_change=lambda changes: print(changes.changed))
    connect(config["db/url"])

Keys are relative to the prefix (taken exactly as given, so end it with "/"). Keys and values are str,
decoded as UTF-8; bytes that are not UTF-8 become surrogate escapes, so that nothing is lost and `bytes_of`
gives back exactly what is stored. With `layers` instead of a prefix, a key of a later layer wins:

    LiveConfig(client, layers=["/app/default", "/app/env/%{env}", "/app/host/%H"], labels={"env": "staging"})

Invariants: what a reader sees is the whole prefix at one revision, never half a transaction. Values only
ever move to a newer state, or to that of a store which has replaced the old one (a restored backup); while no
server can be reached, the last values stay in force.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from inspect import isawaitable
from socket import gethostname
from types import MappingProxyType
from typing import Any

from etcd_client.arguments import all_of, check, check_given
from etcd_client.calls import DEFAULT_IDLE_TIMEOUT_S, BaseClient, runtime_of
from etcd_client.connection.runtime import Condition, Scope, Task, With, blocking, finish
from etcd_client.connection.session import Backoff
from etcd_client.errors import Closed, EtcdError
from etcd_client.follow import BaseFollow, Listing
from etcd_client.layers import LayeredFollow, spellings
from etcd_client.types import BytesLike, EventKind, WatchBatch, to_bytes

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """All values as of one store revision."""

    revision: int
    values: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Changes:
    """What became different at `revision`: new values by key, and the keys that are gone.

    Several revisions that arrive together are one Changes; only the last value of a key is in it.
    """

    revision: int
    changed: Mapping[str, str]
    removed: frozenset[str]


class BaseLiveConfig(Scope, Mapping[str, str]):
    """The keys under `prefix` as a read-only mapping that follows the store.

    It loads the prefix, and raises the errors of `etcd_client.errors` if it cannot. After that a thread or
    task follows it until `close`, through every loss of servers; `healthy` and `last_error` tell how it
    goes. `on_change` is called from there, in order of revisions, after the new values are in force;
    an exception that it raises is logged and stops nothing. Reading is safe from every thread; `snapshot`
    gives a state that stays as it is, for reading several values that belong together.

    In `layers`, %H is `host` (by default this machine's name), and %{NAME} is one of `labels`.
    """

    def __init__(
        self,
        client: BaseClient[Any],
        prefix: BytesLike | None = None,
        on_change: Callable[[Changes], object] | None = None,
        *,
        idle_timeout_s: float = DEFAULT_IDLE_TIMEOUT_S,
        layers: Sequence[str] = (),
        labels: Mapping[str, str] | None = None,
        host: str | None = None,
    ) -> None:
        self._runtime = runtime_of(client, self)
        check_given(on_change=on_change, labels=labels, host=host)
        self._follow: BaseFollow | LayeredFollow
        if not layers:
            check(prefix=prefix)
            self._name = self._prefix = to_bytes(prefix or b"")
            self._follow = BaseFollow(client, self._prefix, idle_timeout_s=idle_timeout_s)
        elif prefix is not None or isinstance(layers, str):
            raise TypeError("layers: expected a list of str, and no prefix")
        else:
            spelled = [
                spellings(each, host or gethostname(), labels or {})
                for each in all_of("layers", layers, str, "str")
            ]
            self._name, self._prefix = b",".join(to_bytes(f"{names[-1]}/") for names in spelled), b""
            self._follow = LayeredFollow(client, spelled, idle_timeout_s=idle_timeout_s)
        self._on_change = on_change
        self._client = client
        self._backoff = Backoff(client.random)
        self._closing = self._runtime.flag()
        self._moved = Condition(self._runtime)
        self._ended = False
        self._replacements = -1
        self._state = Snapshot(0, MappingProxyType({}))
        self._task: Task | None = None
        self._constructed()

    def _constructed(self) -> None:
        """A class whose calls block loads the prefix here."""

    async def _load(self) -> None:
        if (listing := await self._follow._next()) is None:
            raise Closed("the live configuration is closed")
        self._advance(listing)

    def _start(self) -> None:
        self._task = self._runtime.start(self._run(), f"etcd-live-{self._name.decode('utf-8', 'replace')}")

    def __getitem__(self, key: str) -> str:
        return self._state.values[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._state.values)

    def __len__(self) -> int:
        return len(self._state.values)

    def __repr__(self) -> str:
        return f"<LiveConfig {self._name!r} revision {self.revision}, {len(self)} keys>"

    async def _enter(self) -> None:
        if self._task is None:
            await self._load()
            self._start()

    async def _exit(self, error: BaseException | None) -> None:
        await self._close()

    @property
    def revision(self) -> int:
        """The store revision up to which the values are complete. Changes elsewhere do not move it.

        It goes back only when the store was replaced by an older one.
        """
        return self._state.revision

    @property
    def last_error(self) -> EtcdError | None:
        """What keeps it from following now; None when nothing does."""
        return self._follow.last_error

    @property
    def healthy(self) -> bool:
        """It is following: a change in the store will be seen. False also while the store has been replaced
        and the values are still those of the old one.
        """
        return not self._ended and self.last_error is None and not self._outdated

    def snapshot(self) -> Snapshot:
        """All values at one revision; it never changes."""
        return self._state

    def bytes_of(self, key: str) -> bytes:
        """The value of `key` as it is stored. Raises KeyError."""
        return to_bytes(self[key])

    async def _wait_for(self, revision: int, timeout_s: float) -> bool:
        """Waits until the values include `revision` (as returned by a put under the prefix).

        False when `timeout_s` is over, or when following has ended.
        """
        check(revision=revision, timeout_s=timeout_s)

        def reached() -> bool:
            # In this order: `_advance` replaces the values before they stop being outdated.
            return not self._outdated and self.revision >= revision

        await self._moved.wait_for(lambda: reached() or self._ended, timeout_s)
        return reached()

    async def _close(self) -> None:
        """Stops following; the last values stay readable. May be called from `on_change`."""
        self._closing.set()
        self._follow.cancel()
        if self._task is not None:
            await self._task.stop()
        if isinstance(self._follow, LayeredFollow):
            await self._follow.stop()

    @property
    def _outdated(self) -> bool:
        """The values are those of a store that was replaced since."""
        return self._replacements != self._client.replacements

    async def _run(self) -> None:
        try:
            while not self._closing.is_set():
                try:
                    item = await self._follow._next()
                except Closed:
                    return
                except EtcdError as error:
                    logger.warning("live configuration %r: %s; keeping the last values", self._name, error)
                    await self._runtime.wait(self._closing, self._backoff.next_s())
                    continue
                if item is None:
                    return
                self._backoff.reset()
                changes = self._advance(item)
                if changes is not None:
                    await self._tell(changes)
        finally:
            self._ended = True
            self._moved.notify()

    def _advance(self, item: Listing | WatchBatch) -> Changes | None:
        """Puts the state after `item` in force; what that changed, None for nothing."""
        before = self._state.values
        after = self._listed(item) if isinstance(item, Listing) else self._changed(before, item)
        self._state = Snapshot(item.revision, before if after == before else MappingProxyType(after))
        self._replacements = self._follow.replacements
        self._moved.notify()
        changed = {key: value for key, value in after.items() if before.get(key) != value}
        removed = frozenset(before.keys() - after.keys())
        if not changed and not removed:
            return None
        return Changes(item.revision, MappingProxyType(changed), removed)

    def _listed(self, listing: Listing) -> dict[str, str]:
        return {self._relative(kv.key): _text(kv.value) for kv in listing.kvs}

    def _changed(self, before: Mapping[str, str], batch: WatchBatch) -> dict[str, str]:
        after = dict(before)
        for event in batch.events:
            if event.kind is EventKind.PUT:
                after[self._relative(event.kv.key)] = _text(event.kv.value)
            else:
                after.pop(self._relative(event.kv.key), None)
        return after

    def _relative(self, key: bytes) -> str:
        return _text(key[len(self._prefix) :])

    async def _tell(self, changes: Changes) -> None:
        if self._on_change is None:
            return
        try:
            if isawaitable(result := self._on_change(changes)):
                await result
        except Exception:
            logger.exception("on_change failed for revision %d of %r", changes.revision, self._name)


class LiveConfig(BaseLiveConfig, With):
    """A live configuration that a thread keeps current. The constructor loads it."""

    def _constructed(self) -> None:
        finish(self._enter())

    wait_for = blocking(BaseLiveConfig._wait_for)
    close = blocking(BaseLiveConfig._close)


def _text(stored: bytes) -> str:
    return stored.decode("utf-8", "surrogateescape")
