"""Typed access to TOML tables, with errors that name file, line and column and suggest the right key.

A ``Table`` wraps one table of a parsed file. Each ``take`` names a key of the format, so that ``finish`` can
refuse every other one. The parser keeps no positions; ``locate`` finds them again in the text. This
module knows TOML but not the agent's settings. It reads only the given file, never the environment.
"""

from __future__ import annotations

import difflib
import ipaddress
import logging
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple, TypeVar, cast
from urllib.parse import urlsplit

from etcd_agent.errors import ConfigError
from etcd_common import durations, textfiles
from etcd_common.textfiles import toml_text

logger = logging.getLogger(__name__)

T = TypeVar("T")
C = TypeVar("C", bound=Callable[[Any], Any])
Path = tuple[str | int, ...]

_HEADER = re.compile(r"^\s*(\[\[?)\s*([^\[\]]+?)\s*\]\]?\s*(?:#.*)?$")
_KEY = re.compile(r"""^\s*((?:[A-Za-z0-9_-]+|"[^"]*"|'[^']*')(?:\s*\.\s*(?:[A-Za-z0-9_-]+|"[^"]*"))*)\s*=""")
_SIZE = re.compile(r"([1-9][0-9]{0,5})(MiB|GiB)")
_SIZE_UNITS = {"MiB": 2**20, "GiB": 2**30}
_DURATION = durations.Syntax("ms|us|s|m|h|d", number=r"\d+(?:\.\d+)?")
DURATION = [
    {"type": "string", "pattern": f"^({_DURATION.part.pattern})+$"},
    {"type": "integer", "minimum": 0},
]
"""The two forms of a duration, as JSON Schemas."""
_STRING = {"type": "string"}


class Asked(NamedTuple):
    """A call of a ``Table``: its path without indexes, and the name of the method (``way``)."""

    table: tuple[str, ...]
    way: str
    key: str = ""
    convert: Callable[[Any], Any] | None = None
    default: Any = None


_RECORD: ContextVar[list[Asked] | None] = ContextVar("record", default=None)


@contextmanager
def recording() -> Iterator[list[Asked]]:
    """Collects what this thread asks of tables, for ``json_schema``.

    Meanwhile a required key that is missing is None, so that the reader continues with its other keys.
    """
    asked: list[Asked] = []
    token = _RECORD.set(asked)
    try:
        yield asked
    finally:
        _RECORD.reset(token)


def accepts(**schema: Any) -> Callable[[C], C]:
    """Declares by keywords of JSON Schema what a converter accepts; they must not exclude a valid value."""

    def declare(convert: C) -> C:
        vars(convert)["schema"] = schema
        return convert

    return declare


def schema_of(convert: Callable[[Any], Any]) -> dict[str, Any]:
    """What ``accepts`` has declared; without it, the schema that accepts everything."""
    return dict(getattr(convert, "schema", {}))


def read_text(path: str) -> str:
    """The text of a configuration file. Raises ConfigError: unreadable, not UTF-8."""
    try:
        return textfiles.read_text(path)
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror}") from error
    except textfiles.TextError as error:
        raise ConfigError(error.located(path)) from error


def read_toml(path: str) -> Table:
    """The root table of the file at ``path``. Raises ConfigError: unreadable, not UTF-8, not TOML."""
    return parse_toml(read_text(path), path)


def parse_toml(text: str, path: str) -> Table:
    """The root table of ``text``; ``path`` is only for messages. Raises ConfigError."""
    try:
        data = toml_text.parse_toml(text, lambda doubt: logger.warning("%s", doubt.located(path)))
    except textfiles.TextError as error:
        raise ConfigError(error.located(path)) from error
    return Table(data, path=path, text=text)


