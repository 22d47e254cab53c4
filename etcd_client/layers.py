"""Layers: several prefixes that are read as one, at one revision. A key of a later layer wins."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any
from urllib.parse import quote

from etcd_client import ops
from etcd_client.calls import BaseClient
from etcd_client.connection.runtime import Task
from etcd_client.connection.session import Backoff
from etcd_client.errors import Closed, EtcdError
from etcd_client.follow import BaseFollow, Listing
from etcd_client.types import RangeResult

_PLACEHOLDER = re.compile(r"%(?:\{([^{}]*)\}|(.?))", re.DOTALL)


def expanded(layer: str, host: str, labels: Mapping[str, str]) -> str:
    """The layer with the host for %H, a label for %{NAME}, and % for %%. Raises ValueError."""

    def value(found: re.Match[str]) -> str:
        if found[2] == "%":
            return "%"
        if found[1] is None and found[2] != "H":
            raise ValueError(f"{layer}: expected %H, %{{LABEL}} or %%, not {found[0]!r}")
        # Without its layer, a host of production would run with the defaults.
        if not (text := host if found[1] is None else labels.get(found[1])):
            raise ValueError(f"{layer}: {found[0]} has no value; labels: {', '.join(labels) or 'none'}")
        return quote(text, safe="@:+=,")

    return _PLACEHOLDER.sub(value, layer)


class LayeredFollow:
    """As `BaseFollow`, but each item is a Listing of all layers, with keys that are relative to them.

    Each layer has a watch of its own, so the user needs no permission for their common parent, which has the
    layers of other hosts. The watches advance separately, so they only tell when to read all layers again.
    """

    def __init__(self, client: BaseClient[Any], prefixes: Sequence[bytes], *, idle_timeout_s: float) -> None:
        self.replacements = client.replacements
        self._client = client
        self._prefixes = prefixes
        self._follows = [BaseFollow(client, each, idle_timeout_s=idle_timeout_s) for each in prefixes]
        self._tasks: list[Task] = []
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
        """After `cancel`: waits for the end of the watches."""
        for task in self._tasks:
            await task.stop()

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
        self._tasks = self._tasks or [
            runtime.start(self._watch(each), "etcd-layer") for each in self._follows
        ]
        return listing

    async def _read(self) -> Listing:
        replacements = -1
        while replacements != self._client.replacements:
            replacements = self._client.replacements
            done = await self._client._txn(success=map(ops.get_prefix, self._prefixes))
        self.replacements = replacements
        layers = [each for each in done.responses if isinstance(each, RangeResult)]
        kvs = {
            kv.key[len(prefix) :]: kv
            for prefix, layer in zip(self._prefixes, layers, strict=True)
            for kv in layer.kvs
        }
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
