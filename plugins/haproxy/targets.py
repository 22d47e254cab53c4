"""Finds the backends in a resource's files, and probes their servers. Reads HAProxy's files."""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise

from etcd_agent import Probe, ProbeResult, Target, View

from ..common import registered, upstreams
from . import check, clusters, fields, references

# A keyword of a section ends the one before, however it is indented.
_SECTION = re.compile(
    r"^[ \t]*(?=(?:global|defaults|frontend|backend|listen|peers|resolvers|ring|log-forward)(?:\s|\Z))",
    re.MULTILINE,
)
_OF_PATRONI = {"protocol": "postgresql"}
_LINE = re.compile(r"^[ \t]*(?:backend|listen|server|mode|chroot)[ \t].*", re.MULTILINE)


def targets_in(view: View, conf: Sequence[str], files: Mapping[str, bytes]) -> Iterator[Target]:
    """Yield a target for each ``backend`` in ``files``, and for each ``listen`` that has servers."""
    staged = {os.path.realpath(dest): content for dest, content in files.items()}
    texts = {
        os.path.realpath(path): references.future_text(path, staged)
        for entry in conf
        for path in check.expanded(entry, staged)
    }
    chroots = (words[1] for text in texts.values() for words in _lines(text, "chroot"))
    chroot = next(chroots, "")
    known = registered.registrations(view, fields.PLUGIN)
    for section in (part for path in texts if path in staged for part in _SECTION.split(texts[path])):
        lines = _lines(section, "server")
        for head in _lines(section, "backend") or (_lines(section, "listen") if lines else []):
            servers = dict(_server(words, chroot) for words in lines if _gets_clients(words))
            is_http = ["mode", "http"] in _lines(section, "mode")
            target = upstreams.target_of(fields.PLUGIN, f"backend {head[1]}", servers, known, is_http=is_http)
            if any(words[1].startswith(clusters.MEMBER) for words in lines):
                target = replace(target, settings={**target.settings, **_OF_PATRONI})
            yield target


def probe(targets: Sequence[Target], timeout_s: float) -> list[Probe]:
    """Connect to the servers. A failing member of Patroni only warns, as the old primary is no way out."""
    return [
        replace(found, result=ProbeResult.CANNOT_BE_TRIED)
        if found.result is ProbeResult.FAILS and _OF_PATRONI.items() <= target.settings.items()
        else found
        for target, found in zip(targets, upstreams.probe(targets, timeout_s), strict=True)
    ]


def _lines(text: str, keyword: str) -> list[list[str]]:
    """Return the words of each line with this keyword and an argument."""
    lines = (line for line in _LINE.findall(text) if line.split()[0] == keyword)
    return [words for words in map(references.words, lines) if len(words) > 1]


def _gets_clients(words: Sequence[str]) -> bool:
    """Whether a ``server`` line has an address, and is neither in maintenance nor draining."""
    options = words[3:]
    return len(words) > 2 and "disabled" not in options and ("weight", "0") not in pairwise(options)


def _server(words: Sequence[str], chroot: str) -> tuple[str, list[str]]:
    """Return the address of a ``server`` line as a key has it, and the addresses that it stands for."""
    address = re.sub(r"\Aipv[46]@", "", words[2])
    if address.startswith(("unix@/", "/")):
        path = address.removeprefix("unix@")
        return f"unix:{path}", [f"unix:{chroot}{path}"]
    methods = dict(pairwise(words[3:])).get("init-addr", "").split(",")
    if "libc" in methods or methods == [""]:
        return address, [address]
    # ``names.py`` has found that the name does not resolve, and has given its last address, if any.
    try:
        last = ipaddress.ip_address(methods[-1])
    except ValueError:
        return address, []
    return address, [f"[{last}]:{address.rpartition(':')[2]}"]
