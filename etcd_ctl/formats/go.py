"""Strings as Go quotes them with %q, and as it reads them."""

from __future__ import annotations

import re

_ESCAPES = {"\a": "\\a", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t", "\v": "\\v"}
_ESCAPES |= {"\\": "\\\\", '"': '\\"'}


def quoted(value: bytes | str) -> str:
    """%q: bytes that are not UTF-8 as \\xNN, characters that cannot be printed as \\uNNNN."""
    text = value if isinstance(value, str) else value.decode("utf-8", "surrogateescape")
    plain = text.isascii() and text.isprintable() and '"' not in text and "\\" not in text
    return f'"{text}"' if plain else f'"{"".join(map(_escaped, text))}"'


def _escaped(character: str) -> str:
    if character in _ESCAPES:
        return _ESCAPES[character]
    if character.isprintable():
        return character
    number = ord(character)
    if 0xDC80 <= number <= 0xDCFF:
        return f"\\x{number - 0xDC00:02x}"
    if number < 0x80:
        return f"\\x{number:02x}"
    return f"\\u{number:04x}" if number < 0x10000 else f"\\U{number:08x}"


_CODES = {
    "a": 7, "b": 8, "f": 12, "n": 10, "r": 13, "t": 9, "v": 11, "\\": 92, "'": 39, '"': 34,
}  # fmt: skip
_ESCAPE = re.compile(r"\\(?:x([0-9a-fA-F]{2})|([0-7]{3})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|(.))", re.DOTALL)


def unquoted(literal: str) -> bytes:
    """The bytes of a Go string in double quotes or backquotes. An unknown escape is the character itself."""
    if literal[0] == "`":
        return literal[1:-1].encode("utf-8", "surrogateescape")
    found, position, text = bytearray(), 0, literal[1:-1]
    for escape in _ESCAPE.finditer(text):
        found += text[position : escape.start()].encode("utf-8", "surrogateescape")
        position = escape.end()
        hexadecimal, octal, short, long, character = escape.groups()
        if short or long:
            found += chr(int(short or long, 16)).encode("utf-8", "surrogatepass")
        elif character:
            found += bytes([_CODES[character]]) if character in _CODES else character.encode()
        else:
            found.append(int(hexadecimal, 16) if hexadecimal else int(octal, 8) & 0xFF)
    return bytes(found) + text[position:].encode("utf-8", "surrogateescape")
