"""Unified diffs: they turn the old text into the new one, and `difflib` sees only small pieces."""

import difflib
import random
import re
from collections.abc import Iterable

import pytest

from etcd_common.textfiles.differences import unified_diff


def patched(old: list[str], diff: Iterable[str]) -> list[str]:
    """Applies a diff, and checks its positions, counts and context."""
    new: list[str] = []
    at = 0
    for hunk in "".join(diff).split("@@ -")[1:]:
        head, *lines = hunk.splitlines(keepends=True)
        numbers = re.fullmatch(r"(\d+),?(\d*) \+(\d+),?(\d*) @@\n", head)
        assert numbers
        start, count, new_start, new_count = (int(each or 1) for each in numbers.groups())
        start -= bool(count)
        assert start >= at
        new += old[at:start]
        at = start + count
        assert old[start:at] == [line[1:] for line in lines if line[0] != "+"]
        added = [line[1:] for line in lines if line[0] != "-"]
        assert (len(new), len(added)) == (new_start - bool(new_count), new_count)
        new += added
    return new + old[at:]


def test_a_diff_gives_the_new_text() -> None:
    chance = random.Random(1)
    for _ in range(300):
        words = [f"{number}\n" for number in range(chance.choice([2, 10, 1000]))]
        old = chance.choices(words, k=chance.choice([0, 1, 10, 200]))
        new = list(old)
        for _ in range(chance.randrange(6)):
            at, sizes = chance.randrange(len(new) + 1), [0, 1, 1, 3, 100]
            new[at : at + chance.choice(sizes)] = chance.choices(words, k=chance.choice(sizes))
        diff = list(unified_diff(old, new, "a", "b"))
        assert patched(old, diff) == new and bool(diff) == (old != new)


@pytest.mark.parametrize("new", ["", "abcdefghijkl", "aXcdefghijYl", "bcdefghijklm", "abcdeXXfghijkl"])
@pytest.mark.parametrize("old", ["", "a", "abcdefghijkl"])
def test_plain_changes_are_written_as_by_difflib(old: str, new: str) -> None:
    assert list(unified_diff(old, new, "a", "b", "")) == list(
        difflib.unified_diff(list(old), list(new), "a", "b", lineterm="")
    )


@pytest.mark.parametrize("kinds", [7, 5000])
def test_changes_all_over_a_text_are_compared_in_pieces(kinds: int, monkeypatch: pytest.MonkeyPatch) -> None:
    pairs = 0
    search = difflib.SequenceMatcher.find_longest_match

    def counted(matcher: "difflib.SequenceMatcher[str]", *ends: int) -> difflib.Match:
        nonlocal pairs
        pairs += (ends[1] - ends[0]) * (ends[3] - ends[2])
        return search(matcher, *ends)

    monkeypatch.setattr(difflib.SequenceMatcher, "find_longest_match", counted)
    old = [f"{at % kinds}\n" for at in range(5000)]
    new = [line if at % 10 else "changed\n" for at, line in enumerate(old)]
    diff = list(unified_diff(old, new, "a", "b"))
    assert patched(old, diff) == new and pairs < 500 * len(old)
    assert kinds < len(old) or sum(line.startswith("+") for line in diff[2:]) == 500
