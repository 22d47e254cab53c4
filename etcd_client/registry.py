"""Service discovery: who serves what, where, now.

    with Registration(client, "/services/web/host1", "10.0.0.7:8080", {"weight": 10}):
        serve()

    with Service(client, "/services/web/") as web:
        connect(web.pick().address)             # one after the other
        for endpoints in web: ...               # all of them, after every change

An endpoint is one key below the service's prefix, held by a lease: it is deleted when its program ends,
when its host dies, or when the lease is not renewed. Its value is the JSON of etcd's own clientv3/naming
(`{"Op":0,"Addr":"host:port","Metadata":...}`), so that Go's gRPC resolver finds the same endpoints.

A registration survives the loss of its lease, of the store and of the store's data: it is made again as soon
as that is possible. Followers keep the last endpoints while the store is away.
"""

from __future__ import annotations

import json
import logging
import threading
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from inspect import isawaitable
from typing import Any

from etcd_client.arguments import check, check_given
from etcd_client.calls import DEFAULT_IDLE_TIMEOUT_S, BaseClient, runtime_of
from etcd_client.client import Client
from etcd_client.connection.runtime import Condition, Scope, Task, With, blocking, finish
from etcd_client.connection.session import Backoff
from etcd_client.errors import EtcdError, NotFound, RequestError
from etcd_client.lease import BaseLease
from etcd_client.live import BaseLiveConfig
from etcd_client.types import BytesLike, KeyValue, to_bytes

logger = logging.getLogger(__name__)

DEFAULT_TTL_S = 15
_VERIFY_TTLS = 2


class NoEndpoint(LookupError):
    """A service has no endpoint now."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """One place where a service is. `name` is its key without the service's prefix; they are sorted by it."""

    name: str
    address: str
    metadata: Mapping[str, Any] = field(default_factory=dict, hash=False)

    def __lt__(self, other: Endpoint) -> bool:
        if not isinstance(other, Endpoint):
            return NotImplemented
        return (self.name, self.address) < (other.name, other.address)

    @property
    def host(self) -> str:
        """The host, an IPv6 address without its brackets."""
        return self.address.rpartition(":")[0].removeprefix("[").removesuffix("]")

    @property
    def port(self) -> int:
        return int(self.address.rpartition(":")[2])


def check_address(text: str) -> str:
    """`host:port` or `[IPv6]:port`, as it was given. Raises ValueError."""
    check(text=text)
    host, colon, port = text.rpartition(":")
    bare = ":" not in host or (host.startswith("[") and host.endswith("]"))
    if not colon or not host.strip("[]") or not bare or not port.isascii() or not port.isdigit():
        raise ValueError(f"expected host:port, not {text!r}")
    if not 0 < int(port) < 65536:
        raise ValueError(f"expected a port from 1 to 65535, not {text!r}")
    return text


def dump(address: str, metadata: Mapping[str, Any]) -> str:
    """The value of an endpoint's key."""
    check(address=address, metadata=metadata)
    document = {"Op": 0, "Addr": address, "Metadata": dict(metadata) or None}
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False)


def parse(name: str, value: BytesLike) -> Endpoint:
    """The endpoint in a key's value: clientv3/naming's JSON, or `host:port` alone. Raises ValueError."""
    check(name=name, value=value)
    text = _text(to_bytes(value)).strip()
    if not text.startswith("{"):
        return Endpoint(name, check_address(text))
    document = json.loads(text)
    address, metadata = document.get("Addr"), document.get("Metadata")
    if not isinstance(address, str):
        raise ValueError('expected {"Addr": "host:port", ...}')
    return Endpoint(name, check_address(address), metadata if isinstance(metadata, dict) else {})


