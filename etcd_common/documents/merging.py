"""Lays the keys of one document over those of another, as Spring and Helm do with files. Pure.

Maps are merged, and lists are replaced. Keys have no mark for a whole list, so a document counts as having
one if it has the items 0, 1, ... without a gap. Other items override single items of the list below.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping

Keys = Mapping[bytes, bytes]
_Items = dict[int, set[bytes]]
"""The keys of each item of a list."""
_ITEM = re.compile(rb"/(0|[1-9][0-9]{0,5})(?=/|\Z)|\[([0-9]{1,6})\]")
_BRACKETED_ITEM = re.compile(rb"\[([0-9]{1,6})\]")
# A dot before a digit is a part of an address or a version, and begins no item of a list.
_SEPARATOR = re.compile(rb"[./]?\[|[.:](?![0-9])")


def without_replaced_lists(
    lower: Keys,
    upper: Keys,
    keeps_list: Callable[[bytes], bool] = lambda name: False,
    *,
    item: re.Pattern[bytes] = _ITEM,
) -> dict[bytes, bytes]:
    """Return `lower` without the lists that `upper` replaces.

    `keeps_list` decides where `upper` has only some fields of the first item, which can mean either.
    `item` finds the number of an item in a key.
    """
    replaced: set[bytes] = set()
    lower_lists = _lists(lower, item)
    for name, items in _lists(upper, item).items():
        if old_items := lower_lists.get(name):
            has_only_fields = len(items) == 1 and items[0] < old_items[0]
            if not (has_only_fields and keeps_list(name)):
                replaced.update(*old_items.values())
    for name in lower_lists.keys() & upper.keys():
        replaced.update(*lower_lists[name].values())
    return {key: value for key, value in lower.items() if key not in replaced}


def numbered_names(lower: Keys, upper: Keys) -> dict[bytes, bytes]:
    """Return the keys of `lower` that `upper` removes only if `shard/1` is a list item, like `shard[1]`.

    In a format without levels, `shard.1` can as well be a setting of its own.
    """
    kept = without_replaced_lists(lower, upper).keys() | upper.keys()
    return {
        key: value
        for key, value in without_replaced_lists(lower, upper, item=_BRACKETED_ITEM).items()
        if key not in kept and b"[]" not in map(upper.get, _folders([key]))
    }


def texts_for_folders(lower: Keys, upper: Keys) -> list[bytes]:
    """Return the keys of `upper` with a text that looks like JSON, where `lower` has a list or a map."""
    folders = {*_folders(lower), *(key for key, value in lower.items() if value in (b"[]", b"{}"))}
    return [key for key, value in upper.items() if key in folders and re.match(rb'\[[^]]|\{\s*"', value)]


def merged(lower: Keys, upper: Keys, form: str) -> dict[bytes, bytes]:
    """Return the keys of both. Where one has a value and the other has keys below it, `upper` wins."""
    if form == "properties":  # a name can have both
        return {**lower, **upper}
    lower_folders, upper_folders = set(_folders(lower)), set(_folders(upper))
    added = {key: value for key, value in upper.items() if not (value == b"{}" and key in lower_folders)}
    kept = {
        key: value
        for key, value in lower.items()
        if key not in upper_folders and added.keys().isdisjoint(_folders([key]))
    }
    return kept | added


def respelled(
    lower: Keys, upper: Keys, without_lists: Callable[[Keys, Keys], Keys] = without_replaced_lists
) -> set[bytes]:
    """Return the keys of `lower` that `upper` overrides only for a reader such as Spring or .NET.

    For those, `a.max-size` or `A:MaxSize` is `a/maxSize`. `without_lists` is the rule for lists.
    """
    names = {key: _relaxed(key) for key in lower}
    relaxed_upper = {_relaxed(key): value for key, value in upper.items()}
    kept = without_lists(dict.fromkeys(names.values(), b""), relaxed_upper)
    # A document that has two spellings itself means two settings by them.
    added = {_relaxed(key) for key in upper.keys() - lower.keys() if upper[key] != b"{}"}
    overridden = added | _lists(relaxed_upper).keys()
    remaining = without_lists(lower, upper).keys() - upper.keys() - set(_folders(upper))
    return {key for key in remaining if names[key] in overridden or names[key] not in kept}


def _relaxed(key: bytes) -> bytes:
    return _SEPARATOR.sub(b"/", key).translate(None, b"]-_").lower()


def _folders(keys: Iterable[bytes]) -> Iterator[bytes]:
    for key in keys:
        while b"/" in key:
            key = key.rpartition(b"/")[0]
            yield key


def _lists(keys: Keys, pattern: re.Pattern[bytes] = _ITEM) -> dict[bytes, _Items]:
    """Return the lists without a gap by name, whether written `hosts/0` or `hosts[0]`."""
    found: dict[bytes, _Items] = {}
    for key in keys:
        for item in pattern.finditer(key):
            found.setdefault(key[: item.start()], {}).setdefault(int(item[1] or item[2]), set()).add(key)
    children = (key.rpartition(b"/") for key in (*keys, *_folders(keys)))
    maps = {folder for folder, _, name in children if not name.isdigit()}
    return {name: items for name, items in found.items() if max(items) < len(items) and name not in maps}