def locate(text: str, path: Path) -> tuple[int, int] | None:
    """Line and column (from 1) of ``path`` in ``text``; of its nearest parent if it is inline."""
    wanted = tuple(part for part in path if isinstance(part, str))
    indexes = {path[:at]: part for at, part in enumerate(path) if isinstance(part, int)}
    counts: dict[tuple[str, ...], int] = {}
    table: tuple[str, ...] = ()
    here = True
    best: tuple[int, tuple[int, int]] | None = None
    for number, line in enumerate(text.split("\n"), start=1):
        names: tuple[str, ...] | None = None
        if header := _HEADER.match(line):
            table = _split(header.group(2))
            if header.group(1) == "[[":
                counts[table] = counts.get(table, -1) + 1
            here = all(counts.get(_names(parent), 0) == index for parent, index in indexes.items())
            names, column = table, header.start(2) + 1
        elif key := _KEY.match(line):
            names, column = table + _split(key.group(1)), key.start(1) + 1
        if (
            names is not None
            and here
            and names == wanted[: len(names)]
            and (best is None or len(names) > best[0])
        ):
            best = (len(names), (number, column))
    return best[1] if best else None


def _split(dotted: str) -> tuple[str, ...]:
    return tuple(part.strip().strip("\"'") for part in dotted.split("."))


def _names(path: Path) -> tuple[str, ...]:
    return tuple(part for part in path if isinstance(part, str))


class Table:
    """One table of a TOML file (or a plugin's settings): typed reads, and errors for all other keys."""

    def __init__(self, data: Mapping[str, Any], *, path: str, text: str = "", at: Path = ()) -> None:
        self._data = data
        self._known: set[str] = set()
        self._path = path
        self._text = text
        self._at = at

    def __contains__(self, key: str) -> bool:
        return key in self._data

    @property
    def raw(self) -> Mapping[str, Any]:
        return self._data

    def keys(self) -> Iterable[str]:
        self._record("keys")
        return self._data.keys()

    def holding(self, data: Mapping[str, Any]) -> Table:
        """A table at the same place of the same file, with other contents."""
        return Table(data, path=self._path, text=self._text, at=self._at)

    def error(self, message: str, key: str | int | None = None) -> ConfigError:
        """A ConfigError that starts with the position of ``key`` (of the table itself when None)."""
        path = self._at if key is None else (*self._at, key)
        found = locate(self._text, path)
        return ConfigError(
            f"{self._path}:{found[0]}:{found[1]}: {message}" if found else f"{self._path}: {message}"
        )

    def take(self, key: str, convert: Callable[[Any], T], default: T) -> T:
        """``convert(value)``, or ``default`` when the key is absent.

        ``convert`` raises ValueError for "expected ...".
        """
        self._known.add(key)
        self._record("take", key, convert, default)
        if key not in self._data:
            return default
        try:
            return convert(self._data[key])
        except ValueError as error:
            raise self.error(f"{self._dotted(key)}: {error}", key) from error

    def require(self, key: str, convert: Callable[[Any], T]) -> T:
        """As ``take``, for a required key."""
        self._known.add(key)
        if self._record("require", key, convert) and key not in self._data:
            return cast(T, None)
        if key not in self._data:
            unknown = [each for each in self._data if each not in self._known]
            if near := nearest(key, unknown):
                raise self.error(f"unknown key {self._dotted(near)!r}; did you mean {key!r}?", near)
            raise self.error(f"{self._dotted(key)} is missing")
        value: T | None = self.take(key, convert, None)
        assert value is not None
        return value

    def table(self, key: str) -> Table:
        """The sub-table ``key``; an empty one when absent."""
        self._known.add(key)
        self._record("table", key)
        value = self._data.get(key, {})
        if not isinstance(value, Mapping):
            raise self.error(f"{self._dotted(key)}: expected a table, not {describe(value)}", key)
        return Table(value, path=self._path, text=self._text, at=(*self._at, key))

    def tables(self, key: str) -> list[Table]:
        """The array of tables ``key``; a single table counts as an array of one."""
        self._known.add(key)
        self._record("tables", key)
        value = self._data.get(key, [])
        if isinstance(value, Mapping):
            return [Table(value, path=self._path, text=self._text, at=(*self._at, key))]
        if not isinstance(value, list) or not all(isinstance(item, Mapping) for item in value):
            raise self.error(f"{self._dotted(key)}: expected a table or an array of tables", key)
        return [
            Table(item, path=self._path, text=self._text, at=(*self._at, key, index))
            for index, item in enumerate(value)
        ]

    def later(self, *keys: str) -> None:
        """Refuse keys of the format that this version does not support yet, instead of ignoring them."""
        for key in keys:
            self._known.add(key)
            if key in self._data:
                raise self.error(f"{self._dotted(key)} is not supported by this version yet", key)

    def expect_tables(self, *names: str) -> None:
        """Refuse all but these tables.

        Called first, it reports a missing or misspelt header instead of the errors that follow from it.
        """
        for key, value in self._data.items():
            if key not in names and not (isinstance(value, Mapping) or _is_array_of_tables(value)):
                header = f"[{names[0]}]"
                raise self.error(f"{key!r} stands before any header: expected {header} above it", key)
        self._known.update(names)
        self.finish()

    def finish(self, *, lenient: bool = False) -> None:
        """Refuse every key that no ``take`` has named, and suggest the nearest known one.

        ``lenient``: only warn of a key, unless it looks like a misspelling of a known one.
        """
        self._record("finish")
        for key in self._data:
            if key not in self._known and lenient and not nearest(key, self._known, cutoff=0.8):
                logger.warning("%s", self.error(f"unknown key {self._dotted(key)!r} is ignored", key))
            elif key not in self._known:
                near = nearest(key, self._known, cutoff=0.5)
                hint = f"did you mean {near!r}?" if near else f"known here: {', '.join(sorted(self._known))}"
                raise self.error(f"unknown key {self._dotted(key)!r}; {hint}", key)

    def _record(self, way: str, *details: Any) -> bool:
        """Note that a loader has asked for a setting. False if there is no ``recording``."""
        asked = _RECORD.get()
        if asked is not None:
            asked.append(Asked(_names(self._at), way, *details))
        return asked is not None

    def _dotted(self, key: str) -> str:
        return ".".join([*(part for part in self._at if isinstance(part, str)), key])