class BaseRegistration(Scope):
    """Keeps `key` in the store, saying `address` and `metadata`, from `start` to `stop`.

    Its lease of `ttl_s` seconds is kept alive in the background. Lease and key are made again when they
    are lost, deleted, or forgotten by the store. `stop` takes the key away. `registered`: it stands there
    as far as is known; `last_error`: why not.

    An existing key is replaced (an earlier run of this program may have left it). While another program
    holds the key, it is left to that program, and registered again when that program is gone.
    """

    def __init__(
        self,
        client: BaseClient[Any],
        key: str,
        address: str,
        metadata: Mapping[str, Any] | None = None,
        *,
        ttl_s: int = DEFAULT_TTL_S,
    ) -> None:
        self._runtime = runtime_of(client, self)
        check(key=key, address=address, ttl_s=ttl_s)
        check_given(metadata=metadata)
        self.key = key
        self.last_error: EtcdError | None = None
        self._client = client
        self._value = dump(check_address(address), metadata or {})
        self._ttl_s = ttl_s
        self._lease: BaseLease | None = None
        self._wake = self._runtime.flag()
        self._stopping = False
        self._task: Task | None = None
        self._ready = self._runtime.flag()

    @property
    def registered(self) -> bool:
        lease = self._lease
        return lease is not None and not lease.lost.is_set()

    def start(self) -> None:
        """Registers in the background; does not wait for it."""
        if self._task is None:
            self._task = self._runtime.start(self._run(), f"register {self.key}")

    async def _wait(self, timeout_s: float) -> bool:
        """Waits until the key stands in the store for the first time."""
        check(timeout_s=timeout_s)
        return await self._runtime.wait(self._ready, timeout_s)

    async def _stop(self) -> None:
        """Takes the key away; takes at most as long as a request may. Otherwise the lease does it."""
        self._stopping = True
        self._wake.set()
        if self._task is not None:
            await self._runtime.shield(self._task.join(self._client.timeout_s))

    async def _enter(self) -> None:
        self.start()

    async def _exit(self, error: BaseException | None) -> None:
        await self._stop()

    async def _run(self) -> None:
        backoff = Backoff(self._client.random, base_s=0.2, max_s=max(1.0, self._ttl_s / 2))
        while not self._stopping:
            try:
                if self._lease is None or self._lease.lost.is_set():
                    await self._register()
                else:
                    await self._verify(self._lease)
                self.last_error = None
                backoff.reset()
                self._ready.set()
                pause_s = float(_VERIFY_TTLS * self._ttl_s)
            except EtcdError as error:
                log = logger.warning if self.last_error is None else logger.debug
                log("%s: not registered: %s", self.key, error)
                self.last_error = error
                pause_s = backoff.next_s()
            await self._runtime.wait(self._wake, pause_s)
            self._wake.clear()
        await self._leave()

    async def _register(self) -> None:
        lease = BaseLease(self._client._session, *await self._client._grant(self._ttl_s))
        try:
            await self._client._put(self.key, self._value, lease=lease)
        except RequestError:
            await lease._revoke()  # not to be left behind by each attempt
            raise
        if self._lease is not None:
            await self._lease._stop_keeping_alive()
        self._lease = lease
        lease.keep_alive(on_lost=self._wake.set)
        logger.info("%s: registered", self.key)

    async def _verify(self, lease: BaseLease) -> None:
        """From time to time: is the key still there, and still ours?"""
        found = await self._client._get(self.key)
        if found is None:
            logger.warning("%s: was deleted; registering again", self.key)
            try:
                await self._client._put(self.key, self._value, lease=lease)
            except NotFound:
                lease.lost.set()
                self._wake.set()
        elif found.lease != lease.lease_id:
            logger.warning("%s: another program holds this key; give each endpoint its own key", self.key)

    async def _leave(self) -> None:
        if self._lease is None:
            return
        try:
            await self._lease._revoke()
            logger.info("%s: taken away", self.key)
        except NotFound:
            logger.info("%s: had run out", self.key)
        except EtcdError as error:
            logger.warning("%s: %s; it runs out in %d s", self.key, error, self._ttl_s)


class Registration(BaseRegistration, With):
    """A registration that a thread keeps."""

    wait = blocking(BaseRegistration._wait)
    stop = blocking(BaseRegistration._stop)


