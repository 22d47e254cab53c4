"""The configuration file: YAML or JSON as etcd's own, or TOML with the same keys.

Keys are the names of the flags. As in etcd, a duration may be a whole number of nanoseconds, and some flags
are in sections, with shorter names (`client-transport-security`, `peer-transport-security`,
`discovery-config`, `socket-options`). Values are returned as text, as on the command line, so that they have
the same meaning in both places. An unknown key is an error, because a misspelt setting would otherwise have
no effect (etcd ignores it).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Any

from etcd_server.config.flags import Flag, Kind, find, nearest

_SECTIONS: dict[str, dict[str, str]] = {
    "client-transport-security": {
        "cert-file": "cert-file",
        "key-file": "key-file",
        "client-cert-file": "client-cert-file",
        "client-key-file": "client-key-file",
        "client-cert-auth": "client-cert-auth",
        "trusted-ca-file": "trusted-ca-file",
        "auto-tls": "auto-tls",
        "allowed-hostname": "client-cert-allowed-hostname",
    },
    "peer-transport-security": {
        "cert-file": "peer-cert-file",
        "key-file": "peer-key-file",
        "client-cert-file": "peer-client-cert-file",
        "client-key-file": "peer-client-key-file",
        "client-cert-auth": "peer-client-cert-auth",
        "trusted-ca-file": "peer-trusted-ca-file",
        "auto-tls": "peer-auto-tls",
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
        "skip-client-san-verification": "peer-skip-client-san-verification",
    },
    "discovery-config": {
        "discovery-token": "discovery-token",
        "discovery-endpoints": "discovery-endpoints",
        "token": "discovery-token",
        **{
            f"client.{key}": f"discovery-{key.rpartition('.')[2].replace('username', 'user')}"
            for key in (
                *("endpoints", "dial-timeout", "request-timeout", "keepalive-time", "keepalive-timeout"),
                *("secure.cert", "secure.key", "secure.cacert", "auth.username", "auth.password"),
                *("secure.insecure-transport", "secure.insecure-skip-tls-verify"),
            )
        },
    },
    "socket-options": {
        "reuse-port": "socket-reuse-port",
        "reuse-address": "socket-reuse-address",
    },
}
_OF_THE_COMMAND_LINE = frozenset({"config-file", "version", "help"})


class ConfigFileError(Exception):
    """The file is unusable; the text is one line that names it."""


def read_config_file(path: str, warn: Callable[[str], object] = lambda _: None) -> dict[str, tuple[str, str]]:
    """{name of a flag: (the key as written in the file, the value as text)} of all keys that have a value.

    `warn` gets a line for each place that may not mean what was intended. Raises ConfigFileError.
    """
    found: dict[str, tuple[str, str]] = {}
    for key, value in _parse(path, warn).items():
        section = _SECTIONS.get(key)
        if section is None:
            _take(path, key, key, value, found)
        elif isinstance(value, dict):
            for inner, inner_value in _flattened(value, section):
                if inner not in section:
                    raise _unknown(path, f"{key}.{inner}", nearest(inner, section))
                _take(path, f"{key}.{inner}", section[inner], inner_value, found)
        elif value is not None:
            raise ConfigFileError(f"{path}: {key}: expected a section of keys, found {_shown(value)}")
    return found


def is_in_curly_quotes(value: str) -> bool:
    """Whether curly quotes enclose the value of a variable: systemd takes such quotes in an environment file
    as a part of it.
    """
    if value.isascii():
        return False
    from etcd_common import textfiles  # imported here, as in `_parse`

    return textfiles.is_in_curly_quotes(value)


def _flattened(keys: dict[Any, Any], known: Collection[str], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """The keys of a section with their values; those of its known inner sections as "inner.key"."""
    for key, value in keys.items():
        name = f"{prefix}{key}"
        if isinstance(value, dict) and any(each.startswith(f"{name}.") for each in known):
            yield from _flattened(value, known, f"{name}.")
        else:
            yield name, value


def _parse(path: str, warn: Callable[[str], object]) -> dict[str, Any]:
    # Imported here: a start without a file needs none of them, and YAML is slow to load.
    from etcd_common.textfiles import TextError, read_text

    try:
        text = read_text(path)
    except OSError as error:
        raise ConfigFileError(f"cannot read configuration file {path}: {error.strerror}") from error
    except TextError as error:
        raise ConfigFileError(f"configuration file {path} is not UTF-8 text: {error}") from error
    doubts: list[TextError] = []
    is_toml = path.lower().endswith(".toml")
    try:
        if is_toml:
            from etcd_common.textfiles.toml_text import parse_toml

            content: Any = parse_toml(text, doubts.append)
        else:
            from etcd_common.textfiles.yaml_text import parse_yaml

            content = parse_yaml(text, doubts.append)
    except TextError as error:
        where = f"line {error.line}, column {error.column}: {error.reason}"
        raise ConfigFileError(f"{path}: {where if error.column and not is_toml else error}") from error
    for doubt in doubts:
        warn(f"{path}: {doubt}")
    if content is None:
        return {}
    if not isinstance(content, dict):
        raise ConfigFileError(f"{path}: expected keys with values, found {_shown(content)}")
    return {str(key): value for key, value in content.items()}


def _take(path: str, key: str, name: str, value: Any, found: dict[str, tuple[str, str]]) -> None:
    flag = find(name)
    if flag is None or name in _OF_THE_COMMAND_LINE:
        raise _unknown(path, key, nearest(name))
    if value is not None:
        found[flag.name] = (key, _text(path, key, flag, value))


def _unknown(path: str, key: str, near: str | None) -> ConfigFileError:
    hint = f'; did you mean "{near}"?' if near and near not in _OF_THE_COMMAND_LINE else ""
    return ConfigFileError(f'{path}: unknown key "{key}"{hint}')


def _text(path: str, key: str, flag: Flag, value: Any) -> str:
    """The value as it would be written on the command line."""
    match value:
        case bool() if flag.kind is Kind.SWITCH:
            return "true" if value else "false"
        case str():
            return value
        case int() if flag.kind is Kind.DURATION and not isinstance(value, bool):
            return f"{value}ns"
        case int() | float() if flag.kind in (Kind.TEXT, Kind.COUNT, Kind.INTEGER) and not isinstance(
            value, bool
        ):
            return str(value)
        case list() if flag.kind in (Kind.URLS, Kind.LIST) and all(isinstance(item, str) for item in value):
            return ",".join(value)
    raise ConfigFileError(f"{path}: {key}: expected {flag.kind.value}, found {_shown(value)}")


def _shown(value: Any) -> str:
    kinds = {bool: "true or false", dict: "a section", list: "a list", str: "text"}
    return kinds.get(type(value), repr(value))
