"""Finds the places where two documents give a program different data. Pure.

Importing this module imports PyYAML, which is slow.
"""

from __future__ import annotations

import json
import tomllib
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

import yaml

from etcd_common.documents.nested_formats import YAML_1_2_NUMBER
from etcd_common.textfiles.yaml_text import TAG


class _Number(NamedTuple):
    """A string such as 089 or 1e3, which is a number in YAML 1.2 and a string for PyYAML."""

    text: str


class _Loader(yaml.SafeLoader):
    """Tells the numbers of YAML 1.2 from strings."""

    def construct_object(self, node: Any, deep: bool = False) -> Any:
        if node.tag == f"{TAG}str" and node.style is None and YAML_1_2_NUMBER.fullmatch(node.value):
            return _Number(node.value)
        return super().construct_object(node, deep)


_LOADERS: Mapping[str, Callable[[str], Any]] = {
    "json": json.loads,
    "yaml": lambda text: yaml.load(text, _Loader),
    "toml": tomllib.loads,
}
FORMATS = tuple(_LOADERS)


def data_of(form: str, text: str) -> Any:
    """Parse a document that etcd-py has written. Raises ValueError, as for the date 2026-13-01."""
    try:
        return _LOADERS[form](text)
    except yaml.YAMLError as error:
        raise ValueError("not YAML") from error


def differences(data: Any, other: Any, path: str) -> Iterator[str]:
    """Yield the path of each part of `data` that `other` lacks, or has with another value or type."""
    if isinstance(data, list) and isinstance(other, list) and len(data) == len(other):
        data, other = dict(enumerate(data)), dict(enumerate(other))
    if isinstance(data, dict) and isinstance(other, dict):
        for name, value in data.items():
            if name in other:
                yield from differences(value, other[name], f"{path}/{name}")
            else:
                yield f"{path}/{name}"
    elif data != other:
        yield path
