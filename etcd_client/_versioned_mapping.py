"""A mapping whose content is replaced as a whole. A loop sees one version, and any other lookup the newest.

Each iteration is remembered for its thread or task, and answers two kinds of lookups from its own version:

- While it is under way, as in `for key in mapping`, it answers all of them.
- After its end, an iteration over the keys answers one lookup with each key object that it has yielded, if
  these lookups begin at once. That is what `dict(mapping)` and `for key in sorted(mapping)` do.

An iterator that the program has left and still keeps looks like a slow loop. So an iteration answers only for
a limited time after each of its steps.
"""

from __future__ import annotations

import os
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from contextvars import ContextVar
from dataclasses import dataclass, field
from time import monotonic
from typing import cast

_LONGEST_STEP_S = 10.0
_LONGEST_START_S = 1.0
"""From the end of an iteration to the first lookup of its keys. A program may only have wanted the names."""


@dataclass(slots=True)
class _Iteration:
    """The state of one loop over a `VersionedMapping`: the version of the content that it sees, and its
    position.
    """

    mapping: VersionedMapping
    version: Mapping[str, str]
    process_id: int  # A process that was started in the loop inherits it, and never advances it.
    key: str | None = None
    """The key that it is at; None after its end."""
    unread: dict[str, str] = field(default_factory=dict)
    """The key objects that it has yielded and that were not looked up since, each under itself."""
    answers_until_s: float = 0.0
    is_rereading: bool = False
    """Whether one of its keys was looked up after its end."""

    @property
    def is_current(self) -> bool:
        return monotonic() < self.answers_until_s

    def answers(self, key: str) -> bool:
        """Whether a lookup of `key` should use the content that this loop iterates over, not the newest.

        If so, the key is noted as read.
        """
        if self.key is not None:
            self.unread.pop(key, None)
            # A loop whose step is overdue still raises no KeyError for the key that it is at.
            return self.is_current or (key == self.key and key not in self.mapping._newest())
        if not self.is_current or self.unread.get(key) is not key:
            return False
        del self.unread[key]
        self.is_rereading, self.answers_until_s = True, monotonic() + _LONGEST_STEP_S
        return True


# Each thread and each task has its own. The latest is first.
_iterations: ContextVar[tuple[_Iteration, ...]] = ContextVar("etcd_client.iterations", default=())


class VersionedMapping(Mapping[str, str]):
    """A read-only mapping with the content of `_newest()`."""

    def _newest(self) -> Mapping[str, str]:
        """Returns the present version, which never changes."""
        raise NotImplementedError

    def __len__(self) -> int:
        pinned = self._pinned()
        return len(self._newest() if pinned is None else pinned)

    def __iter__(self) -> Iterator[str]:
        return (key for key, _ in self._loop(keys_only=True))

    def __getitem__(self, key: str) -> str:
        for iteration in self._own_iterations():
            if iteration.answers(key):
                return iteration.version[key]
        return self._newest()[key]

    def __contains__(self, key: object) -> bool:
        """As a lookup, which it does not use up: `if key in mapping: mapping[key]` sees one version."""
        was_unread = [each for each in self._own_iterations() if each.unread.get(cast(str, key)) is key]
        try:
            return super().__contains__(key)
        finally:
            for iteration in was_unread:
                iteration.unread[cast(str, key)] = cast(str, key)

    def items(self) -> ItemsView[str, str]:
        return _Items(self)

    def values(self) -> ValuesView[str]:
        return _Values(self)

    def _show_newest(self) -> None:
        """Make lookups in this thread or task return the newest values, even within a loop, until that loop's
        next step.
        """
        for iteration in self._own_iterations():
            if not iteration.is_rereading:
                iteration.answers_until_s = 0.0

    def _own_iterations(self) -> list[_Iteration]:
        return [each for each in _iterations.get() if each.mapping is self and each.process_id == os.getpid()]

    def _pinned(self) -> Mapping[str, str] | None:
        """Return the version of the content that the caller is looping over; None if the caller is not in
        such a loop.
        """
        loops = (each for each in self._own_iterations() if each.key is not None and each.is_current)
        return next((loop.version for loop in loops), None)

    def _loop(self, *, keys_only: bool = False) -> Iterator[tuple[str, str]]:
        """Return an iterator over the newest items. Within another loop over this mapping, it uses that
        loop's version.
        """
        outer = self._pinned()
        return self._pinning(self._newest(), keys_only) if outer is None else iter(outer.items())

    def _pinning(self, version: Mapping[str, str], keys_only: bool) -> Iterator[tuple[str, str]]:
        """Yield the items of `version`, and register the loop so that lookups in its body see the same
        version.
        """
        iteration = _Iteration(self, version, os.getpid())
        others = [each for each in _iterations.get() if each.key is not None or self._still_rereads(each)]
        _iterations.set((iteration, *others))
        try:
            for key, value in version.items():
                iteration.key, iteration.answers_until_s = key, monotonic() + _LONGEST_STEP_S
                if keys_only:
                    iteration.unread[key] = key
                yield key, value
        finally:  # Python also comes here when `break` or an exception drops the iterator.
            iteration.key, iteration.answers_until_s = None, 0.0
        iteration.answers_until_s = monotonic() + _LONGEST_START_S

    def _still_rereads(self, ended: _Iteration) -> bool:
        """Whether the finished loop `ended` must be remembered when a new loop over this mapping begins.

        That is so if `ended` went over another mapping, and the caller may still look up the keys that it
        yielded.
        """
        return bool(ended.unread) and ended.is_current and ended.mapping is not self


class _Items(ItemsView[str, str]):
    _mapping: VersionedMapping

    def __iter__(self) -> Iterator[tuple[str, str]]:
        return self._mapping._loop()


class _Values(ValuesView[str]):
    _mapping: VersionedMapping

    def __iter__(self) -> Iterator[str]:
        return (value for _, value in self._mapping._loop())
