"""Functions of texts: paths, case, encodings, hashes, numbers in texts. Pure. No error contains a value."""

from __future__ import annotations

import base64
import hashlib
import hmac
import posixpath
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any
from urllib.parse import quote_plus

from etcd_agent.errors import RenderError
from etcd_agent.templates import binary
from etcd_agent.templates.go_format import sprint
from etcd_client.types import to_bytes

_HTML = str.maketrans({"<": "&lt;", ">": "&gt;", "&": "&amp;", "'": "&#39;", '"': "&#34;", "\0": "\ufffd"})
_LETTERS = r"[^\W\u3040-\u30ff\u3400-\u9fff]+"  # each Chinese or Japanese character ends a word
_WORD = re.compile(rf"{_LETTERS}(?:['.:\u2019\u00b7]{_LETTERS})*")
_JAVASCRIPT = {"\\": "\\\\", "'": "\\'", '"': '\\"'} | {each: f"\\u{ord(each):04X}" for each in "<>&="}


def _base(path: str) -> str:
    return posixpath.basename(path.rstrip("/")) or ("/" if path else ".")


def _directory(path: str) -> str:
    return posixpath.normpath(posixpath.dirname(path)).replace("//", "/")


def _base64_encode(text: str, alphabet: bytes = b"+/") -> str:
    return base64.b64encode(to_bytes(text), alphabet).decode()


def _base64_decode(text: str, alphabet: bytes = b"+/") -> str:
    try:
        content = base64.b64decode(re.sub("[\r\n]", "", text), alphabet, validate=True)
    except ValueError as error:
        raise RenderError("base64Decode: not base64") from error
    return binary.as_text(content)


def _parse_bool(text: str) -> bool:
    if text in ("1", "t", "T", "TRUE", "true", "True"):
        return True
    if text in ("0", "f", "F", "FALSE", "false", "False"):
        return False
    raise RenderError("parseBool: expected true or false")


def _atoi(text: str | int) -> int:
    if not re.fullmatch(r"[-+]?0*[0-9]{1,19}", str(text)) or not -(2**63) <= int(text) < 2**63:
        raise RenderError("atoi: not an integer")
    return int(text)


def _parse_float(text: str) -> float:
    if not re.fullmatch(r"[-+]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?", text):
        raise RenderError("parseFloat: not a number")
    return float(text)


def _words(text: str) -> list[str]:
    """``getHTTPServer_name`` -> get, http, server, name."""
    marked = "".join(
        " " * (letter.isupper() and (not text[at - 1].isupper() or text[at + 1 : at + 2].islower())) + letter
        for at, letter in enumerate(text)
    )
    return re.findall(r"[^-_ ]+", marked.lower())


def _camel_case(text: str) -> str:
    words = _words(text)
    return "".join([*words[:1], *(word.capitalize() for word in words[1:])])


def _upper(text: str) -> str:
    """Convert to upper case.

    As in Go, each letter becomes one letter, whatever stands beside it: the sharp s stays.
    """
    if text.isascii():
        return text.upper()
    return "".join(
        next(form for form in (each.upper(), each.title(), each) if len(form) == 1) for each in text
    )


def _lower(text: str) -> str:
    return text.lower() if text.isascii() else "".join(each.lower()[0] for each in text)


def _title(word: re.Match[str]) -> str:
    """The first letter that has a case is changed: 1st becomes 1St."""
    at = next((at for at, each in enumerate(word[0]) if each.lower() != each.upper()), 0)
    return word[0][:at] + word[0][at].title() + word[0][at + 1 :]


def _indent(spaces: int, text: str) -> str:
    return text and " " * spaces + text.replace("\n", "\n" + " " * spaces)


def _javascript(*values: Any) -> str:
    return "".join(
        _JAVASCRIPT.get(each, each) if each.isprintable() or each == "\x7f" else f"\\u{ord(each):04X}"
        for each in sprint(*values)
    )


def _hash(algorithm: str, text: str) -> str:
    return hashlib.new(algorithm, to_bytes(text), usedforsecurity=False).hexdigest()


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "atoi": _atoi,
    "base": _base,
    "base64Decode": _base64_decode,
    "base64Encode": _base64_encode,
    "base64URLDecode": partial(_base64_decode, alphabet=b"-_"),
    "base64URLEncode": partial(_base64_encode, alphabet=b"-_"),
    "camelcase": _camel_case,
    "contains": lambda text, part: part in text,
    "dir": _directory,
    "hmacSHA256": lambda text, key: hmac.digest(to_bytes(key), to_bytes(text), "sha256").hex(),
    "html": lambda *values: sprint(*values).translate(_HTML),
    "indent": _indent,
    "join": lambda parts, separator="": separator.join(str(part) for part in parts),
    "js": _javascript,
    "kebabcase": lambda text: "-".join(_words(text)),
    "nindent": lambda spaces, text: "\n" + _indent(spaces, text),
    "nospace": lambda text: "".join(text.split()),
    "parseBool": _parse_bool,
    "parseFloat": _parse_float,
    "repeat": lambda count, text: text * count,
    "replace": lambda text, old, new, count=-1: text.replace(old, new, count),
    "snakecase": lambda text: "_".join(_words(text)),
    "split": lambda text, separator: text.split(separator) if separator else list(text),
    "squote": lambda text: "'" + text.replace("'", "''") + "'",
    "toLower": _lower,
    "toTitle": lambda text: _WORD.sub(_title, text),
    "toUpper": _upper,
    "trimPrefix": lambda text, prefix: text.removeprefix(prefix),
    "trimSuffix": lambda text, suffix: text.removesuffix(suffix),
    "urlquery": lambda *values: quote_plus(sprint(*values)),
    **{f"{name}sum": partial(_hash, name) for name in ("md5", "sha1", "sha256", "sha512")},
}
