"""The import path of an earlier release, for plugins of other authors; ours use `key_reader`.

Here ``address`` and ``listen`` accept the path of any socket.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any, TypeVar

from etcd_agent_plugins.common import key_reader
from etcd_agent_plugins.common.key_reader import (
    FILE,
    HOST,
    NAME,
    boolean,
    choice,
    host,
    host_port,
    integer,
    matching,
    port,
    several,
    shown,
)

__all__ = [
    "FILE", "HOST", "NAME", "Reader", "address", "boolean", "choice", "host", "host_port", "integer",
    "listen", "matching", "port", "several", "shown", "unix_path",
]  # fmt: skip

T = TypeVar("T")
_JSON = re.compile(r"""\[\s*["\]]|[0-9]+\Z|true\Z|false\Z""")


class Reader(key_reader.Reader):
    def value(self, key: str, convert: Callable[[Any], T], default: T) -> T:
        """A plain value or JSON: ``80``, ``example.com`` and ``["80", "[::]:80"]`` are all understood."""
        return self.text(key, lambda text: convert(_parsed(text.strip())), default)


def _parsed(text: str) -> Any:
    try:
        return json.loads(text) if _JSON.match(text) else text
    except json.JSONDecodeError as error:
        raise ValueError(f"not JSON: {error.msg}") from error


def unix_path(value: str) -> str:
    if not FILE.fullmatch(value.removeprefix("unix:")):
        raise ValueError(f"expected unix:/absolute/path, not {shown(value)}")
    return value


def address(value: Any) -> str:
    return unix_path(value) if str(value).startswith("unix:") else host_port(value)


def listen(value: Any) -> str:
    return unix_path(value) if str(value).startswith("unix:") else key_reader.listen(value)
