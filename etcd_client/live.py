"""Live configuration: a program's settings, loaded from a prefix and kept current while it runs.

    config = LiveConfig(client, "/app/", on_change=lambda changes: print(changes.changed))
    connect(config["db/url"])

Keys are relative to the prefix (taken exactly as given, so end it with "/"). Keys and values are str,
decoded as UTF-8; bytes that are not UTF-8 become surrogate escapes, so that nothing is lost and `bytes_of`
gives back what is stored. Only the tag `!!plain`, with which `apply --nested` records a type, is left out.
With `layers` instead of a prefix, a key of a later layer wins:

    LiveConfig(client, layers=["/app/default", "/app/env/%{env}", "/app/host/%H"], labels={"env": "staging"})

Invariants: what a reader sees is the whole prefix at one revision, never half a transaction. Values only
ever move to a newer state, or to that of a store which has replaced the old one (a restored backup); while no
server can be reached, the last values stay in force.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from os import PathLike
from socket import gethostname
from time import monotonic
from types import MappingProxyType
from typing import Any

from etcd_client._background import Background
from etcd_client._fork import is_before_uwsgi_fork
from etcd_client._live_opener import LiveOpener
from etcd_client._local_copy import LocalCopy
from etcd_client._versioned_mapping import VersionedMapping
from etcd_client.arguments import all_of, check, check_given
from etcd_client.calls import DEFAULT_IDLE_TIMEOUT_S, BaseClient, runtime_of
from etcd_client.connection.runtime import THREADS, Scope, With, blocking, finish
from etcd_client.connection.session import Backoff
from etcd_client.errors import Closed, EtcdError, NotNow, SealError, ServerError, Unavailable
from etcd_client.follow import BaseFollow, Listing
from etcd_client.layers import LayeredFollow, spellings
from etcd_client.types import BytesLike, EventKind, KeyValue, WatchBatch, to_bytes
from etcd_common import literals

logger = logging.getLogger(__name__)

_CATCH_UP_S = 1.0
"""How long reads in a forked child wait for the present values, before they return the inherited ones."""
_NOT_LOADED = -1


@dataclass(frozen=True, slots=True)
class Snapshot:
    """All values as of one store revision."""

    revision: int
    values: Mapping[str, str]

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (type(self), self.revision, dict(self.values))


@dataclass(frozen=True, slots=True)
class Changes:
    """What became different at `revision`: new values by key, and the keys that are gone.

    Several revisions that arrive together are one Changes; only the last value of a key is in it.
    """

    revision: int
    changed: Mapping[str, str]
    removed: frozenset[str]

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (type(self), self.revision, dict(self.changed), self.removed)


def _unpickle(kind: Callable[..., object], revision: int, values: dict[str, str], *rest: object) -> object:
    """Makes a Snapshot or Changes again; pickle cannot store their read-only mapping."""
    return kind(revision, MappingProxyType(values), *rest)


class BaseLiveConfig(Scope, VersionedMapping):
    """The keys under `prefix` as a read-only mapping that follows the store.

    It loads the prefix, and raises the errors of `etcd_client.errors` if it cannot. After that a thread or
    task follows it until `close`, through every loss of servers; `healthy` and `last_error` tell how it
    goes. `on_change` is called from there, in order of revisions, after the new values are in force;
    an exception that it raises is logged and stops nothing. Reading is safe from every thread. A loop sees
    one revision, and any other lookup the newest; `snapshot` gives a state that stays as it is, for reading
    several values that belong together.

    In `layers`, %H is `host` (by default this machine's name), and %{NAME} is one of `labels`.
    `cache_file` keeps a local copy, which is loaded if the store is down at the start.
    `key_file` opens sealed values, which stay sealed in that copy. If a value does not open, the last values
    stay, and each later write is another try; at the start it raises SealError.
    Without `key_file`, a sealed key is left out.
    It continues to follow in a forked child, and a `with` block starts it again after `close`.
    `on_change_in_children`: whether such a child calls `on_change` too.
    """

    _kind = "live configuration"  # for the log
    _follow_class: type[BaseFollow] = BaseFollow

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
        cache_file: str | PathLike[str] | None = None,
        on_change_in_children: bool = True,
        key_file: str | PathLike[str] | None = None,
    ) -> None:
        self._runtime = runtime_of(client, self)
        check_given(on_change=on_change, labels=labels, host=host, cache_file=cache_file)
        check_given(key_file=key_file)
        check(on_change_in_children=on_change_in_children)
        self._opener = LiveOpener(key_file)
        self._stored: Mapping[str, str] = {}  # with sealed text, which the values never have
        self._seal_error: SealError | None = None
        self._new_follow: Callable[[], BaseFollow | LayeredFollow]
        if not layers:
            check(prefix=prefix)
            self._name = self._prefix = to_bytes(prefix or b"")
            self._new_follow = partial(
                self._follow_class, client, self._prefix, idle_timeout_s=idle_timeout_s
            )
        elif prefix is not None or isinstance(layers, str):
            raise TypeError("layers: expected a list of str, and no prefix")
        else:
            spelled = [
                spellings(each, host or gethostname(), labels or {})
                for each in all_of("layers", layers, str, "str")
            ]
            self._name, self._prefix = b",".join(to_bytes(f"{names[-1]}/") for names in spelled), b""
            self._new_follow = partial(LayeredFollow, client, spelled, idle_timeout_s=idle_timeout_s)
        self._on_change = on_change
        self._on_change_in_children = on_change_in_children
        self._client = client
        self._follow = self._new_follow()
        self._copy = None if cache_file is None else LocalCopy(cache_file, _text(self._name))
        self._background = Background(
            self._runtime, f"etcd-live-{self._name.decode('utf-8', 'replace')}", self._resume_in_child
        )
        self._moved = self._background.progress
        self._is_new = True  # neither started nor closed yet
        self._replacements = _NOT_LOADED
        self._state = Snapshot(0, MappingProxyType({}))
        self._reported: Mapping[str, str] | None = None  # what the next Changes are relative to
        self._catch_up_until_s = 0.0
        self._thread_in_callback: int | None = None
        self._constructed()

    def _constructed(self) -> None:
        """A class whose calls block loads the prefix here."""

    def _newest(self) -> Mapping[str, str]:
        return self.snapshot().values

    def __repr__(self) -> str:
        return f"<LiveConfig {self._name!r} revision {self._state.revision}, {len(self._state.values)} keys>"

    async def _enter(self) -> None:
        self._before_use()
        if not self._background.is_running:
            self._start(await self._load())

    async def _load(self) -> BaseFollow | LayeredFollow:
        """Loads the values from the store, or else from the local copy. Returns what follows them."""
        self._follow = follow = self._new_follow()
        try:
            listing = await follow._next()
        except (NotNow, ServerError) as error:
            copied = await self._runtime.offload(self._copy.load) if self._copy else None
            if copied is None:
                raise
            logger.warning("%s %r: %s; using the stale local copy", self._kind, _text(self._name), error)
            self._replacements = _NOT_LOADED
            if self._reported is None:  # Values from before a `close` are at least as new as the copy.
                revision, values = copied
                self._stored = values
                opened = self._opener.opened(values, self._state.values, lambda key: None)
                self._state = Snapshot(revision, MappingProxyType(opened))
        else:
            if listing is None:
                raise Closed("the live configuration is closed")
            await self._advance(listing, follow)
            if self._seal_error and self._reported is None:
                await _end(follow)
                raise self._seal_error
        if self._reported is None:
            self._reported = self._state.values
        return follow

    def _start(self, follow: BaseFollow | LayeredFollow) -> None:
        if self._runtime is THREADS and is_before_uwsgi_fork():
            finish(_end(follow))
            self._background.leave_to_children()
        elif self._background.start(partial(self._run, follow), follow.cancel):
            self._follow, self._is_new = follow, False
        else:  # Another thread or task was faster.
            follow.cancel()

    def _resume_in_child(self) -> None:
        # The thread that has forked is the child's main thread.
        if self._runtime is THREADS and self._thread_in_callback == threading.main_thread().ident:
            self._on_change = None  # It starts processes, whose number would double with each change.
        if not self._on_change_in_children:
            self._on_change = None
        self._replacements = _NOT_LOADED
        self._catch_up_until_s = monotonic() + _CATCH_UP_S
        self._follow = self._new_follow()
        self._start(self._follow)

    def _before_use(self) -> None:
        """In a forked child, resumes following. With threads it also waits briefly for the present values."""
        self._background.resume_if_inherited()
        if self._replacements != _NOT_LOADED or self._runtime is not THREADS:
            return
        if (left_s := self._catch_up_until_s - monotonic()) > 0:
            finish(self._moved.wait_for(lambda: not self._outdated or self._ended, left_s))

    async def _exit(self, error: BaseException | None) -> None:
        await self._close()

    @property
    def revision(self) -> int:
        """The store revision up to which the values are complete. Changes elsewhere do not move it.

        It goes back only when the store was replaced by an older one.
        """
        return self.snapshot().revision

    @property
    def last_error(self) -> EtcdError | None:
        """What keeps it from following now; None when nothing does."""
        self._before_use()
        if self._background.is_inherited and not is_before_uwsgi_fork():
            return Unavailable("it has not resumed since the fork; with asyncio, use it in an event loop")
        return self._follow.last_error or self._seal_error

    @property
    def healthy(self) -> bool:
        """Whether it is following: a change in the store will be seen.

        False also while the store has been replaced and the values are still those of the old one.
        """
        return self.last_error is None and not self._ended and not self._outdated

    @property
    def stale(self) -> bool:
        """The store may have newer values: these are from the local copy, or it is not following."""
        return not self.healthy

    def snapshot(self) -> Snapshot:
        """All values at one revision; it never changes."""
        self._before_use()
        return self._state

    def bytes_of(self, key: str) -> bytes:
        """The value of `key` as it is stored, or as it was sealed. Raises KeyError."""
        return to_bytes(self[key])

    async def _wait_for(self, revision: int, timeout_s: float) -> bool:
        """Waits until the values include `revision` (as returned by a put under the prefix).

        False when `timeout_s` is over, or when following has ended.
        """
        check(revision=revision, timeout_s=timeout_s)
        self._show_newest()
        self._background.resume_if_inherited()

        def reached() -> bool:
            # In this order: `_advance` replaces the values before they stop being outdated.
            return not self._outdated and self._state.revision >= revision

        await self._moved.wait_for(lambda: reached() or self._ended, timeout_s)
        return reached()

    async def _close(self) -> None:
        """Stops following; the last values stay readable. May be called from `on_change`."""
        follow = self._follow
        self._is_new = False
        await self._background.stop()
        await _end(follow)

    @property
    def _ended(self) -> bool:
        return not self._is_new and not self._background.is_running

    @property
    def _outdated(self) -> bool:
        """This process has not loaded the values from the store, or that was replaced since."""
        return self._replacements != self._client.replacements

    async def _run(self, follow: BaseFollow | LayeredFollow) -> None:
        stopping, backoff = self._background.stopping, Backoff(self._client.random)
        await self._report_changes()  # those between a `close` and this start
        while not stopping.is_set():
            try:
                item = await follow._next()
            except Closed:
                return
            except EtcdError as error:
                logger.warning("%s %r: %s; keeping the last values", self._kind, _text(self._name), error)
                await self._runtime.wait(stopping, backoff.next_s())
                continue
            if item is None:
                return
            backoff.reset()
            await self._advance(item, follow)
            await self._report_changes()

    async def _advance(self, item: Listing | WatchBatch, follow: BaseFollow | LayeredFollow) -> None:
        """Puts the state after `item` in force."""
        before = self._state.values
        stored = self._listed(item) if isinstance(item, Listing) else self._changed(self._stored, item)
        self._stored = stored
        try:
            after = self._opener.opened(stored, before, partial(self._stored_key, follow))
        except SealError as error:
            if str(error) != str(self._seal_error):
                logger.warning("%s %r: %s; keeping the last values", self._kind, _text(self._name), error)
            self._seal_error = error
            return
        self._seal_error = None
        if self._copy is not None:
            await self._runtime.offload(partial(self._copy.save, item.revision, stored))
        self._state = Snapshot(item.revision, before if after == before else MappingProxyType(after))
        self._replacements = follow.replacements
        self._moved.notify()

    def _stored_key(self, follow: BaseFollow | LayeredFollow, key: str) -> bytes:
        """Returns the name that a key has in the store."""
        name = to_bytes(key)
        return follow.stored_keys[name] if isinstance(follow, LayeredFollow) else self._prefix + name

    def _takes(self, kv: KeyValue) -> bool:
        """Whether a key belongs among the values."""
        return True

    def _listed(self, listing: Listing) -> dict[str, str]:
        return {self._relative(kv.key): _value(kv.value) for kv in listing.kvs if self._takes(kv)}

    def _changed(self, before: Mapping[str, str], batch: WatchBatch) -> dict[str, str]:
        after = dict(before)
        for event in batch.events:
            if event.kind is EventKind.PUT and self._takes(event.kv):
                after[self._relative(event.kv.key)] = _value(event.kv.value)
            else:
                after.pop(self._relative(event.kv.key), None)
        return after

    def _relative(self, key: bytes) -> str:
        return _text(key[len(self._prefix) :])

    async def _report_changes(self) -> None:
        """Calls `on_change` if the values differ from those of its last call."""
        before, state = self._reported or {}, self._state
        self._reported = state.values
        if self._on_change is None:
            return
        changed = {key: value for key, value in state.values.items() if before.get(key) != value}
        removed = frozenset(before.keys() - state.values.keys())
        if changed or removed:
            changes = Changes(state.revision, MappingProxyType(changed), removed)
            name = f"revision {state.revision}: on_change"
            self._thread_in_callback = threading.get_ident()
            await self._background.call_back(partial(self._on_change, changes), name)
            self._thread_in_callback = None


class LiveConfig(BaseLiveConfig, With):
    """A live configuration that a thread keeps current. The constructor loads it."""

    def _constructed(self) -> None:
        finish(self._enter())

    wait_for = blocking(BaseLiveConfig._wait_for)
    close = blocking(BaseLiveConfig._close)


async def _end(follow: BaseFollow | LayeredFollow) -> None:
    """Cancels `follow`, and waits for its threads or tasks."""
    follow.cancel()
    if isinstance(follow, LayeredFollow):
        await follow.stop()


def _value(stored: bytes) -> str:
    return str(literals.restored(_text(stored)))


def _text(stored: bytes) -> str:
    return stored.decode("utf-8", "surrogateescape")
