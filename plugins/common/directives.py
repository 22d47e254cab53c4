"""Tables that say how a field is read from keys and which directives it becomes. Pure.

A directive is a list of words, not text. The template writes each word with an expression of its own, so the
central check of the file's syntax sees every value, whatever the converter of its field has accepted.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from etcd_agent import View, refuse_change, syntax, tables

from .extra_lines import Extra
from .key_reader import Reader, shown
from .registered import Instances

_NEARLY_EQUAL = 0.8
_JSON = re.compile(r"""\{|\[\s*["\]{]|[0-9]+\Z|true\Z|false\Z""")

Values = dict[str, Any]
Table = Mapping[str, "Field"]


@dataclass(frozen=True, slots=True)
class Directive:
    """``block`` is None for a simple directive. An extra line is one word, with its own punctuation."""

    words: tuple[str, ...]
    block: tuple[Directive, ...] | None = None

    @property
    def is_extra(self) -> bool:
        return isinstance(self.words[0], syntax.Verbatim)

    def around(self, directives: Iterable[Directive]) -> Directive:
        return Directive(self.words, tuple(directives))


@dataclass(frozen=True, slots=True)
class Field:
    """A key, or a field of a JSON object.

    ``convert`` checks the value and raises ValueError; a table stands for a JSON object with those fields.
    With ``setting``, it also gets that setting of the plugin ("" if unset). ``write`` is a function from the
    value to directives, or patterns for ``line`` separated by ";". A false value omits those without "{}".
    """

    convert: Callable[..., Any] | Table
    write: str | Callable[[Any], Iterable[Directive]] = ""
    default: Any = None
    required: bool = False
    setting: str = ""


def line(pattern: str, *values: Any) -> Directive:
    """The words of ``pattern``, with the next value for each "{}". A tuple is several words, or none."""
    words: list[str] = []
    remaining = iter(values)
    for word in pattern.split():
        if word == "{}":
            value = next(remaining)
            words += map(_word, value if isinstance(value, tuple) else (value,))
        elif "{}" in word:
            words.append(word.format(*(_word(next(remaining)) for _ in range(word.count("{}")))))
        else:
            words.append(syntax.Quoted(word))
    return Directive(tuple(words))


def _word(value: Any) -> str:
    if isinstance(value, bool):
        return "on" if value else "off"
    return value if isinstance(value, str) else str(value)


def written(table: Table, values: Values) -> list[Directive]:
    """The directives for the values, in the order of the table."""
    found: list[Directive] = []
    for name, field in table.items():
        if name not in values:
            continue
        value = values[name]
        if not isinstance(field.write, str):
            found += field.write(value)
            continue
        for pattern in filter(None, field.write.split(";")):
            if value or "{}" in pattern:
                found.append(line(pattern, *[value] * pattern.count("{}")))
    return found


def parameters(table: Table, values: Values) -> tuple[str, ...]:
    """As ``written``, for fields that are words of one directive."""
    return tuple(word for directive in written(table, values) for word in directive.words)


def unless_zero(pattern: str) -> Callable[[Any], list[Directive]]:
    return lambda value: [line(pattern, value)] if value else []


def digest(directives: Iterable[Directive], counts: Callable[[str], bool] = lambda word: True) -> str:
    """A short hash of the words that count."""

    def tree(each: Directive) -> list[Any]:
        return [list(filter(counts, each.words)), list(map(tree, each.block or ()))]

    return hashlib.sha256(json.dumps(list(map(tree, directives))).encode()).hexdigest()[:16]


def converted(table: Table, fields: Any, settings: Mapping[str, Any]) -> Values:
    """The checked values of a JSON object, with the defaults. ValueError names the wrong field."""
    if not isinstance(fields, dict):
        raise ValueError(f"expected a JSON object, not {shown(fields)}")
    values = _defaults(table)
    for name, value in fields.items():
        if name not in table:
            near = tables.nearest(name, table)
            raise ValueError(f"unknown field {shown(name)}" + (f"; did you mean {near!r}?" if near else ""))
        try:
            values[name] = _convert(table[name], value, settings)
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from error
    for name, field in table.items():
        if field.required and name not in values:
            raise ValueError(f"the field {name!r} is missing")
    return values


def _defaults(table: Table) -> Values:
    return {name: field.default for name, field in table.items() if field.default is not None}


def _convert(field: Field, value: Any, settings: Mapping[str, Any]) -> Any:
    if isinstance(field.convert, Mapping):
        return converted(field.convert, value, settings)
    return field.convert(value, settings.get(field.setting, "")) if field.setting else field.convert(value)


class Keys(Reader):
    """Reads the keys of one plugin by tables. Each method raises a RenderError that names the key."""

    def __init__(self, view: View, plugin: str, levels: Sequence[str]) -> None:
        super().__init__(view)
        self._settings = view.resource.settings(plugin) or {}
        self._extra = Extra(view, plugin, levels)
        self._instances = Instances(view, plugin)

    def setting(self, name: str, default: str) -> str:
        return str(self._settings.get(name, default))

    def extra(self, place: str) -> list[Directive]:
        return [Directive((text,)) for text in self._extra.at(place)]

    def extra_words(self, place: str) -> tuple[str, ...]:
        """The extra lines of a place that is a single directive."""
        return self._extra.at(place)

    def refuse_misspelt(self, folders: Mapping[str, Sequence[str]]) -> None:
        """Refuse the change if a top-level directory of keys looks like a misspelling of one of `folders`.

        `folders` maps each known directory to its field names. A directory counts as misspelled if its name
        is nearly the same, and one of its entries has such a field. Others may belong to another template or
        program.
        """
        for name in self._view.ls("/") if self._view.resource.covers("/") else ():
            if name not in folders and (near := tables.nearest(name, folders, _NEARLY_EQUAL)):
                fields = (
                    field
                    for entry in self._view.ls(f"/{name}")
                    for field in self._view.ls(f"/{name}/{entry}")
                )
                if not set(folders[near]).isdisjoint(fields):
                    key, meant = self._view.absolute(f"/{name}"), self._view.absolute(f"/{near}")
                    refuse_change(f"key {key}: unknown directory; did you mean {meant}?", is_public=True)

    def folder(self, top: str, table: Table, folders: Sequence[str] = ()) -> Values:
        """The values of a table with one key for each field. The caller reads the ``folders``."""
        values = _defaults(table)
        if not self._view.resource.covers(top):
            return values
        self.known(top, (*folders, *table))
        present = self._view.ls(top)
        for name, field in table.items():
            key = f"{top}/{name}"
            if name in present:
                values[name] = self._leaf_value(key, field)
            elif field.required:
                self.fail(key, "is missing")
        return values

    def entries(self, top: str, table: Table, plain: str | None = None) -> dict[str, Values]:
        """The JSON objects below ``top``, by name. A value that is no object is the field ``plain``."""
        found = {}
        for name in self.children(top):
            key = f"{top}/{name}"
            self.leaf(key)
            try:
                found[name] = converted(table, self.fields(key, plain), self._settings)
            except ValueError as error:
                self.fail(key, str(error))
        return found

    def servers(self, top: str, table: Table, most_weight: int) -> dict[str, Values]:
        """The servers of the upstream or backend at ``top``, and those of the service of its name."""
        found = {}
        for name, instance in self._instances.of(f"{top}/servers", top.rpartition("/")[2]).items():
            fields = instance.weighted(most_weight)
            may_have_no_weight = instance.is_drained or instance.metadata is not None
            if may_have_no_weight and fields.get("weight") == 0 and "down" in table:
                fields |= {"weight": 1, "down": True}  # nginx has no weight 0
            try:
                found[name] = converted(table, fields, self._settings)
            except ValueError as error:
                self.fail(instance.key, str(error))
        return found

    def refer(self, key: str, top: str) -> None:
        """Refuse a reference from ``key`` to an upstream or backend that can never get a server.

        One without any key is no error: its keys may have been its servers alone, and the last has gone.
        """
        if not self._instances.watches(f"{top}/servers", top.rpartition("/")[2]):
            self.fail(key, f"names {top}, which is not among the resource's keys")

    def one_of(self, key: str, values: Values, names: Sequence[str]) -> str:
        """The only one of ``names`` that has a value."""
        present = [name for name in names if name in values]
        if len(present) != 1:
            self.fail(key, f"expected exactly one of {', '.join(names[:-1])} and {names[-1]}")
        return present[0]

    def needs(self, key: str, values: Values, needed: Mapping[str, Iterable[str]]) -> None:
        """Refuse a field that has no effect: ``needed`` maps a field to those that need it."""
        for name, others in needed.items():
            for other in others:
                if other in values and name not in values:
                    self.fail(key, f"{other} needs {name}")

    def _leaf_value(self, key: str, field: Field) -> Any:
        """The text is tried first, so that "80" can be a name and "{...}" a format of a log."""
        self.leaf(key)
        text = self._view.getv(key).strip()
        try:
            try:
                return _convert(field, text, self._settings)
            except ValueError:
                if not _JSON.match(text):
                    raise
            return _convert(field, json.loads(text), self._settings)
        except json.JSONDecodeError as error:
            self.fail(key, f"not JSON: {error.msg}")
        except ValueError as error:
            self.fail(key, str(error))
