"""Keys in files: YAML, JSON, and lines NAME=value. Pure functions between text and keys.

A YAML or JSON file is one mapping from keys to values. Values are text: 8080 and 1.10 stay as they are
written. Bytes that are no text are `!!binary` in YAML and `{"base64": "..."}` in JSON.
"""

from __future__ import annotations

import json
import re
import shlex
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from etcd_client.errors import InputError

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
# A word, or a comment: as in a shell, # within a word is a part of it. shlex would end the word there.
_WORD_OR_COMMENT = re.compile(r"""((?!\#)(?:\\[\s\S]|'[^']*'|"(?:\\[\s\S]|[^"\\])*"|[^\s'"\\])+)|#.*""")


def parse_yaml(text: str) -> dict[bytes, bytes]:
    """Raises InputError with the line."""
    import yaml

    try:
        root = yaml.compose(text, Loader=yaml.SafeLoader)
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        raise InputError(f"line {mark.line + 1 if mark else 1}: {error.problem}") from None
    except yaml.YAMLError as error:
        raise InputError(" ".join(str(error).split())) from None
    if root is None:
        return {}
    if not isinstance(root, yaml.MappingNode):
        raise InputError("expected a mapping from keys to values")
    pairs = []
    for key, value in root.value:
        line = key.start_mark.line + 1
        if not isinstance(key, yaml.ScalarNode) or not isinstance(value, yaml.ScalarNode):
            raise InputError(f"line {line}: expected a key and its value as text")
        binary = value.tag == "tag:yaml.org,2002:binary"
        pairs.append((key.value, b64decode(value.value) if binary else value.value))
    return _unique(pairs)


def parse_json(text: str) -> dict[bytes, bytes]:
    """Raises InputError."""

    def value(key: str, found: Any) -> str | bytes:
        if isinstance(found, bool):
            return str(found).lower()
        if isinstance(found, tuple) and len(found) == 1 and found[0][0] == "base64":
            return b64decode(str(found[0][1]))
        if not isinstance(found, str):
            raise InputError(f'{key}: expected text, or {{"base64": "..."}}')
        return found

    try:
        pairs = json.loads(text, object_pairs_hook=tuple, parse_int=str, parse_float=str)
    except json.JSONDecodeError as error:
        raise InputError(f"line {error.lineno}: {error.msg}") from None
    if not isinstance(pairs, tuple):
        raise InputError("expected an object with keys and values")
    return _unique([(key, value(key, found)) for key, found in pairs])


def parse_env(text: str) -> dict[bytes, bytes]:
    """Lines NAME=value with a shell's quotes. Raises InputError."""
    try:
        without_comments = _WORD_OR_COMMENT.sub(lambda found: found[1] or "", text)
        words = [word for word in shlex.split(without_comments) if word != "export"]
    except ValueError as error:
        raise InputError(str(error)) from None
    pairs = [word.partition("=") for word in words]
    wrong = [name for name, equals, _ in pairs if not equals or not _NAME.fullmatch(name)]
    if wrong:
        raise InputError(f"expected NAME=value, with quotes around spaces, not {wrong[0]!r}")
    return _unique([(name, value) for name, _, value in pairs])


def _unique(pairs: Iterable[tuple[str, str | bytes]]) -> dict[bytes, bytes]:
    found: dict[bytes, bytes] = {}
    for key, value in pairs:
        name = key.encode()
        if name in found:
            raise InputError(f"{key} is there twice")
        found[name] = value.encode() if isinstance(value, str) else value
    return found


def yaml_of(keys: Mapping[bytes, bytes]) -> str:
    import yaml

    text: str = yaml.safe_dump(
        {_name(key): _scalar(value) for key, value in keys.items()}, sort_keys=False, allow_unicode=True
    )
    return text if keys else ""


def json_of(keys: Mapping[bytes, bytes]) -> str:
    def plain(value: bytes) -> Any:
        found = _scalar(value)
        return {"base64": b64encode(found).decode()} if isinstance(found, bytes) else found

    document = {_name(key): plain(value) for key, value in keys.items()}
    return f"{json.dumps(document, indent=2, ensure_ascii=False)}\n"


def env_of(keys: Mapping[bytes, bytes]) -> str:
    """Raises InputError for a key that cannot be the name of a variable, and for bytes that are no text."""
    lines = []
    for key, value in keys.items():
        name, found = _name(key), _scalar(value)
        if not _NAME.fullmatch(name):
            raise InputError(
                f"{name!r} cannot be a variable; expected letters, digits and _ after the prefix"
            )
        if isinstance(found, bytes):
            raise InputError(f"{name}: the value is not text")
        lines.append(f"{name}={shlex.quote(found)}\n")
    return "".join(lines)


def _name(key: bytes) -> str:
    try:
        return key.decode("utf-8")
    except UnicodeDecodeError:
        raise InputError(f"the key {key!r} is not text") from None


def _scalar(value: bytes) -> str | bytes:
    try:
        return value.decode("utf-8")
    except UnicodeDecodeError:
        return value


PARSERS: dict[str, Callable[[str], dict[bytes, bytes]]] = {
    "yaml": parse_yaml,
    "yml": parse_yaml,
    "json": parse_json,
    "env": parse_env,
}
"""By the suffix of the file."""
WRITERS: dict[str, Callable[[Mapping[bytes, bytes]], str]] = {"yaml": yaml_of, "json": json_of, "env": env_of}