class BaseService(Scope):
    """The endpoints below `prefix` (end it with "/"), kept current by a thread or task until `close`.

    It loads them, and raises the errors of `etcd_client.errors` if it cannot. `on_change` is called with all
    endpoints after every change, from that thread or task. Iterating gives them now and after every
    change, and ends with `close`. Thread-safe; each iterator belongs to one thread.
    """

    def __init__(
        self,
        client: BaseClient[Any],
        prefix: str,
        on_change: Callable[[tuple[Endpoint, ...]], object] | None = None,
        *,
        idle_timeout_s: float = DEFAULT_IDLE_TIMEOUT_S,
    ) -> None:
        self._moved = Condition(runtime_of(client, self))
        check(prefix=prefix)
        check_given(on_change=on_change)
        self.prefix = prefix
        self._on_change = on_change
        self._lock = threading.Lock()
        self._closed = False
        self._number = 0
        self._next = client.random.randrange(1 << 16)
        self._endpoints: tuple[Endpoint, ...] = ()
        self._live = BaseLiveConfig(client, prefix, self._changed, idle_timeout_s=idle_timeout_s)
        self._constructed()

    def _constructed(self) -> None:
        """A class whose calls block loads the endpoints here."""

    @property
    def endpoints(self) -> tuple[Endpoint, ...]:
        """All endpoints, by name."""
        return self._endpoints

    @property
    def healthy(self) -> bool:
        """It is following; otherwise `endpoints` are those last seen."""
        return self._live.healthy

    def pick(self) -> Endpoint:
        """The next endpoint, one after the other. Raises NoEndpoint."""
        with self._lock:
            if not self._endpoints:
                raise NoEndpoint(f"no endpoint under {self.prefix}")
            self._next += 1
            return self._endpoints[self._next % len(self._endpoints)]

    async def _wait_for(self, condition: Callable[[tuple[Endpoint, ...]], bool], timeout_s: float) -> bool:
        """Waits until the endpoints satisfy `condition`; False when `timeout_s` is over."""
        check(condition=condition, timeout_s=timeout_s)
        await self._moved.wait_for(lambda: condition(self._endpoints) or self._closed, timeout_s)
        return condition(self._endpoints)

    async def _close(self) -> None:
        """Ends following and every iterator; the last endpoints stay readable."""
        self._closed = True
        self._moved.notify()
        await self._live._close()

    async def _after(self, seen: int) -> tuple[int, tuple[Endpoint, ...]] | None:
        """Waits for another state than the one with the number `seen`: its number and its endpoints."""
        await self._moved.wait_for(lambda: self._closed or self._number != seen, None)
        with self._lock:
            return None if self._closed else (self._number, self._endpoints)

    async def _enter(self) -> None:
        if self._live._task is None:
            await self._live._load()
            self._take()
            self._live._start()

    async def _exit(self, error: BaseException | None) -> None:
        await self._close()

    async def _changed(self, changes: object) -> None:
        if self._take() and self._on_change and isawaitable(result := self._on_change(self._endpoints)):
            await result

    def _take(self) -> bool:
        """Put the present keys in force; False if the endpoints are the same."""
        endpoints = _endpoints(self._live.snapshot().values)
        with self._lock:
            if endpoints == self._endpoints:
                return False
            self._endpoints = endpoints
            self._number += 1
        self._moved.notify()
        return True


class Service(BaseService, With):
    """The endpoints of a service, kept current by a thread. The constructor loads them."""

    def _constructed(self) -> None:
        finish(self._enter())

    wait_for = blocking(BaseService._wait_for)
    close = blocking(BaseService._close)

    def __iter__(self) -> Iterator[tuple[Endpoint, ...]]:
        seen = -1
        while state := finish(self._after(seen)):
            seen, endpoints = state
            yield endpoints


def find(client: Client, prefix: str) -> tuple[Endpoint, ...]:
    """The endpoints below `prefix` (end it with "/") now, by name. Raises as `Client.get_prefix`."""
    check(client=client, prefix=prefix)
    return endpoints_in(client.get_prefix(prefix).kvs, prefix)


def endpoints_in(kvs: tuple[KeyValue, ...], prefix: str) -> tuple[Endpoint, ...]:
    """The endpoints in the keys of a prefix, by name."""
    return _endpoints({_text(kv.key.removeprefix(to_bytes(prefix))): _text(kv.value) for kv in kvs})


def _endpoints(values: Mapping[str, str]) -> tuple[Endpoint, ...]:
    made: list[Endpoint] = []
    for name in sorted(values):
        try:
            made.append(parse(name, values[name]))
        except (ValueError, AttributeError) as error:
            logger.warning("%s: not an endpoint: %s", name, error)
    return tuple(made)


def _text(value: bytes) -> str:
    return value.decode("utf-8", "replace")
