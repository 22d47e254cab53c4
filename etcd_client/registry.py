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
import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Any

from etcd_client._background import Background
from etcd_client._discovery import drain, formats
from etcd_client._discovery.follow import ServiceFollow
from etcd_client._fork import ProcessLock
from etcd_client._registered_key import RegisteredKey
from etcd_client.arguments import check, check_given
from etcd_client.calls import DEFAULT_IDLE_TIMEOUT_S, BaseClient, runtime_of
from etcd_client.client import Client
from etcd_client.connection.runtime import Scope, With, blocking, finish
from etcd_client.errors import EtcdError
from etcd_client.live import BaseLiveConfig
from etcd_client.types import BytesLike, KeyValue, to_bytes

logger = logging.getLogger(__name__)

DEFAULT_TTL_S = 15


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


def parse(name: str, value: BytesLike, *, has_lease: bool = False) -> Endpoint:
    """The endpoint in a key's value: `host:port`, or JSON in a known format. Raises ValueError.

    has_lease: the key has a lease, so the value is no setting, even with a field such as `user`.
    """
    check(name=name, value=value, has_lease=has_lease)
    return _endpoint(name, formats.decode(_text(to_bytes(value)), has_lease=has_lease))


def _endpoint(name: str, decoded: formats.Decoded) -> Endpoint:
    try:
        return Endpoint(name, check_address(decoded.address), decoded.metadata)
    except ValueError:
        # Without the value: the error is logged, and a setting beside the endpoints may have a password.
        raise ValueError("expected host:port, with a port from 1 to 65535") from None


class BaseRegistration(Scope):
    """Keeps `key` in the store, saying `address` and `metadata`, from `start` to `stop`.

    Its lease of `ttl_s` seconds is kept alive in the background. Lease and key are made again when they
    are lost, deleted, or forgotten by the store. `stop` takes the key away. `registered`: it stands there
    as far as is known; `last_error`: why not. `value` is stored instead of etcd's format.

    An existing key is replaced (an earlier run of this program may have left it). While another program
    holds the key, it is left to that program, and registered again when that program is gone. The same
    holds for an administrator's override.

    Registrations with the same key and address share it: it stays until the last one stops. One that was
    started before a fork stays the parent's; the child can `start` its own share.
    """

    def __init__(
        self,
        client: BaseClient[Any],
        key: str,
        address: str,
        metadata: Mapping[str, Any] | None = None,
        *,
        ttl_s: int = DEFAULT_TTL_S,
        value: str | None = None,
    ) -> None:
        self._runtime = runtime_of(client, self)
        check(key=key, address=address, ttl_s=ttl_s)
        check_given(metadata=metadata, value=value)
        check_address(address)
        self.key = key
        self.last_error: EtcdError | None = None
        self._client = client
        self._value = dump(address, metadata or {}) if value is None else value
        self._ttl_s = ttl_s
        self._address = address
        self._background = Background(self._runtime, f"register {key}")
        self._run: RegisteredKey | None = None

    @property
    def registered(self) -> bool:
        is_kept = self._background.is_running or self._background.is_inherited
        return is_kept and self._run is not None and self._run.is_registered

    def start(self) -> None:
        """Registers in the background, also after `stop`; does not wait for it."""
        run = RegisteredKey(
            self._client,
            self.key,
            self._value,
            self._ttl_s,
            is_same_endpoint=self._is_same_endpoint,
            report=self._report,
        )
        if self._background.start(run.keep, run.leave):
            self._run = run
            self._background.progress.notify()

    async def _wait(self, timeout_s: float) -> bool:
        """Waits until the key is in the store for the first time since `start`."""
        check(timeout_s=timeout_s)
        return await self._background.progress.wait_for(
            lambda: self._run is not None and self._run.was_registered, timeout_s
        )

    async def _stop(self, *, ttl_s: int | None = None) -> None:
        """Takes the key away; takes at most as long as a request may. Otherwise the lease does it.

        With `ttl_s` the key stays for so long, for a successor to take it over.
        """
        check_given(ttl_s=ttl_s)
        if self._run is not None:
            self._run.last_ttl_s = ttl_s
        await self._background.stop_gracefully(self._client.timeout_s)

    async def _enter(self) -> None:
        self.start()

    async def _exit(self, error: BaseException | None) -> None:
        await self._stop()

    def _is_same_endpoint(self, value: bytes) -> bool:
        """Whether a stored value has this address. Workers can differ in metadata, as during an upgrade."""
        if value == to_bytes(self._value):
            return True
        try:
            return parse(self.key, value, has_lease=True).address == self._address
        except ValueError:
            return False

    def _report(self, error: EtcdError | None) -> None:
        if error is not None:
            level = logging.WARNING if self.last_error is None else logging.DEBUG
            logger.log(level, "%s: not registered: %s", self.key, error)
        self.last_error = error
        self._background.progress.notify()


