"""Lines that a plugin writes unchanged: from the setting ``extra``, and with ``extra_from_keys`` from keys.

A place is the key of the block that gets the lines ("/servers/web"), or "/" for the file. A plugin's levels
are the patterns of its places ("/servers/*"). Only this module creates ``syntax.Verbatim``, and it does so
for a key only if the resource allows it (docs/adr/0015-extra-lines.md). Pure.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from etcd_agent import RenderError, View, syntax, tables, warn

from .key_reader import Reader

TOP = "/extra"
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f]")

Lines = tuple[syntax.Verbatim, ...]


def setting(levels: Sequence[str]) -> Callable[[Any], dict[str, Lines]]:
    """The converter of the setting ``extra``: a table from places to a text or a list of lines."""

    def convert(value: Any) -> dict[str, Lines]:
        if not isinstance(value, Mapping):
            raise ValueError(f'expected a table such as {{"{levels[0]}" = ["LINE"]}}')
        for place in value:
            _check_place(place, levels)
        return named(value)

    return convert


def named(value: Any) -> dict[str, Lines]:
    """The converter of a setting that is a table from names to a text or a list of lines."""
    if not isinstance(value, Mapping):
        raise ValueError(f"expected a table, not {tables.describe(value)}")
    return {
        name: _lines(text if isinstance(text, str) else "\n".join(tables.strings(text)))
        for name, text in value.items()
    }


class Extra:
    """The extra lines of one resource. RenderError for a key that is not allowed or is at no level.

    Warns of lines for a block that has no keys. ``keys_of`` maps a folder of places to the folder of their
    keys, where the two differ.
    """

    def __init__(
        self, view: View, plugin: str, levels: Sequence[str], keys_of: Mapping[str, str] | None = None
    ) -> None:
        settings = view.resource.settings(plugin) or {}
        given = list(setting(levels)(settings.get("extra", {})).items())
        reader = Reader(view)
        allowed = settings.get("extra_from_keys") is True
        if allowed and not view.resource.covers(TOP):
            reader.fail(TOP, f"is not watched; with extra_from_keys the resource's keys must have {TOP!r}")
        # A search for all keys that begin with TOP would count as a read of every key.
        for key in (*filter(reader.exists, [TOP]), *view.keys(f"{TOP}/")):
            if not allowed:
                reader.fail(key, f"extra lines from keys need extra_from_keys = true in [plugins.{plugin}]")
            place = key.removeprefix(TOP) or "/"
            try:
                _check_place(place, levels)
                given.append((place, _lines(view.getv(key))))
            except ValueError as error:
                reader.fail(key, str(error))
        self._by_pattern: dict[str, list[tuple[int, Lines]]] = {}
        for position, (pattern, lines) in enumerate(given):
            self._by_pattern.setdefault(pattern, []).append((position, lines))
        for pattern in self._by_pattern:
            block = _named_part(pattern, levels)
            folder, _, name = block.rpartition("/")
            block = f"{(keys_of or {}).get(folder, folder)}/{name}"
            if name and not any(
                _has_keys(view, "", each.split("/")[1:]) for each in _sources(block, settings)
            ):
                warn(f"extra lines for {pattern}: no such place; {view.absolute(block)} has no keys")

    def at(self, place: str) -> Lines:
        """The lines for one block: those of the settings in their order, then those of keys."""
        # There may be lines for each of many blocks, so the few patterns that match the place are looked up.
        choices = ({name, name and "*"} for name in place.split("/"))
        patterns = map("/".join, itertools.product(*choices))
        found = sorted(each for pattern in patterns for each in self._by_pattern.get(pattern, ()))
        return tuple(line for _, lines in found for line in lines)


def _named_part(place: str, levels: Sequence[str]) -> str:
    """The place up to its last name; "" for one that always exists, such as "/global"."""
    level = next(level for level in levels if _matches(place, level))
    return "/".join(place.split("/")[: level.rpartition("*")[0].count("/") + 1])


def _sources(block: str, settings: Mapping[str, Any]) -> Iterator[str]:
    """The keys that can define a block: its own, and those of the registered service of its name."""
    yield block
    _, folder, name, *below = block.split("/")
    services = settings.get("services")
    if isinstance(services, str) and services and folder in ("upstreams", "streams", "backends"):
        yield "/".join([services.rstrip("/"), name, *below[1:]])


def _has_keys(view: View, top: str, names: Sequence[str]) -> bool:
    """Whether there is a key at or below ``top`` and ``names``, of which each may be "*"."""
    if not names:
        return bool(view.keys(f"{top}/")) or (view.resource.covers(top) and view.exists(top))
    try:
        children = view.ls(top) if names[0] == "*" else names[:1]
    except RenderError:  # not watched
        return False
    return any(_has_keys(view, f"{top}/{child}", names[1:]) for child in children)


def _matches(place: str, pattern: str) -> bool:
    names, wanted = place.split("/"), pattern.split("/")
    return len(names) == len(wanted) and all(
        want == name or (want == "*" and name) for name, want in zip(names, wanted, strict=True)
    )


def _check_place(place: str, levels: Sequence[str]) -> None:
    if not any(_matches(place, level) for level in levels):
        raise ValueError(f"{place!r} is no place for extra lines; expected one of {', '.join(levels)}")


def _lines(text: str) -> Lines:
    text = text.replace("\r\n", "\n")
    if _CONTROL.search(text):
        raise ValueError("expected lines without control characters")
    return tuple(syntax.Verbatim(line.strip()) for line in text.split("\n") if line.strip())
