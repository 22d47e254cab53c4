"""Unified diffs whose cost follows the length of the texts. Pure.

The time of `difflib` alone is quadratic when changes are spread over a text. So lines that occur once in both
texts are paired first, as in patience diff, and `difflib` compares what lies between them, a window at a
time. The diff is always correct; in long runs of repeated lines it may not be the shortest.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from difflib import Match, SequenceMatcher

_WINDOW_LINES = 64


def unified_diff(
    old: Sequence[str], new: Sequence[str], old_name: str, new_name: str, lineterm: str = "\n"
) -> Iterator[str]:
    """The lines of the diff in the form of `difflib.unified_diff`; none if the texts are equal."""
    for number, hunk in enumerate(_Matcher(old, new).get_grouped_opcodes()):
        if number == 0:
            yield f"--- {old_name}{lineterm}"
            yield f"+++ {new_name}{lineterm}"
        yield f"@@ -{_extent(hunk[0][1], hunk[-1][2])} +{_extent(hunk[0][3], hunk[-1][4])} @@{lineterm}"
        for kind, old_start, old_end, new_start, new_end in hunk:
            yield from ((" " if kind == "equal" else "-") + line for line in old[old_start:old_end])
            if kind != "equal":
                yield from ("+" + line for line in new[new_start:new_end])


def _extent(start: int, end: int) -> str:
    return str(end) if end - start == 1 else f"{start + (end > start)},{end - start}"


class _Matcher(SequenceMatcher[str]):
    def __init__(self, old: Sequence[str], new: Sequence[str]) -> None:
        super().__init__(None, old, new)
        self._old, self._new = old, new

    def get_matching_blocks(self) -> list[Match]:
        blocks: list[Match] = []
        for left, right, size in _matches(self._old, self._new):
            last = blocks[-1] if blocks else None
            if last and (last.a + last.size, last.b + last.size) == (left, right):
                blocks[-1] = Match(last.a, last.b, last.size + size)
            elif size:
                blocks.append(Match(left, right, size))
        return [*blocks, Match(len(self._old), len(self._new), 0)]


def _matches(old: Sequence[str], new: Sequence[str]) -> Iterator[tuple[int, int, int]]:
    """Runs of equal lines, in order: the position in each text, and the length, which may be 0."""
    left = right = 0
    for old_at, new_at in (*_anchors(old, new), (len(old), len(new))):
        if left < old_at and right < new_at:
            for start, other, size in _between(old[left:old_at], new[right:new_at]):
                yield left + start, right + other, size
        yield old_at, new_at, int(old_at < len(old))
        left, right = old_at + 1, new_at + 1


def _anchors(old: Sequence[str], new: Sequence[str]) -> list[tuple[int, int]]:
    """The positions of as many lines as possible that occur once in each text, and in the same order."""
    in_old, in_new = Counter(old), Counter(new)
    places = {line: at for at, line in enumerate(new) if in_old[line] == in_new[line] == 1}
    ends: list[int] = []  # ends[n]: the lowest position in `new` at which a chain of n + 1 lines ends
    ranked: list[tuple[int, int, int]] = []
    for at, line in enumerate(old):
        if line in places:
            rank = bisect_left(ends, places[line])
            ends[rank : rank + 1] = [places[line]]
            ranked.append((rank, at, places[line]))
    chain: list[tuple[int, int]] = []
    for rank, old_at, new_at in reversed(ranked):
        if rank == len(ends) - len(chain) - 1:
            chain.append((old_at, new_at))
    return chain[::-1]


def _between(old: Sequence[str], new: Sequence[str]) -> Iterator[tuple[int, int, int]]:
    """As `_matches`, for lines without an anchor."""
    tail = 0
    while tail < min(len(old), len(new)) and old[-1 - tail] == new[-1 - tail]:
        tail += 1
    old, new = old[: len(old) - tail], new[: len(new) - tail]
    left = right = 0
    while left < len(old) and right < len(new):
        if old[left] == new[right]:
            yield left, right, 1
            left, right = left + 1, right + 1
            continue
        window = SequenceMatcher(None, old[left : left + _WINDOW_LINES], new[right : right + _WINDOW_LINES])
        old_step = new_step = 0
        for start, other, size in window.get_matching_blocks()[:-1]:
            yield left + start, right + other, size
            old_step, new_step = start + size, other + size
        if max(old_step, new_step) < _WINDOW_LINES // 2:  # the rest of the window has nothing in common
            old_step = new_step = _WINDOW_LINES // 2
        left, right = left + old_step, right + new_step
    yield len(old), len(new), tail