class Registration(BaseRegistration, With):
    """A registration that a thread keeps."""

    wait = blocking(BaseRegistration._wait)
    stop = blocking(BaseRegistration._stop)


@dataclass(frozen=True, slots=True)
class _Parsed:
    """The endpoints in one snapshot of the keys. serving: those that `pick` returns."""

    values: Mapping[str, str]
    endpoints: tuple[Endpoint, ...]
    serving: tuple[Endpoint, ...]


class _LiveRegistrations(BaseLiveConfig):
    """The keys of a service."""

    _kind = "service"
    _follow_class = ServiceFollow

    def _takes(self, kv: KeyValue) -> bool:
        return _is_no_setting(kv)


class BaseService(Scope):
    """The endpoints below `prefix` (end it with "/"), kept current by a thread or task until `close`.

    It loads them, and raises the errors of `etcd_client.errors` if it cannot. `on_change` is called with all
    endpoints after every change, from that thread or task. Iterating gives them now and after every
    change, and ends with `close`. Thread-safe; each iterator belongs to one thread.
    `cache_file` keeps a local copy, which is loaded if the store is down at the start.
    `other_formats`: False reads only etcd's format and `host:port`, not the JSON of other frameworks.
    `exact_prefix`: the prefix `/orders` also has the directory `/orders-admin/`.
    `on_change_in_children`: as for a `LiveConfig`.
    """

    def __init__(
        self,
        client: BaseClient[Any],
        prefix: str,
        on_change: Callable[[tuple[Endpoint, ...]], object] | None = None,
        *,
        idle_timeout_s: float = DEFAULT_IDLE_TIMEOUT_S,
        cache_file: str | os.PathLike[str] | None = None,
        other_formats: bool = True,
        exact_prefix: bool = False,
        on_change_in_children: bool = True,
    ) -> None:
        runtime_of(client, self)
        check(prefix=prefix, other_formats=other_formats, exact_prefix=exact_prefix)
        check_given(on_change=on_change)
        self.prefix = prefix
        self._endpoints_in = partial(_endpoints, other_formats=other_formats, exact_prefix=exact_prefix)
        self._on_change = on_change
        self._lock = ProcessLock()
        self._next = client.random.randrange(1 << 16)
        self._parsed = _Parsed({}, (), ())
        self._reported: tuple[Endpoint, ...] | None = None  # the last argument of `on_change`
        self._live = _LiveRegistrations(
            client,
            prefix,
            None if on_change is None else self._changed,
            idle_timeout_s=idle_timeout_s,
            cache_file=cache_file,
            on_change_in_children=on_change_in_children,
        )
        self._constructed()

    def _constructed(self) -> None:
        """A class whose calls block loads the endpoints here."""

    @property
    def endpoints(self) -> tuple[Endpoint, ...]:
        """All endpoints that are not drained, by name."""
        return self._parse().endpoints

    def _parse(self) -> _Parsed:
        values, parsed = self._live.snapshot().values, self._parsed
        if values is not parsed.values:
            endpoints = self._endpoints_in(values, self.prefix)
            serving = tuple(endpoint for endpoint in endpoints if formats.weight_of(endpoint.metadata) != 0)
            parsed = self._parsed = _Parsed(values, endpoints, serving)
        return parsed

    @property
    def healthy(self) -> bool:
        """It is following; otherwise `endpoints` are those last seen."""
        return self._live.healthy

    def pick(self, *, any_weight: bool = False) -> Endpoint:
        """The next endpoint, one after the other. Raises NoEndpoint.

        any_weight: also one with the weight 0.
        """
        check(any_weight=any_weight)
        parsed = self._parse()
        endpoints = parsed.endpoints if any_weight else parsed.serving
        if not endpoints:
            skipped = " but those with the weight 0, which any_weight=True takes" if parsed.endpoints else ""
            raise NoEndpoint(f"no endpoint under {self.prefix}{skipped}")
        with self._lock:
            self._next += 1
            # Forked workers inherit the counter, and should not all begin with the same endpoint.
            return endpoints[(self._next + os.getpid()) % len(endpoints)]

    async def _wait_for(self, condition: Callable[[tuple[Endpoint, ...]], bool], timeout_s: float) -> bool:
        """Waits until the endpoints satisfy `condition`; False when `timeout_s` is over."""
        check(condition=condition, timeout_s=timeout_s)
        await self._live._moved.wait_for(lambda: condition(self.endpoints) or self._live._ended, timeout_s)
        return condition(self.endpoints)

    async def _close(self) -> None:
        """Ends following and every iterator; the last endpoints stay readable."""
        await self._live._close()

    async def _after(self, seen: tuple[Endpoint, ...] | None) -> tuple[Endpoint, ...] | None:
        """Waits for other endpoints than `seen` and returns them; None when following has ended."""
        await self._live._moved.wait_for(lambda: self.endpoints != seen or self._live._ended, None)
        return None if self._live._ended else self.endpoints

    async def _enter(self) -> None:
        if self._reported is None:
            follow = await self._live._load()
            self._reported = self.endpoints
            self._live._start(follow)
        else:
            await self._live._enter()

    async def _exit(self, error: BaseException | None) -> None:
        await self._close()

    def _changed(self, changes: object) -> object:
        """Calls `on_change` if the endpoints differ, and returns its result, which may be awaitable."""
        before, self._reported = self._reported, self.endpoints
        return self._on_change(self._reported) if self._on_change and self._reported != before else None


