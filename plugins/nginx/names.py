"""Replaces the host names of servers by their addresses, in rendered files. Asks the resolver.

nginx resolves a name only when it reads its files, and refuses all of them if that fails: in a check, a
reload and at its start. A comment keeps the name, and so records its last addresses.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping

from etcd_agent import Adapted

from ..common import resolver
from .blocks import NO_SERVER

MARKER = re.compile(r"^# etcd-py-agent marker ([0-9a-f]{16})$", re.MULTILINE)
_NAMED = re.compile(rf"^    server ({resolver.NAME}):(\d+) (weight=\d+ max_fails=[^;]*);$", re.MULTILINE)
_RESOLVED = re.compile(r"^    server \[?([0-9a-f.:]+)\]?:\d+ .*; # (\S+):\d+$", re.MULTILINE)
_EMPTY = re.compile(rf"^upstream (\S+) {{.*\n    server {re.escape(NO_SERVER)} down;$", re.MULTILINE)


def adapt(
    files: Mapping[str, bytes],
    previous: Mapping[str, bytes],
    timeout_s: float,
    *,
    keeps_missing: bool = False,
) -> Adapted:
    texts = resolver.texts(files)
    known = (found for text in resolver.texts(previous).values() for found in _RESOLVED.finditer(text))
    answers = resolver.resolve(
        (found[1] for text in texts.values() for found in _NAMED.finditer(text)),
        ((found[2], found[1]) for found in known),
        timeout_s,
        keeps_missing=keeps_missing,
    )
    empty = [
        f"upstream {name} has no servers; its clients are refused"
        for text in texts.values()
        for name in _EMPTY.findall(text)
    ]
    adapted = {dest: _with_addresses(text, answers) for dest, text in texts.items() if _NAMED.search(text)}
    return Adapted(resolver.contents(adapted), (*empty, *resolver.warnings(answers)))


def _with_addresses(text: str, answers: Mapping[str, resolver.Answer]) -> str:
    def servers(found: re.Match[str]) -> str:
        name, port, parameters = found.groups()
        hosts = sorted(f"[{each}]" if ":" in each else each for each in answers[name].addresses)
        lines = (f"    server {host}:{port} {parameters}; # {name}:{port}" for host in hosts)
        return (
            "\n".join(lines) or f"    server {NO_SERVER} {parameters} down; # {name}:{port} does not resolve"
        )

    return with_new_marker(_NAMED.sub(servers, text))


def with_new_marker(text: str) -> str:
    """The text with a marker that is computed from it. The marker must differ if the file does."""
    if marker := MARKER.search(text):
        digest = hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()[:16]
        return text.replace(marker[1], digest)
    return text
