"""The version of the installed nginx, HAProxy or dnsmasq, for keys that an old one would refuse or misread.

The program runs (``-v``) only when a key depends on its version, and again only after its file has changed.
Without the program, as in a preview on another host, files are written for the newest version.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from functools import lru_cache

from etcd_agent import RenderError, commands

_VERSION = re.compile(r"(?:HA-?Proxy version |Dnsmasq version |nginx version: \w+/)(\d+(?:\.\d+)+)")
_TIMEOUT_S = 20.0


@dataclass(frozen=True, slots=True)
class Program:
    """An installed program, which can be asked for its version.

    ``name`` is for messages. Both methods raise RenderError if the program is there, but fails.
    """

    name: str
    binary: str

    def has(self, version: str) -> bool:
        """Whether the program has this version or a later one."""
        return not self.lacks(version)

    def lacks(self, version: str) -> str:
        """The end of a sentence that says what is needed; "" if the program has this version."""
        try:
            status = os.stat(self.binary)
        except OSError:
            return ""
        installed = _installed(self.binary, status.st_ino, status.st_ctime_ns)
        if not installed or _numbers(installed) >= _numbers(version):
            return ""
        return f"needs {self.name} {version} or later; {self.binary} is {installed}"


@lru_cache(maxsize=16)
def _installed(binary: str, *identity: int) -> str:
    command = (binary, "-v")
    result = commands.run(command, timeout_s=_TIMEOUT_S)
    if found := _VERSION.search(result.output):
        return found[1]
    if not result.ok:
        raise RenderError(f"the version is not known: {result.reason(command, _TIMEOUT_S)}")
    return ""


def _numbers(version: str) -> list[int]:
    return list(map(int, version.split(".")))