class Service(BaseService, With):
    """The endpoints of a service, kept current by a thread. The constructor loads them."""

    def _constructed(self) -> None:
        finish(self._enter())

    wait_for = blocking(BaseService._wait_for)
    close = blocking(BaseService._close)

    def __iter__(self) -> Iterator[tuple[Endpoint, ...]]:
        endpoints = None
        while (endpoints := finish(self._after(endpoints))) is not None:
            yield endpoints


def find(
    client: Client, prefix: str, *, other_formats: bool = True, exact_prefix: bool = False
) -> tuple[Endpoint, ...]:
    """The endpoints below `prefix` (end it with "/") now, by name. Raises as `Client.get_prefix`.

    other_formats, exact_prefix: as for a `Service`.
    """
    check(client=client, prefix=prefix, other_formats=other_formats, exact_prefix=exact_prefix)
    kvs = client.get_prefix(prefix).kvs
    return endpoints_in(kvs, prefix, other_formats=other_formats, exact_prefix=exact_prefix)


def endpoints_in(
    kvs: tuple[KeyValue, ...], prefix: str, *, other_formats: bool = True, exact_prefix: bool = False
) -> tuple[Endpoint, ...]:
    """The endpoints in the keys of a prefix, by name."""
    top = to_bytes(prefix)
    values = {_text(kv.key.removeprefix(top)): _text(kv.value) for kv in kvs if _is_no_setting(kv)}
    return _endpoints(values, prefix, other_formats=other_formats, exact_prefix=exact_prefix)


def _is_no_setting(kv: KeyValue) -> bool:
    """Whether a key may be an endpoint; logs a setting. It is decided here, where the lease is known."""
    try:
        formats.decode(_text(kv.value), has_lease=bool(kv.lease))
    except formats.Setting as error:
        logger.warning("%s: not an endpoint: %s", _text(kv.key), error)
        return False
    except ValueError:  # It may be the mark of a drained endpoint.
        return True
    return True


def _without_other_services(values: Mapping[str, str], prefix: str) -> Mapping[str, str]:
    """Leaves out the folder `/orders-admin/` if the prefix is `/orders`.

    Adding a slash would not do: a prefix may be a whole key, or the start of keys such as `/orders/host1`.
    """
    if not prefix[-1:].isalnum():
        return values
    beside = {name for name in values if name and not name.startswith("/")}
    if beside:
        _warn_once_of_missing_slash(prefix)
    return {name: value for name, value in values.items() if name not in beside or "/" not in name}


@lru_cache
def _warn_once_of_missing_slash(prefix: str) -> None:
    logger.warning(
        "the prefix %r also matches longer names: such keys count as endpoints, such directories do not; "
        'end it with "/" to get one service, or pass exact_prefix=True to get the directories too',
        prefix,
    )


@lru_cache
def _warn_once_of_mixed_formats(prefix: str, name: str, framework: str) -> None:
    logger.warning(
        "%s%s counts as an endpoint in the format of %s, unlike others there; "
        "if it is a setting, pass other_formats=False",
        prefix,
        name,
        framework,
    )


def _endpoints(
    values: Mapping[str, str], prefix: BytesLike, *, other_formats: bool, exact_prefix: bool
) -> tuple[Endpoint, ...]:
    """The endpoints in values that have passed `_is_no_setting`, by name."""
    top = _text(to_bytes(prefix))
    if not exact_prefix:
        values = _without_other_services(values, top)
    made: list[Endpoint] = []
    first_names: dict[str, str] = {}  # by framework
    marks = drain.marks_in(values.items())
    for name in sorted(name for name in values if not drain.is_mark(name)):
        try:
            decoded = formats.decode(values[name], has_lease=True)
            if decoded.framework and not other_formats:
                raise ValueError('expected {"Addr": "host:port", ...}')
            made.append(_endpoint(name, decoded))
        except ValueError as error:
            logger.warning("%s: not an endpoint: %s", name, error)
        else:
            first_names.setdefault(decoded.framework, name)
    if first_names.pop("", None) is not None:
        for framework, name in first_names.items():
            _warn_once_of_mixed_formats(top, name, framework)
    return tuple(
        endpoint for endpoint in made if not drain.is_drained(endpoint.name, endpoint.address, marks)
    )


def _text(value: bytes) -> str:
    return value.decode("utf-8", "replace")
