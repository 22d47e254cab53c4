"""Gives the texts of ``adopt --set NAME=VALUE`` the types that the plugin expects. Pure."""

from __future__ import annotations

import tomllib
from collections.abc import Callable, Mapping
from contextlib import suppress
from itertools import combinations
from typing import Any

from etcd_agent.errors import ConfigError


def typed_settings(texts: Mapping[str, str], check: Callable[[Mapping[str, Any]], object]) -> dict[str, Any]:
    """Return the settings with as few of them read as TOML as ``check`` demands, which raises ConfigError.

    Only the plugin knows whether ``8080`` is a number or a name. If it refuses each reading, all values that
    are TOML are returned as such, so that its error is about the real mistake.
    """
    values = {name: value for name, text in texts.items() if (value := _toml_value(text)) is not None}
    for count in range(len(values)):
        for names in combinations(values, count):
            settings = {**texts, **{name: values[name] for name in names}}
            with suppress(ConfigError):
                check(settings)
                return settings
    return {**texts, **values}


def _toml_value(text: str) -> Any:
    """Return the value that the text is in TOML, or None."""
    try:
        document = tomllib.loads(f"value = {text}")
    except tomllib.TOMLDecodeError:
        return None
    return document["value"] if len(document) == 1 else None
