"""Layers: several prefixes that are read as one, at one revision. A key of a later layer wins."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any
from urllib.parse import quote

from etcd_client import ops
from etcd_client._background import Background
from etcd_client.calls import BaseClient
from etcd_client.connection.session import Backoff
from etcd_client.errors import Closed, EtcdError, PermissionDenied
from etcd_client.follow import BaseFollow, Listing
from etcd_client.types import RangeResult, prefix_range_end, to_bytes

logger = logging.getLogger(__name__)

_MOST_READS = 200
PLACEHOLDER = re.compile(r"%(?:\{([^{}]*)\}|(.?))", re.DOTALL)


def expanded(layer: str, host: str, labels: Mapping[str, str], *, as_written: bool = False) -> str:
    """The layer with the host for %H, a label for %{NAME}, and % for %%. Raises ValueError.

    Host and labels are percent-encoded unless `as_written`.
    """

    def value(found: re.Match[str]) -> str:
        if found[2] == "%":
            return "%"
        if found[1] is None and found[2] != "H":
            raise ValueError(f"{layer}: expected %H, %{{LABEL}} or %%, not {found[0]!r}")
        # Without its layer, a host of production would run with the defaults.
        if not (text := host if found[1] is None else labels.get(found[1])):
            raise ValueError(f"{layer}: {found[0]} has no value; labels: {', '.join(labels) or 'none'}")
        return text if as_written else quote(text, safe="@:+=,")

    return PLACEHOLDER.sub(value, layer)


def spellings(layer: str, host: str, labels: Mapping[str, str]) -> tuple[str, ...]:
    """The prefixes of a layer; the later one wins. Raises ValueError.

    The last has host and labels as they are written. If percent-encoding changes them, that name comes
    first: version 0.2.0 read only this one.
    """
    both = (expanded(layer, host, labels), expanded(layer, host, labels, as_written=True))
    return tuple(dict.fromkeys(each.rstrip("/") for each in both))


async def readable_layers(
    client: BaseClient[Any],
    layers: Sequence[Sequence[str]],
    warn: Callable[[str], object],
    range_of: Callable[[str], tuple[str, str]] = lambda name: (f"{name}/", f"{name}0"),
) -> list[list[str]]:
    """The `spellings` of each layer, without one that the user may not read if the other may be read.

    A role that was made for one spelling has no permission for the other. `warn` is also told of a layer
    that has keys only in another letter case. range_of: the keys of a layer whose permission is tried.
    """
    found = []
    for names in layers:
        has_keys: dict[str, bool] = {}
        for name in names:
            with suppress(PermissionDenied):
                has_keys[name] = (await _first_key(client, *range_of(name)) or "").startswith(f"{name}/")
        found.append(list(has_keys or names))
        written = names[-1]
        if has_keys and written not in has_keys:
            warn(f"the layer {written} is not read: the user may read only its encoded name {names[0]}")
        elif has_keys and not any(has_keys.values()):
            with suppress(PermissionDenied):
                is_empty = await _first_key(client, f"{written}/") is None
                if is_empty and (other := await _in_other_case(client, written)):
                    warn(f"the layer {written} has no keys, but {other} has; their letter case differs")
    return found


async def _first_key(client: BaseClient[Any], start: str, end: str = "") -> str | None:
    """The first key of a range, or None. Without `end`, `start` is a prefix."""
    range_end = end or prefix_range_end(start)
    kvs = (await client._range(start, range_end, limit=1, keys_only=True, serializable=True)).kvs
    return kvs[0].key.decode("utf-8", "surrogateescape") if kvs else None


async def _in_other_case(client: BaseClient[Any], layer: str) -> str | None:
    """A prefix with keys that differs from `layer` only in letter case.

    It follows only beginnings that have keys: about one read for each letter, however many hosts have layers.
    """
    wanted, beginnings = f"{layer}/", []
    key: str | None = wanted
    at = 0
    for _ in range(_MOST_READS):
        # Each letter that this key shares with the layer may continue in its other case, too.
        while key is not None and at < len(wanted):
            letters = {
                each for each in (wanted[at].lower(), wanted[at].upper(), wanted[at]) if len(each) == 1
            }
            beginnings += [key[:at] + each for each in sorted(letters - {key[at : at + 1]})]
            key, at = key if key[at : at + 1] in letters else None, at + 1
        if key is not None and key[: len(wanted)] != wanted:
            return key[: len(layer)]
        if not beginnings:
            break
        beginning = beginnings.pop()
        key, at = await _first_key(client, beginning), len(beginning)
    return None


class LayeredFollow:
    """As `BaseFollow`, but each item is a Listing of all layers, with keys that are relative to them.

    Each layer has a watch of its own, so the user needs no permission for their common parent, which has the
    layers of other hosts. The watches advance separately, so they only tell when to read all layers again.
    """

    def __init__(
        self, client: BaseClient[Any], layers: Sequence[Sequence[str]], *, idle_timeout_s: float
    ) -> None:
        """layers: the `spellings` of each."""
        self.replacements = client.replacements
        self._client = client
        self._layers = layers
        self._idle_timeout_s = idle_timeout_s
        self._prefixes: list[bytes] = []
        self.stored_keys: dict[bytes, bytes] = {}
        """The name in the store of each key of the latest listing."""
        self._follows: list[BaseFollow] = []
        self._watchers: list[Background] = []
        self._changed = client._runtime.flag()
        self._cancelled = client._runtime.flag()
        self._error: EtcdError | None = None
        self._changed.set()

    @property
    def last_error(self) -> EtcdError | None:
        return next(filter(None, (self._error, *(each.last_error for each in self._follows))), None)

    def cancel(self) -> None:
        self._cancelled.set()
        self._changed.set()
        for each in self._follows:
            each.cancel()

    async def stop(self) -> None:
        """Wait for the end of the watches, after `cancel`."""
        for watcher in self._watchers:
            await watcher.stop()

    async def _next(self) -> Listing | None:
        runtime = self._client._runtime
        await runtime.wait(self._changed, None)
        self._changed.clear()
        if self._cancelled.is_set():
            self._changed.set()
            return None
        try:
            listing = await self._read()
        except EtcdError as error:
            self._error = error
            self._changed.set()
            raise
        self._error = None
        if not self._follows:
            idle_s = self._idle_timeout_s
            self._follows = [BaseFollow(self._client, each, idle_timeout_s=idle_s) for each in self._prefixes]
            if self._cancelled.is_set():  # meanwhile, by another thread
                self.cancel()
            for follow in self._follows:
                watcher = Background(runtime, "etcd-layer")
                watcher.start(partial(self._watch, follow))
                self._watchers.append(watcher)
        return listing

    async def _read(self) -> Listing:
        if not self._prefixes:
            layers = await readable_layers(self._client, self._layers, logger.warning)
            self._prefixes = [to_bytes(f"{name}/") for names in layers for name in names]
        replacements = -1
        while replacements != self._client.replacements:
            replacements = self._client.replacements
            done = await self._client._txn(success=map(ops.get_prefix, self._prefixes))
        self.replacements = replacements
        results = [each for each in done.responses if isinstance(each, RangeResult)]
        kvs = {
            kv.key[len(prefix) :]: kv
            for prefix, layer in zip(self._prefixes, results, strict=True)
            for kv in layer.kvs
        }
        self.stored_keys = {key: kv.key for key, kv in kvs.items()}
        return Listing(done.revision, tuple(replace(kvs[key], key=key) for key in sorted(kvs)), 0)

    async def _watch(self, follow: BaseFollow) -> None:
        backoff = Backoff(self._client.random)
        while True:
            try:
                item = await follow._next()
            except Closed:
                item = None
            except EtcdError:  # `last_error` has it
                await self._client._runtime.wait(self._cancelled, backoff.next_s())
                continue
            if item is None:
                self.cancel()
                return
            backoff.reset()
            if isinstance(item, Listing) or item.events:
                self._changed.set()
