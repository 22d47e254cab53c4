"""Converters for the values that nginx and HAProxy have in common. Pure; each raises ValueError."""

from __future__ import annotations

import ipaddress
import posixpath
import re
from collections.abc import Callable
from typing import Any

from etcd_agent import syntax

from .key_reader import FILE, NAME, matching, shown

MAX_TEXT = 1000

name = matching(NAME, "a name of letters, digits, '_', '.' and '-'")
path = matching(re.compile(r"/[A-Za-z0-9._~!&()*+,=:@%/-]*"), "a path such as /api/")
host_name = matching(re.compile(r"[A-Za-z0-9_-]+(?:\.[A-Za-z0-9_-]+)*"), 'a host name such as "example.com"')
header_name = matching(re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,99}"), "the name of a header")
cookie_name = matching(re.compile(r"[A-Za-z0-9_]{1,24}"), "a name of at most 24 letters, digits and '_'")
ciphers = matching(re.compile(r"[A-Za-z0-9_!+@=:-]{1,1000}"), "ciphers of OpenSSL, separated by ':'")


def text_or_empty(value: Any) -> syntax.Quoted:
    if not isinstance(value, str) or not value.isprintable() or len(value) > MAX_TEXT:
        raise ValueError(f"expected one line of at most {MAX_TEXT} characters, not {shown(value)}")
    return syntax.Quoted(value)


def text(value: Any) -> syntax.Quoted:
    """Free text, which the template environment quotes."""
    if value == "":
        raise ValueError("expected a string that is not empty")
    return text_or_empty(value)


def text_like(beginning: str, expected: str) -> Callable[[Any], syntax.Quoted]:
    """Free text whose beginning matches a regular expression."""
    begins = matching(re.compile(f"(?:{beginning}).*"), expected)
    return lambda value: text(begins(value))


def network(value: str) -> str:
    try:
        if "%" not in value:  # a scope may be any text
            return str(ipaddress.ip_network(value))
    except ValueError as error:
        raise ValueError(
            f"expected an address or a network such as 10.0.0.0/8, not {shown(value)}"
        ) from error
    raise ValueError(f"expected an address without a scope, not {shown(value)}")


def pairs(left: Callable[[str], Any], right: Callable[[Any], Any]) -> Callable[[Any], dict[Any, Any]]:
    """A JSON object with free names."""

    def convert(value: Any) -> dict[Any, Any]:
        if not isinstance(value, dict) or not value:
            raise ValueError(f"expected a JSON object with at least one field, not {shown(value)}")
        return {left(each): right(item) for each, item in value.items()}

    return convert


def below(setting: str, pattern: str = "{}") -> Callable[[Any, str], str]:
    """The path of a file in the folder that a setting names; ``pattern`` makes its name of the value.

    A service opens these files as root, so keys must not reach others.
    """

    def convert(value: Any, folder: str) -> str:
        if not folder:
            raise ValueError(f"is refused: the plugin's setting {setting} names no directory")
        found = posixpath.join(folder, pattern.format(value)) if isinstance(value, str) else ""
        inside = found.startswith(folder.rstrip("/") + "/") and posixpath.normpath(found) == found
        if not inside or not FILE.fullmatch(found):
            raise ValueError(f"expected a file below {folder} (the plugin's setting {setting})")
        return found

    return convert


def https_port(addresses: tuple[str, ...]) -> str:
    """What follows the host in a URL of the first address: ":8443", or "" for the usual port."""
    port = addresses[0].rpartition(":")[2]
    return f":{port}" if port.isdecimal() and port != "443" else ""
