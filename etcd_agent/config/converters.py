"""Converters for ``Table.take``: the agent's own kinds of values, on top of the general ones in `toml_table`.

Each returns the value as the settings hold it, or raises ValueError with "expected ...".
"""

from __future__ import annotations

import logging
import os
import re
import stat
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

from etcd_agent.config import toml_table as tables
from etcd_client.connection.endpoints import parse_endpoints

logger = logging.getLogger(__name__)

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")
_DOMAIN = re.compile(r"[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*")
_DELIMITER = re.compile(r"[!-/:-@\[-`{-~]{2,5}")
_ACTION = re.compile(r"reload|restart|reload-or-restart|none|signal:[A-Z][A-Z0-9+]*")
_CREDENTIALS = "${CREDENTIALS_DIRECTORY}"
file_format = tables.choice("none", "json", "yaml", "toml", "xml", "ini")


@tables.accepts(type="string", pattern=f"^{NAME.pattern}$")
def name(value: Any) -> str:
    if not isinstance(value, str) or not NAME.fullmatch(value):
        raise ValueError(f"expected letters, digits, '.', '_' and '-', not {tables.describe(value)}")
    return value


@tables.accepts(
    type="string",
    pattern=f"^({_ACTION.pattern})$",
    description="reload, restart, reload-or-restart, signal:NAME or none.",
)
def action(value: Any) -> str:
    text = tables.string(value)
    if not _ACTION.fullmatch(text):
        raise ValueError(f"expected reload, restart, reload-or-restart, signal:NAME or none, not {text!r}")
    return text


@tables.accepts(type="string", description="The name of a container.")
def container(value: Any) -> str:
    text = tables.string(value)
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]*", text):
        raise ValueError(f'expected the name of a container, such as "web", not {text!r}')
    return text


@tables.accepts(anyOf=tables.DURATION)
def positive_duration(value: Any) -> float:
    seconds = tables.duration(value)
    if seconds <= 0:
        raise ValueError("expected a duration greater than zero")
    return seconds


@tables.accepts(anyOf=tables.DURATION)
def ttl(value: Any) -> float:
    seconds = tables.duration(value)
    if seconds < 1:
        raise ValueError("expected a duration of a second or more")
    return seconds


@tables.accepts(type="number", minimum=0, maximum=1)
def ratio(value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= 1:
        raise ValueError(f"expected a number from 0 to 1, not {tables.describe(value)}")
    return float(value)


@tables.accepts(type="array", items={"type": "string"}, description="URLs or HOST:PORT.")
def endpoints(value: Any) -> tuple[str, ...]:
    return parse_endpoints(tables.strings(value))


@tables.accepts(type="string", description="A domain.")
def domain(value: Any) -> str:
    text = tables.string(value).removesuffix(".")
    if not _DOMAIN.fullmatch(text) or len(text) > 253:
        raise ValueError(f'expected a domain such as "example.com", not {value!r}')
    return text


@tables.accepts(type="string", description="A record, such as _etcd-client._tcp.example.com.")
def srv_record(value: Any) -> str:
    text = domain(value)
    if not re.fullmatch(r"_[^.]+\._tcp\..+", text):
        raise ValueError(f'expected a record such as "_etcd-client._tcp.example.com", not {value!r}')
    return text


@tables.accepts(type="string", description="A URL.")
def url(value: Any) -> str:
    text = tables.string(value)
    try:
        parts = urlsplit(text)
        port = parts.port
    except ValueError as error:
        raise ValueError(f"expected a URL, not {text!r}: {error}") from error
    if parts.scheme not in ("http", "https") or not parts.hostname or port == 0:
        raise ValueError(f'expected a URL such as "http://127.0.0.1:2379", not {text!r}')
    return text


@tables.accepts(type="string", description="A file below templates/, or PLUGIN:FILE.")
def source(value: Any) -> str:
    text = tables.string(value)
    if not text or text.startswith("/") or ".." in text.split("/"):
        raise ValueError(f"expected a file below templates/, or PLUGIN:FILE, not {text!r}")
    return text


@tables.accepts(type="string", description="The children of a key, such as /upstreams/*.")
def children(value: Any) -> str:
    text = tables.string(value)
    if not text.startswith("/") or not text.endswith("/*") or "*" in text[:-1]:
        raise ValueError(f'expected the children of a key, such as "/upstreams/*", not {text!r}')
    return text


@tables.accepts(type="string", description="A key; with a slash at its end, a directory of keys.")
def copied_key(value: Any) -> str:
    text = tables.string(value)
    if not text.startswith("/") or "//" in text:
        raise ValueError(f'expected a key such as "/app.conf", or a directory such as "/", not {text!r}')
    return text


@tables.accepts(type="array", items={"type": "string"}, minItems=2, maxItems=4)
def delimiters(value: Any) -> tuple[str, ...]:
    """Two or four delimiters; none may start like a comment or the other pair."""
    found = tables.strings(value)
    begins = [*found[::2], "{#", *(("{%",) if len(found) == 2 else ())]
    if (
        len(found) not in (2, 4)
        or not all(_DELIMITER.fullmatch(each) for each in found)
        or len(set(begins)) != len(begins)
    ):
        raise ValueError(
            'expected two delimiters such as ["<<", ">>"], or four such as ["<<", ">>", "<%", "%>"], '
            f"of two to five signs each, not {tables.describe(value)}"
        )
    return found


def credential_path(instance: str | None) -> Callable[[Any], str]:
    """A converter for absolute paths that may start with ``${CREDENTIALS_DIRECTORY}``."""
    directory = _credentials_directory(instance)

    @tables.accepts(type="string", description="An absolute path, or ${CREDENTIALS_DIRECTORY}/NAME.")
    def convert(value: Any) -> str:
        text = tables.string(value)
        if text.startswith(_CREDENTIALS):
            text = directory + text.removeprefix(_CREDENTIALS)
        return tables.absolute_path(text)

    return convert


def secret_path(instance: str | None) -> Callable[[Any], str]:
    """As `credential_path`, for files that not all users can read. systemd protects its credentials."""
    directory, to_path = _credentials_directory(instance), credential_path(instance)

    @tables.accepts(type="string", description="An absolute path, or ${CREDENTIALS_DIRECTORY}/NAME.")
    def convert(value: Any) -> str:
        path = to_path(value)
        return path if path.startswith(f"{directory}/") else _private(path)

    return convert


def _credentials_directory(instance: str | None) -> str:
    """Where systemd puts the files of LoadCredential=.

    It sets the variable for the service. Other commands use the directory of the unit of ``instance``, which
    root can read while the service runs.
    """
    unit = "etcd-py-agent.service" if instance is None else f"etcd-py-agent@{instance}.service"
    return os.environ.get("CREDENTIALS_DIRECTORY") or f"/run/credentials/{unit}"


def _private(path: str) -> str:
    try:
        mode = stat.S_IMODE(os.stat(path).st_mode)
    except OSError:
        return path  # the reason is told by what reads the file
    if mode & stat.S_IRWXO:
        raise ValueError(f"expected a file with mode 0600, not {mode:04o}: other users can read {path}")
    if mode & stat.S_IRWXG:
        logger.warning("%s has mode %04o, so its group has access to the secret; expected 0600", path, mode)
    return path
