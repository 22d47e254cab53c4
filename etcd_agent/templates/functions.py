"""All names that a template can call, except those of plugins; docs/reference/templates.md lists them.

A name of confd has confd's arguments in confd's order. As a filter, a function gets the filtered value as
the argument that it works on. Jinja2's own filters keep their meaning. A function whose result does not
follow from its arguments and the keys must be ``volatile``, or its files are not rendered again.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Mapping, Sized
from functools import partial
from typing import Any, NoReturn

from jinja2.filters import FILTERS as JINJA_FILTERS

from etcd_agent.errors import RenderError
from etcd_agent.store.keyspace import View
from etcd_agent.templates import addresses, binary, consul, go_format, outside, regex, strings, structures
from etcd_agent.templates.reads import volatile

Function = Callable[..., Any]

# The position of the filtered value among the arguments, where it is not the first.
_SUBJECTS = {
    "nindent": 1,
    "pluck": 1,
    "printf": 1,
    "regexFind": 1,
    "regexFindAll": 1,
    "regexGroups": 1,
    "regexMatch": 1,
    "regexReplaceAll": 1,
    "regexSplit": 1,
    "repeat": 1,
    "ternary": 2,
}


def _fail(message: str) -> NoReturn:
    raise RenderError(str(message))


def _require(values: Sized, count: int = 1, what: str = "entries") -> Sized:
    if len(values) < count:
        raise RenderError(f"require: expected at least {count} {what}, found {len(values)}")
    return values


def untranslated(reason: str) -> str:
    """The error for a place that ``convert`` has marked."""
    return f"this place needs a translation by hand: {reason}"


def _getenv(name: str, default: str = "") -> str:
    return os.environ.get(name) or default


def _quotient(left: float, right: float) -> float:
    """Division as Go does it: for integers towards zero."""
    if right == 0:
        raise RenderError("div: division by zero")
    if isinstance(left, float) or isinstance(right, float):
        return left / right
    return abs(left) // abs(right) * (1 if left * right > 0 else -1)


FUNCTIONS: Mapping[str, Function] = {
    "add": lambda left, right: left + right,
    "div": _quotient,
    "env": volatile(_getenv),
    "fail": _fail,
    "getenv": volatile(_getenv),
    "hostname": volatile(socket.gethostname),
    "mod": lambda left, right: left - right * int(_quotient(left, right)),
    "mul": lambda left, right: left * right,
    "require": _require,
    "sub": lambda left, right: left - right,
    "untranslated": lambda reason: _fail(untranslated(reason)),
    **addresses.FUNCTIONS,
    **consul.FUNCTIONS,
    **go_format.FUNCTIONS,
    **regex.FUNCTIONS,
    **strings.FUNCTIONS,
    **structures.FUNCTIONS,
}
"""The functions that are the same for all resources."""


def _as_filter(function: Function, position: int) -> Function:
    return lambda value, *others: function(*others[:position], value, *others[position:])


FILTERS: Mapping[str, Function] = {
    name: _as_filter(function, _SUBJECTS[name]) if name in _SUBJECTS else function
    for name, function in FUNCTIONS.items()
    if name not in JINJA_FILTERS
}

_OUTSIDE: Mapping[str, Function] = {name: volatile(each) for name, each in outside.FUNCTIONS.items()}
_REFUSED: Mapping[str, Function] = {
    name: partial(lambda reason, *_: _fail(reason), outside.needs_interval(name))
    for name in outside.FUNCTIONS
}


def functions_of(view: View) -> dict[str, Function]:
    """The functions that depend on the resource: those that read keys, and those that need an interval."""
    return {
        **{name: getattr(view, name) for name in ("exists", "get", "gets", "getv", "getvs", "ls", "lsdir")},
        "getBytes": lambda key: binary.as_text(view.get_bytes(key)),
        **{name: partial(function, view) for name, function in consul.READERS.items()},
        **(_REFUSED if view.resource.interval_s is None else _OUTSIDE),
    }
