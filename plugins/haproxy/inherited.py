"""Lets the section ``defaults`` of HAProxy's own files hold where no key gives a value. Reads these files."""

from __future__ import annotations

import hashlib
import os
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from etcd_agent import View

from ..common import resolver
from . import check, references, runtime

_FIELDS = {
    "timeout connect": "connect_timeout",
    "timeout server": "server_timeout",
    "timeout client": "client_timeout",
    "balance": "balance",
}
"""The directives that the template writes even without a key, and the names of their keys."""
_OTHER_SECTIONS = ("global", "frontend", "backend", "listen", "resolvers", "peers", "ring", "log-forward")


def without_fallbacks(view: View, conf: Sequence[str], files: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the files that change if the plugin's fallbacks give way to the host's defaults."""
    changed = {}
    for dest, text in resolver.texts(files).items():
        if wanted := runtime.wanted(text):
            given = _defaults(_lines_before(dest, conf, files))
            lines = text.split("\n")
            if dropped := set(_fallbacks(view, lines, given)):
                # Only a reload changes these directives, so they are part of the structure.
                digest = hashlib.sha256(f"{wanted.structure}{sorted(dropped)}".encode()).hexdigest()[:16]
                kept = (line for number, line in enumerate(lines) if number not in dropped)
                changed[dest] = "\n".join(kept).replace(wanted.structure, digest)
    return resolver.contents(changed)


def losses(
    files: Mapping[str, bytes], shortened: Mapping[str, bytes], previous: Mapping[str, bytes]
) -> Iterator[str]:
    """Yield a warning for each file on disk that still has fallbacks which ``shortened`` lacks."""
    for dest, content in shortened.items():
        in_force = _directives(files[dest]) & _directives(previous.get(dest, b""))
        if lost := sorted(in_force - _directives(content)):
            yield (
                f"in {dest}, your section `defaults` replaces {', '.join(lost)}; "
                "to keep these, set plugins.haproxy.inherit_defaults = false"
            )


def _directives(content: bytes) -> Counter[str]:
    """Count the lines with a directive that has a fallback."""
    lines = (line.strip() for line in content.decode(errors="replace").splitlines())
    return Counter(line for line in lines if line.rpartition(" ")[0] in _FIELDS)


def _lines_before(dest: str, conf: Sequence[str], files: Mapping[str, bytes]) -> Iterator[str]:
    staged = {os.path.realpath(path): content for path, content in files.items()}
    for entry in conf:
        for path in check.expanded(entry, staged):
            if os.path.realpath(path) == os.path.realpath(dest):
                return
            yield from references.future_text(path, staged).splitlines()


def _defaults(lines: Iterator[str]) -> set[str]:
    """Return the directives of the last section ``defaults``, which is the one that later sections get."""
    by_name: dict[str, set[str]] = {}
    latest: set[str] = set()
    section: set[str] = set()
    for words in filter(None, (line.partition("#")[0].split() for line in lines)):
        if words[0] == "defaults":
            parent = by_name.get(words[-1], ()) if "from" in words else ()
            section = latest = by_name["".join(words[1:2])] = set(parent)
        elif words[0] in _OTHER_SECTIONS:
            section = set()
        else:
            section.add(" ".join(words[:2]) if words[0] == "timeout" else words[0])
    return latest & _FIELDS.keys()


def _fallbacks(view: View, lines: Sequence[str], given: set[str]) -> Iterator[int]:
    """Yield the numbers of the lines that have one of the directives ``given``, and no key."""
    keys, folder = set(view.keys()), ""
    for number, line in enumerate(lines):
        directive, _, argument = line.removeprefix("    ").rpartition(" ")  # extra lines are indented further
        if directive in ("backend", "frontend"):
            folder = f"/{directive}s/{argument}"
        elif directive in given and f"{folder}/{_FIELDS[directive]}" not in keys:
            yield number
