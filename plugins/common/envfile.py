"""Writes ``NAME=value`` lines that a shell, systemd's ``EnvironmentFile=`` and dotenv libraries
read alike. Pure.

Plain values are not quoted; for the reader "docker", whose ``--env-file`` has no quoting, none is.
Others are in single quotes. Only a value with a single quote, a backslash or a line feed needs double quotes
with backslashes. Two kinds of values have no form that all readers agree on: python-dotenv replaces
``${NAME}`` between any quotes, and it keeps the backslash that a shell needs before ``$`` and a backquote.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator, Mapping

from etcd_agent import RenderError, refuse_change, tables

NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_BARE = re.compile(r"[A-Za-z0-9_@%+=:,./-]*")
_CONTROL = re.compile(r"[\x00-\x09\x0b-\x1f\x7f]")
_SPECIAL = re.compile(r'(["\\$`])')
_ASSIGNMENT = re.compile(r"""\b(\w+)=(?:'[^']*'|"((?:[^"\\]|\\.)*)")""", re.DOTALL)
_BARE_FOR_COMPOSE = re.compile(r"""[^\s\x00-\x1f\x7f'"\\$#`;&|<>()]*""")
READER = tables.choice("any", "dotenv", "shell", "docker", "compose")
"""The setting ``env_reader``."""
UNSTATED = ""
"""Its default: the file may be read by dotenv, but nothing says so."""


def quoted(value: str) -> str:
    """A value as one word of a shell. RenderError for a value that some reader cannot represent."""
    if wrong := _CONTROL.search(value):
        raise RenderError(f"an environment file cannot hold the control character {wrong.group()!r}")
    if _BARE.fullmatch(value):
        return value
    if not set("'\\\n") & set(value):
        return f"'{value}'"
    return '"' + _SPECIAL.sub(r"\\\1", value) + '"'


def is_changed_by_dotenv(value: str) -> bool:
    """Whether python-dotenv reads something else from what ``quoted`` writes."""
    return _has_variable(value) or (quoted(value).startswith('"') and ("$" in value or "`" in value))


def _has_variable(value: str) -> bool:
    return "}" in value.partition("${")[2]


def names_with_escapes(text: str) -> Iterator[str]:
    """Yield the names of the variables in an environment file whose values have an escaped ``$`` or
    backquote.

    Only values that are quoted as ``lines`` writes them count.
    """
    for name, written in _ASSIGNMENT.findall(text):
        value = re.sub(r"\\(.)", r"\1", written)
        if set("$`") & set(value) and not _CONTROL.search(value) and quoted(value) == f'"{written}"':
            yield name


def lines(
    variables: Mapping[str, str],
    exact: Container[str] = (),
    reader: str = "any",
    names: re.Pattern[str] = NAME,
    *,
    allows_escapes: bool = False,
) -> str:
    """The file. RenderError for an invalid name.

    A variable of ``exact`` that dotenv would change is refused if ``reader`` includes dotenv. If no reader is
    stated, a failover still gets its file, which is right for a shell and systemd. With ``allows_escapes``,
    a value that only needs a backslash before ``$`` or a backquote is then left to the caller, who finds it
    with ``names_with_escapes`` once the path of the file is known.
    """
    for name, value in variables.items():
        if not names.fullmatch(name):
            raise RenderError(f"{name!r} is not the name of an environment variable")
        if reader not in ("shell", "docker") and name in exact and is_changed_by_dotenv(value):
            problem = (
                f"{name}: dotenv libraries would read another value, because of a $ or a backquote; "
                'change the value, or set env_reader = "shell" if only a shell or systemd reads the file'
            )
            if reader != UNSTATED:
                raise RenderError(problem)
            if _has_variable(value) or not allows_escapes:
                refuse_change(problem)
    return "".join(f"{name}={_written(name, value, reader)}\n" for name, value in variables.items())


def _written(name: str, value: str, reader: str) -> str:
    """A value in the reader's form. RenderError if the reader has no form for it."""
    if reader == "docker":  # All that follows the = is the value.
        if wrong := re.search(r"[\x00\r\n]", value):
            raise RenderError(f"{name}: --env-file cannot hold the control character {wrong.group()!r}")
        return value
    # Compose has known quotes only since 1.26.
    return value if reader == "compose" and _BARE_FOR_COMPOSE.fullmatch(value) else quoted(value)
