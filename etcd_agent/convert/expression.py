"""An expression of Jinja2, with what is known about its value. Pure.

The kind of a value decides how it is printed, indexed and looped over. It is one of the constants here, the
name of a structure of ``FIELDS``, ``[]KIND`` for a list, or ``{}KIND`` for a map.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace

from etcd_agent.templates.go_format import quote

ANY, STRING, INT, FLOAT, BOOL, NIL = "any", "string", "int", "float", "bool", "nil"
LIST, MAP = "[]", "{}"
# How tightly Jinja2's operators bind, the weakest first.
_LEVELS = ("if", "or", "and", "not", "compare", "sum", "concat", "product", "filter", "atom")

FIELDS: dict[str, dict[str, tuple[str, str]]] = {
    "pair": {"Key": ("key", STRING), "Value": ("value", STRING)},
    "leaf": {name: (name, STRING) for name in ("Key", "Value", "Path")},
    "record": {"Target": ("Target", STRING)} | {name: (name, INT) for name in ("Port", "Priority", "Weight")},
    "service": {"Name": ("Name", STRING), "Tags": ("Tags", LIST + STRING)},
    "instance": {name: (name, STRING) for name in ("Name", "Node", "Address")}
    | {"ID": ("Node", STRING), "NodeAddress": ("Address", STRING), "Port": ("Port", INT)}
    | {"Tags": ("Tags", LIST + STRING), "ServiceMeta": ("ServiceMeta", MAP + STRING)},
    "time": {"Format": ("Format()", STRING), "UTC": ("UTC()", "time")}
    | {name: (f"{name}()", INT) for name in ("Unix", "UnixNano", "Year", "Day", "Hour", "Minute", "Second")},
    "scratch": {"Key": ("Key()", BOOL), "Get": ("Get()", ANY), "MapValues": ("MapValues()", LIST + ANY)}
    | {name: (f"{name}()", STRING) for name in ("Set", "SetX", "MapSet", "MapSetX")},
}
"""For each structure: the Go name of a field -> its attribute here, with () for a method, and its kind."""


class Untranslatable(Exception):
    """An action has no equivalent. The message is the reason."""


@dataclass(frozen=True)
class Expression:
    """``f"{expression:sum}"`` is the code, in parentheses if it binds more weakly than a sum.

    short: simpler code, which is Undefined where ``code`` is none. start: how the string is known to begin;
    all of it if ``is_constant``. noun: a name for a variable with this value.
    """

    code: str
    kind: str = ANY
    level: str = "atom"
    short: str = ""
    start: str = ""
    is_constant: bool = False
    noun: str = ""

    def __format__(self, level: str) -> str:
        return f"({self.code})" if level and _LEVELS.index(self.level) < _LEVELS.index(level) else self.code

    @property
    def element(self) -> str:
        """The kind of the elements of a list or a map."""
        return self.kind[2:] if self.kind.startswith((LIST, MAP)) else ANY

    def shortened(self) -> Expression:
        """The shorter form of the expression, for places where a missing field is an error anyway, or is
        printed.
        """
        return Expression(self.short, self.kind, noun=self.noun) if self.short else self


def literal(value: str | int | float | None) -> Expression:
    if isinstance(value, str):
        code = quote(value)
        if '"' in value and "'" not in value:
            code = "'" + code[1:-1].replace('\\"', '"') + "'"
        return Expression(code, STRING, start=value, is_constant=True)
    kind = NIL if value is None else type(value).__name__
    return Expression(repr(value).lower(), kind, "sum" if repr(value)[0] == "-" else "atom")


def called(name: str, arguments: Iterable[Expression], kind: str = ANY) -> Expression:
    return Expression(f"{name}({', '.join(each.code for each in arguments)})", kind)


def common_kind(values: Iterable[Expression]) -> str:
    kinds = {value.kind for value in values}
    return kinds.pop() if len(kinds) == 1 else ANY


def printable(value: Expression) -> Expression:
    """The value, if it has the same text as in Go. Raises Untranslatable."""
    if value.kind.lstrip(LIST + MAP) in ("leaf", "instance", "service", "scratch"):
        raise Untranslatable(
            "this structure has other fields in consul-template; print each field by its name"
        )
    return value


def element_of(target: Expression, name: Expression) -> Expression:
    """The value of a name in a map of one kind. For a missing name Go gives the empty value of that kind."""
    empty = '""' if target.element == STRING else target.element[:2] * target.element.startswith((LIST, MAP))
    arguments = f"{name}, {empty}" if empty else name.code
    return Expression(f"{target:atom}.get({arguments})", target.element, noun=name.start)


def entry(target: Expression, name: str) -> Expression:
    """The value of a name in a map, or in what may be one."""
    if target.kind.startswith(MAP) and target.element != ANY:
        return element_of(target, literal(name))
    key, base = literal(name), target.shortened()
    is_plain = re.fullmatch(r"[A-Za-z]\w*", name, re.ASCII) and not hasattr(dict, name)
    # For a missing name Jinja2 would fall back to the method of that name.
    short = f"{base:atom}.{name}" if is_plain else "" if hasattr(dict, name) else f"{base:atom}[{key}]"
    if target.kind.startswith(MAP) and not target.short:
        code = f"{target:atom}.get({key})"
    elif target.short and target.code.startswith("index("):
        code = f"{target.code[:-1]}, {key})"
    else:
        code = f"index({target}, {key})"
    return Expression(code, target.element, short=short, noun=name)


def field(target: Expression, name: str, arguments: list[Expression]) -> Expression:
    """``target.name``, a field or a method. Raises Untranslatable."""
    if (
        name == "Contains" and len(arguments) == 1
    ):  # of the tags of a service, in old versions of consul-template
        return Expression(f"{arguments[0]:sum} in {target:sum}", BOOL, "compare")
    if (
        target.kind == ANY and name == "ServiceMeta"
    ):  # of a service that a macro or the scratchpad has passed on
        target = replace(target.shortened(), kind="instance")
    if (target.kind == ANY or target.kind.startswith(MAP)) and not arguments:
        return entry(target, name)
    attribute, kind = FIELDS.get(target.kind, {}).get(name, ("", ANY))
    if attribute.endswith("()"):
        return called(f"{target:atom}.{attribute[:-2]}", arguments, kind)
    if not attribute or arguments:
        raise Untranslatable(f"a value of the kind {target.kind} has no {name} here")
    return Expression(f"{target:atom}.{attribute}", kind, noun=name.lower())
