"""A mapping whose content is replaced as a whole, and of which one iteration sees one version.

`items()` and `values()` simply iterate over one version. Two other forms get the keys first and look each
one up afterwards: `for key in mapping: mapping[key]`, and `dict(mapping)` or `**mapping`. These lookups are
recognized, and answered from the version that gave the keys. Every other lookup sees the newest version.
"""

from __future__ import annotations

import sys
from collections.abc import ItemsView, Iterator, KeysView, Mapping, ValuesView
from contextvars import ContextVar
from dataclasses import dataclass


@dataclass(slots=True)
class _Loop:
    """An iteration over the keys. `key`: the very object that it has yielded last; None after its end."""

    mapping: VersionedMapping
    version: Mapping[str, str]
    key: str | None = None


@dataclass(slots=True)
class _Copy:
    """A call of `keys()`. Only `dict()` and its like look keys up within the same instruction."""

    mapping: VersionedMapping
    instruction: object
    version: Mapping[str, str] | None = None


# Each thread and each task has its own.
_loops: ContextVar[tuple[_Loop, ...]] = ContextVar("etcd_client.loops", default=())
_copy: ContextVar[_Copy | None] = ContextVar("etcd_client.copy", default=None)


def _calling_instruction() -> object:
    """Identifies the bytecode instruction that has called the caller."""
    frame = sys._getframe(1).f_back
    return frame and (frame.f_code, frame.f_lasti)


class VersionedMapping(Mapping[str, str]):
    """A read-only mapping with the content of `_newest()`."""

    def _newest(self) -> Mapping[str, str]:
        """Returns the present version, which never changes."""
        raise NotImplementedError

    def __len__(self) -> int:
        return len(self._newest())

    def __iter__(self) -> Iterator[str]:
        return self._keys_of(self._newest())

    def __getitem__(self, key: str) -> str:
        copy = _copy.get()
        if copy and copy.mapping is self and copy.version and copy.instruction == _calling_instruction():
            return copy.version[key]
        for loop in _loops.get():
            if loop.mapping is self and loop.key is key:
                return loop.version[key]
        return self._newest()[key]

    def keys(self) -> KeysView[str]:
        copy = _Copy(self, _calling_instruction())
        _copy.set(copy)
        return _Keys(copy)

    def items(self) -> ItemsView[str, str]:
        return _Items(self)

    def values(self) -> ValuesView[str]:
        return _Values(self)

    def _keys_of(self, version: Mapping[str, str]) -> Iterator[str]:
        loop = _Loop(self, version)
        _loops.set((loop, *(outer for outer in _loops.get() if outer.key is not None)))
        try:
            for key in version:
                loop.key = key
                yield key
        finally:
            loop.key = None


class _Keys(KeysView[str]):
    def __init__(self, copy: _Copy) -> None:
        super().__init__(copy.mapping)
        self._copy = copy

    def __iter__(self) -> Iterator[str]:
        self._copy.version = self._copy.mapping._newest()
        return self._copy.mapping._keys_of(self._copy.version)


class _Items(ItemsView[str, str]):
    _mapping: VersionedMapping

    def __iter__(self) -> Iterator[tuple[str, str]]:
        return iter(self._mapping._newest().items())


class _Values(ValuesView[str]):
    _mapping: VersionedMapping

    def __iter__(self) -> Iterator[str]:
        return iter(self._mapping._newest().values())