def _is_array_of_tables(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(item, Mapping) for item in value)


def nearest(word: str, known: Iterable[str], cutoff: float = 0.6) -> str | None:
    """The known word that ``word`` may be a misspelling of, or None; ``cutoff`` from 0 (any) to 1 (equal)."""
    return next(iter(difflib.get_close_matches(word, list(known), n=1, cutoff=cutoff)), None)


def describe(value: Any) -> str:
    """A value for a message; only its type if it is long."""
    text = repr(value)
    return text if len(text) <= 40 else f"a {type(value).__name__}"


@accepts(type="string")
def string(value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError(f"expected a string, not {describe(value)}")
    if "\0" in value:
        raise ValueError("expected a string without NUL")
    return value


@accepts(type="boolean")
def boolean(value: Any) -> bool:
    if not isinstance(value, bool):
        raise ValueError(f"expected true or false, not {describe(value)}")
    return value


def integer(low: int, high: int) -> Callable[[Any], int]:
    @accepts(type="integer", minimum=low, maximum=high)
    def convert(value: Any) -> int:
        if isinstance(value, bool) or not isinstance(value, int) or not low <= value <= high:
            raise ValueError(f"expected an integer from {low} to {high}, not {describe(value)}")
        return value

    return convert


def choice(*names: str) -> Callable[[Any], str]:
    @accepts(enum=list(names))
    def convert(value: Any) -> str:
        if value not in names:
            near = nearest(str(value), names)
            hint = f"; did you mean {near!r}?" if near else ""
            raise ValueError(f"expected one of {', '.join(names)}, not {describe(value)}{hint}")
        return str(value)

    return convert


@accepts(type="array", items=_STRING)
def strings(value: Any) -> tuple[str, ...]:
    if not isinstance(value, list):
        raise ValueError(f"expected a list of strings, not {describe(value)}")
    return tuple(string(item) for item in value)


@accepts(type="object", additionalProperties=_STRING)
def string_map(value: Any) -> dict[str, str]:
    if not isinstance(value, Mapping):
        raise ValueError(f"expected a table of strings, not {describe(value)}")
    return {string(key): string(item) for key, item in value.items()}


@accepts(anyOf=DURATION)
def duration(value: Any) -> float:
    """Seconds of ``"10s"``, ``"1m30s"``, ``"250ms"``, or a bare integer (seconds)."""
    if isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= 10**9:
        return float(value)
    if isinstance(value, str) and (seconds := _DURATION.seconds(value)) is not None:
        return seconds
    raise ValueError(f'expected a duration such as "10s", "1m30s" or "250ms", not {describe(value)}')


@accepts(type="string", pattern=f"^{_SIZE.pattern}$")
def size(value: Any) -> int:
    """Bytes of ``"512MiB"`` or ``"1GiB"``."""
    match = _SIZE.fullmatch(value) if isinstance(value, str) else None
    if match is None:
        raise ValueError(f'expected a size such as "512MiB" or "1GiB", not {describe(value)}')
    return int(match[1]) * _SIZE_UNITS[match[2]]


@accepts(type="string", pattern="^0?[0-7]{3,4}$")
def file_mode(value: Any) -> int:
    """A mode as confd writes it: the string ``"0640"``."""
    if isinstance(value, str) and re.fullmatch(r"0?[0-7]{3,4}", value):
        return int(value, 8)
    raise ValueError(f'expected an octal mode such as "0640", not {describe(value)}')


@accepts(anyOf=[{"type": "array", "items": _STRING, "minItems": 1}, _STRING])
def command(value: Any) -> tuple[str, ...] | str:
    """Convert a setting to a command. A list is executed directly; a string is passed to ``/bin/sh -c``."""
    if isinstance(value, str) and value.strip():
        return string(value)
    if isinstance(value, list) and value and all(isinstance(item, str) for item in value) and value[0]:
        return strings(value)
    raise ValueError(f"expected a command, a list of strings or one string, not {describe(value)}")


@accepts(type=["string", "integer"])
def account(value: Any) -> str | int:
    """A user or group: a name or a number."""
    if isinstance(value, str) and value:
        return string(value)
    if isinstance(value, int) and not isinstance(value, bool) and 0 <= value < 2**32 - 1:
        return value
    raise ValueError(f"expected a user or group, a name or a number, not {describe(value)}")


@accepts(type="string", pattern="^/", description="An absolute path.")
def absolute_path(value: Any) -> str:
    text = string(value)
    if not text.startswith("/"):
        raise ValueError(f"expected an absolute path, not {describe(value)}")
    return text


def optional(convert: Callable[[Any], str]) -> Callable[[Any], str]:
    """As ``convert``, but "" (not set) is allowed."""
    return accepts(type="string")(lambda value: "" if value == "" else convert(value))


@accepts(type="string", description="A loopback address with a port, or unix:PATH.")
def loopback(value: Any) -> str:
    """``HOST:PORT`` of a loopback address, or ``unix:PATH``: the endpoints must not be reachable
    from other hosts.
    """
    text = string(value)
    if text.startswith("unix:/") and len(text) > len("unix:/"):
        return text
    address = _address_with_port(text)
    if address is None or not address.is_loopback:
        raise ValueError(
            f'expected a loopback address such as "127.0.0.1:9479", or "unix:/PATH", not {text!r}'
        )
    return text


@accepts(type="string", description="An IP address and a port, such as 0.0.0.0:9480.")
def socket_address(value: Any) -> str:
    """``HOST:PORT`` of any IP address."""
    text = string(value)
    if _address_with_port(text) is None:
        raise ValueError(f'expected an IP address and a port such as "0.0.0.0:9480", not {text!r}')
    return text


def _address_with_port(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        parts = urlsplit(f"//{text}")
        return None if parts.port is None else ipaddress.ip_address(parts.hostname or "")
    except ValueError:
        return None


@accepts(type="string", description="A key, such as /app.")
def key_path(value: Any) -> str:
    """A key or prefix: ``/a/b``, without a slash at its end. ``/`` and the empty string mean everything."""
    text = string(value)
    if text and not text.startswith("/"):
        raise ValueError(f"expected a key that starts with '/', not {describe(value)}")
    return text.rstrip("/")
