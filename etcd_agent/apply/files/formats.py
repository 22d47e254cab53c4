"""``check.format``: whether a staged file can be parsed as JSON, YAML, TOML, XML or INI. Pure."""

from __future__ import annotations

import configparser
import json
from collections.abc import Callable, Mapping
from xml.etree import ElementTree

from etcd_common.textfiles import TextError
from etcd_common.textfiles.toml_text import parse_toml


def problem(content: bytes, name: str) -> str | None:
    """Why ``content`` is not in the format ``name`` ("none" accepts everything), or None if it is."""
    try:
        text = content.decode("utf-8")
    except UnicodeDecodeError as error:
        return None if name == "none" else f"not UTF-8 at byte {error.start}"
    try:
        _PARSERS[name](text)
    except TextError as error:
        return f"not {name}: line {error.line}: {error.reason.removeprefix('not TOML: ')}"
    except Exception as error:  # each parser has errors of its own
        return f"not {name}: {' '.join(str(error).split())}"
    return None


def _yaml(text: str) -> None:
    import yaml  # imported on first use: it is slow to load

    list(yaml.compose_all(text, Loader=yaml.SafeLoader))


def _ini(text: str) -> None:
    configparser.ConfigParser(strict=True, interpolation=None).read_string(text)


_PARSERS: Mapping[str, Callable[[str], object]] = {
    "none": lambda text: None,
    "json": json.loads,
    "yaml": _yaml,
    "toml": parse_toml,
    "xml": ElementTree.fromstring,
    "ini": _ini,
}
