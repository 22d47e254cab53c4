"""Finds keys by their beginning or by a pattern, without a look at all of them. Pure.

Templates search in loops, so the cost of a search must follow its result and not the number of keys. The
index only chooses candidates; the pattern decides.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from operator import itemgetter
from typing import NamedTuple

from etcd_agent.store.patterns import literals, matcher

_WORD = re.compile(r"[^\W_]+")
# So few candidates are tested faster than words are looked up.
_FEW_KEYS = 16


class _Span(NamedTuple):
    """The candidates ``keys[positions.start : positions.stop]``, not yet copied."""

    keys: Sequence[str]
    positions: range


class _WordIndex:
    """Keys by the beginning of a word. Each word ends with a slash, so that a whole word can be asked for."""

    def __init__(self, pairs: Iterable[tuple[str, str]]) -> None:
        ordered = sorted(pairs, key=itemgetter(0))
        self._words = [word for word, _ in ordered]
        self._keys = [key for _, key in ordered]

    def starting(self, head: str) -> _Span:
        return _Span(self._keys, _starting(self._words, head))


class KeyIndex:
    """The keys of one view. Results are sorted."""

    def __init__(self, keys: Iterable[str]) -> None:
        self._keys = sorted(keys)
        self._found: dict[str, tuple[str, ...]] = {}

    def starting(self, head: str) -> list[str]:
        positions = _starting(self._keys, head)
        return self._keys[positions.start : positions.stop]

    def matching(self, pattern: str) -> tuple[str, ...]:
        """The keys for which ``path_match`` holds. Raises RenderError as it does, if there is a key."""
        if self._keys and pattern not in self._found:
            self._found[pattern] = tuple(sorted(filter(matcher(pattern), self._candidates(pattern))))
        return self._found.get(pattern, ())

    def _candidates(self, pattern: str) -> Iterable[str]:
        """Each once. They keep their order, which is mostly the sorted one already."""
        head, *others = literals(pattern)
        best = _Span(self._keys, _starting(self._keys, head))
        if len(best.positions) > _FEW_KEYS:
            best = min((best, *self._by_words(others)), key=lambda span: len(span.positions))
        return dict.fromkeys(best.keys[best.positions.start : best.positions.stop])

    def _by_words(self, texts: Sequence[str]) -> Iterator[_Span]:
        """For each word in the texts that follow wildcards: the keys that may have it."""
        for number, text in enumerate(texts, 1):
            for word in _WORD.finditer(text):
                # Beside a wildcard, the word of the key may be longer.
                is_end = word.end() < len(text) or number == len(texts)
                if word.start() > 0:
                    yield self._forwards.starting(word[0] + "/" * is_end)
                elif is_end:
                    yield self._backwards.starting(word[0][::-1])

    @cached_property
    def _forwards(self) -> _WordIndex:
        return _WordIndex((f"{word}/", key) for key in self._keys for word in _WORD.findall(key))

    @cached_property
    def _backwards(self) -> _WordIndex:
        return _WordIndex((f"{word[::-1]}/", key) for key in self._keys for word in _WORD.findall(key))


def _starting(texts: Sequence[str], head: str) -> range:
    """The positions of the sorted ``texts`` that begin with ``head``."""
    start = bisect_left(texts, head)
    return range(start, bisect_right(texts, head, start, key=lambda text: text[: len(head)]))
