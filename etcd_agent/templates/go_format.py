"""The text of values as Go's package fmt writes it: ``text``, ``print``, ``printf``, ``quote``. Pure.

A verb that does not fit its argument gives Go's note in the output, such as ``%!d(string=a)``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any

from jinja2 import Undefined

from etcd_agent.errors import RenderError

_VERB = re.compile(r"%([-+# 0]*)(\*|[0-9]+)?(?:\.(\*|[0-9]*))?(?:\[([0-9]{1,9})\])?(.?)", re.DOTALL)
_MAX_WIDTH = 1_000_000
_ESCAPES = {
    character: f"\\{letter}" for character, letter in zip('\a\b\f\n\r\t\v"\\', 'abfnrtv"\\', strict=True)
}
_TYPES = {bool: "bool", int: "int", float: "float64", str: "string"}


def is_nil(value: Any) -> bool:
    """Whether Go would have nil here: for JSON's null, and for a field that does not exist."""
    return value is None or isinstance(value, Undefined)


def text(value: Any) -> str:
    """What a Go template prints for the value: ``true``, ``[a b]``, ``map[a:1]``, ``<no value>``."""
    if isinstance(value, Undefined) and hasattr(value._undefined_obj, "_fields"):
        raise RenderError(f"this structure has no field {value._undefined_name}")  # Go's may have it
    return "<no value>" if is_nil(value) else _formatted(value, "v")


def sprint(*values: Any) -> str:
    """Go's ``print``: a space separates two values only if neither is a string."""
    return "".join(
        " " * (number > 0 and not isinstance(value, str) and not isinstance(values[number - 1], str))
        + _formatted(value, "v")
        for number, value in enumerate(values)
    )


def quote(value: str) -> str:
    """The text in double quotes, with Go's escapes."""
    return '"' + "".join(map(_escaped, value)) + '"'


def _escaped(character: str) -> str:
    if character in _ESCAPES or character.isprintable():
        return _ESCAPES.get(character, character)
    code = ord(character)
    return f"\\x{code:02x}" if code < 0x80 else f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


def printf(pattern: str, *values: Any) -> str:
    """Go's Sprintf, with flags, width, precision, ``*`` and ``%[1]s``."""
    position, is_reordered = 0, False

    def size(written: str) -> int:
        nonlocal position
        number: Any = int(written[:9] or 0) if written != "*" else (*values[position:], None)[0]
        position += written == "*"
        if not isinstance(number, int) or abs(number) > _MAX_WIDTH:
            raise RenderError(f"printf: expected a width or precision of at most {_MAX_WIDTH}")
        return number

    def replaced(found: re.Match[str]) -> str:
        nonlocal position, is_reordered
        flags, verb = found[1], found[5]
        width = size(found[2] or "")
        precision = None if found[3] is None else max(0, size(found[3]))
        if verb in ("%", ""):
            return verb or "%!(NOVERB)"
        if found[4]:
            is_reordered = True
            if not 0 < int(found[4]) <= len(values):
                return f"%!{verb}(BADINDEX)"
            position = int(found[4]) - 1
        if position >= len(values):
            return f"%!{verb}(MISSING)"
        position += 1
        return _formatted(values[position - 1], verb, flags + "-" * (width < 0), abs(width), precision)

    result = _VERB.sub(replaced, pattern)
    if position < len(values) and not is_reordered:
        result += f"%!(EXTRA {', '.join(map(_typed, values[position:]))})"
    return result


def _typed(value: Any) -> str:
    return "<nil>" if is_nil(value) else f"{_TYPES.get(type(value), 'interface {}')}={_formatted(value, 'v')}"


def _formatted(value: Any, verb: str, flags: str = "", width: int = 0, precision: int | None = None) -> str:
    def each(part: Any) -> str:
        return _formatted(part, verb, flags, width, precision)

    if isinstance(value, Mapping):
        return f"map[{' '.join(f'{each(key)}:{each(value[key])}' for key in sorted(value, key=str))}]"
    if isinstance(value, list | tuple):
        parts = " ".join(map(each, value))
        return f"{{{parts}}}" if hasattr(value, "_fields") else f"[{parts}]"
    sign, body = "", None
    if is_nil(value):
        body = "<nil>" if verb == "v" else None
    elif isinstance(value, bool):
        body = str(value).lower() if verb in "vt" else None
    elif isinstance(value, int | float):
        sign = "-" if value < 0 else "+" if "+" in flags and verb != "v" else " " if " " in flags else ""
        body = _number(abs(value), verb, flags, precision)
    else:
        body = _string(str(value)[:precision], verb)
        body = f"0{verb}{body}" if body and verb in "xX" and "#" in flags else body
    if body is None:
        return f"%!{verb}({_typed(value)})"
    if "-" in flags:
        return (sign + body).ljust(width)
    return sign + body.rjust(width - len(sign), "0") if "0" in flags else (sign + body).rjust(width)


def _string(value: str, verb: str) -> str | None:
    if verb in "xX":
        digits = value.encode(errors="surrogateescape").hex()
        return digits if verb == "x" else digits.upper()
    return quote(value) if verb == "q" else value if verb in "sv" else None


def _number(value: float, verb: str, flags: str, precision: int | None) -> str | None:
    """Format a number for a verb of printf.

    ``value`` is not negative. Integers take the verbs of floats too: in Go, JSON has only floats.
    """
    if isinstance(value, int):
        if verb in "vdboxX":
            prefix = {"b": "0b", "o": "0", "x": "0x", "X": "0X"}.get(verb, "") if "#" in flags else ""
            return prefix + format(value, verb.replace("v", "d")).zfill(precision or 0)
        if verb == "q" and value < 0xD800:
            return "'" + {"'": "\\'", '"': '"'}.get(chr(value), _escaped(chr(value))) + "'"
        if verb in "cU":
            return f"U+{value:04X}" if verb == "U" else chr(value) if value < 0x110000 else "\ufffd"
    if verb in "vgG" and precision is None:
        digits = Decimal(repr(value)).normalize()
        if -4 <= digits.adjusted() < 6:
            return f"{digits:f}"
        return format(value, f".{len(digits.as_tuple().digits) - 1}{'E' if verb == 'G' else 'e'}")
    if verb in "veEfFgG":
        return format(value, f".{6 if precision is None else precision}{verb.replace('v', 'g')}")
    return None


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "print": sprint,
    "printf": printf,
    "println": lambda *values: " ".join(_formatted(value, "v") for value in values) + "\n",
    "quote": quote,
    "text": text,
}
