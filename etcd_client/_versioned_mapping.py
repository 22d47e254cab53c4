"""A mapping whose content is replaced as a whole. An iteration sees one version, and a lookup the newest.

Two forms get the keys first and look them up afterwards, so each has a rule:

- `for key in mapping: mapping[key]` raises no KeyError: while a loop is at a key that has been deleted, the
  newest value of that key is its last one.
- `dict(mapping)` and `**mapping` give one version. They read `keys()` to the end and at once look up each key
  in order, which is all that a mapping sees of them. Any other call, or a pause, ends such a copy.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import ItemsView, Iterator, KeysView, Mapping, ValuesView
from contextvars import ContextVar
from dataclasses import dataclass
from time import monotonic
from typing import TypeVar, cast, overload

T = TypeVar("T")

_MISSING = object()
_LONGEST_PAUSE_S = 1.0
"""Between two steps of a copy. `", ".join(mapping.keys())` begins like one, and must not affect a lookup that
comes much later."""


@dataclass(slots=True)
class _Loop:
    """An iteration over the keys. key: where it is, None after its end. value: the last one seen there."""

    mapping: VersionedMapping
    process_id: int  # A process that was started in the loop inherits it, and never advances it.
    key: str | None = None
    value: str = ""

    def is_at(self, mapping: VersionedMapping, key: str) -> bool:
        """Whether the body of this loop is running for that key, in this process."""
        is_running = self.key is not None and self.process_id == os.getpid()
        return is_running and self.mapping is mapping and self.key == key


@dataclass(slots=True)
class _Copy:
    """A reading of `keys()`. due: the items to be looked up next, once it has reached its end."""

    mapping: VersionedMapping
    due: deque[tuple[str, str]]
    last_step_s: float = 0.0

    def take(self, key: str) -> str | None:
        """Returns the value of `key` if its lookup is the next step of this copy."""
        now_s = monotonic()
        if not self.due or self.due[0][0] != key or now_s - self.last_step_s >= _LONGEST_PAUSE_S:
            return None
        self.last_step_s = now_s
        return self.due.popleft()[1]


# Each thread and each task has its own.
_loops: ContextVar[tuple[_Loop, ...]] = ContextVar("etcd_client.loops", default=())
_copy: ContextVar[_Copy | None] = ContextVar("etcd_client.copy", default=None)


def end_copy() -> None:
    """Makes the next lookups of this thread or task give the newest values, whatever came before."""
    if _copy.get() is not None:
        _copy.set(None)


class VersionedMapping(Mapping[str, str]):
    """A read-only mapping with the content of `_newest()`."""

    def _newest(self) -> Mapping[str, str]:
        """Returns the present version, which never changes."""
        raise NotImplementedError

    def _read(self) -> Mapping[str, str]:
        """Returns the present version for a call that is no step of a copy."""
        end_copy()
        return self._newest()

    def __len__(self) -> int:
        return len(self._read())

    def __iter__(self) -> Iterator[str]:
        return self._keys_of(self._read())

    def __contains__(self, key: object) -> bool:
        return self.get(cast(str, key), _MISSING) is not _MISSING

    def __getitem__(self, key: str) -> str:
        copy = _copy.get()
        if copy and copy.mapping is self and (copied := copy.take(key)) is not None:
            return copied
        value = self._read().get(key)
        for loop in _loops.get():
            if loop.is_at(self, key):
                if value is None:
                    return loop.value
                loop.value = value
        if value is None:
            raise KeyError(key)
        return value

    @overload
    def get(self, key: str, /) -> str | None: ...

    @overload
    def get(self, key: str, /, default: str | T) -> str | T: ...

    def get(self, key: str, default: object = None) -> object:
        """Returns the newest value, or `default` if the key is gone, also in a loop that is at this key."""
        end_copy()
        loops = _loops.set(())
        try:
            return self[key]  # A subclass may convert keys or values.
        except KeyError:
            return default
        finally:
            _loops.reset(loops)

    def keys(self) -> KeysView[str]:
        return _Keys(self)

    def items(self) -> ItemsView[str, str]:
        return _Items(self)

    def values(self) -> ValuesView[str]:
        return _Values(self)

    def _keys_of(self, version: Mapping[str, str]) -> Iterator[str]:
        """Yields the keys of a version, and tells the lookups where the loop is."""
        loop = _Loop(self, os.getpid())
        _loops.set((loop, *(outer for outer in _loops.get() if outer.key is not None)))
        try:
            for key, value in version.items():
                loop.key, loop.value = key, value
                yield key
        finally:
            loop.key = None


class _Keys(KeysView[str]):
    _mapping: VersionedMapping

    def __iter__(self) -> Iterator[str]:
        version = self._mapping._read()
        # Not in the generator: `list` and `sorted` ask for the length next, which must end the copy.
        _copy.set(copy := _Copy(self._mapping, deque()))
        return self._keys_before(copy, version)

    def _keys_before(self, copy: _Copy, version: Mapping[str, str]) -> Iterator[str]:
        """Yields the keys of a version, and then makes its items due."""
        yield from self._mapping._keys_of(version)
        copy.due.extend(version.items())
        copy.last_step_s = monotonic()


class _Items(ItemsView[str, str]):
    _mapping: VersionedMapping

    def __iter__(self) -> Iterator[tuple[str, str]]:
        return iter(self._mapping._read().items())


class _Values(ValuesView[str]):
    _mapping: VersionedMapping

    def __iter__(self) -> Iterator[str]:
        return iter(self._mapping._read().values())
