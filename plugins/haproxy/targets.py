"""Finds the backends in a resource's files, and probes their servers. Reads HAProxy's files."""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise

from etcd_agent import Probe, ProbeResult, Target, View

from ..common import comparison, registered, resolver, upstreams
from ..common.answers import OWN_RESOLVER, Request
from . import check, clusters, fields, frontend_probe, references, sections, site_name
from .sections import Section

_OF_PATRONI = {"protocol": "postgresql"}
_NAMED = re.compile(rf"{resolver.NAME}:\d+")
_LINE = re.compile(
    r"^[ \t]*(?:frontend|backend|listen|server|default-server|mode|chroot)[ \t].*", re.MULTILINE
)


def targets_in(
    view: View, conf: Sequence[str], files: Mapping[str, bytes], active: Callable[[str], str] = str
) -> Iterator[Target]:
    """Yield a target for each ``backend`` in ``files``, and for each ``listen`` that has servers.

    With ``probe.compare``, each ``frontend`` is a target too. ``active`` returns the lines that count.
    """
    staged = {os.path.realpath(dest): content for dest, content in files.items()}
    texts = {
        os.path.realpath(path): references.future_text(path, staged)
        for entry in conf
        for path in check.expanded(entry, staged)
    }
    if staged.keys().isdisjoint(texts):  # HAProxy has them under other paths, as in a container.
        texts = {path: references.future_text(path, staged) for path in staged}
    texts = {path: active(text) for path, text in texts.items()}
    chroots = (words[1] for text in texts.values() for words in _lines(text, "chroot"))
    chroot = next(chroots, "")
    known = registered.registrations(view, fields.PLUGIN)
    proxies = list(sections.proxies("\n".join(texts.values()))) if upstreams.compares(view.resource) else []
    frontends = {each.name: each for each in proxies if each.kind == "frontend"}
    backends = {each.name: each for each in proxies if each.kind != "frontend" and each.is_http}
    routes = [
        (backend, request) for each in proxies for _, backend, request in each.routes(site_name.of(each))
    ]
    pages = dict(sorted(routes, key=lambda route: -len(route[1].path)))
    own = sections.proxies("\n".join(texts[path] for path in texts if path in staged))
    routed = {backend for each in own for _, backend, _ in each.routes("")}
    parts = (part for text in texts.values() for part in sections.START.split(text))
    inherited = [
        words for part in parts if part.startswith("defaults") for words in _lines(part, "default-server")
    ]
    for section in (part for path in texts if path in staged for part in sections.START.split(texts[path])):
        names = (head[1] for head in _lines(section, "frontend"))
        yield from (frontend_probe.target_of(frontends[name]) for name in names if name in frontends)
        lines = _lines(section, "server")
        for head in _lines(section, "backend") or (_lines(section, "listen") if lines else []):
            defaults = [
                word for words in (*inherited, *_lines(section, "default-server")) for word in words[1:]
            ]
            servers = dict(_server(words, chroot, defaults) for words in lines if gets_clients(words))
            is_http = ["mode", "http"] in _lines(section, "mode")
            target = upstreams.target_of(fields.PLUGIN, f"backend {head[1]}", servers, known, is_http=is_http)
            if any(words[1].startswith(clusters.MEMBER) for words in lines):
                target = replace(target, settings={**target.settings, **_OF_PATRONI})
            elif head[1] in backends:
                target = _with_requests(target, backends[head[1]], pages.get(head[1], Request()), lines)
                target = replace(target, is_routed=head[1] in routed)
            yield target


def _with_requests(target: Target, backend: Section, page: Request, lines: Sequence[list[str]]) -> Target:
    """Return the target with the request of its shortest route, and with that of HAProxy's own check."""
    requests = {"page": page}
    if own := backend.check():
        requests[comparison.CHECK] = own
        if own.host and page.host == Request().host:
            requests["page"] = replace(page, host=own.host)
    options = {_server(words, "")[0]: backend.options_of(words) for words in lines if gets_clients(words)}
    return comparison.with_requests(target, requests, options)


def probe(
    targets: Sequence[Target],
    timeout_s: float,
    in_use: Mapping[str, Target] | None = None,
    planned: Mapping[str, Target] | None = None,
) -> list[Probe]:
    """Try the targets. A failing member of Patroni only warns, as the old primary is no way out."""
    backends = [target for target in targets if not frontend_probe.is_frontend(target)]
    probes = [
        replace(found, result=ProbeResult.CANNOT_BE_TRIED)
        if found.result is ProbeResult.FAILS and _OF_PATRONI.items() <= target.settings.items()
        else found
        for target, found in zip(backends, upstreams.probe(backends, timeout_s, in_use), strict=True)
    ]
    frontends = filter(frontend_probe.is_frontend, targets)
    return probes + [
        frontend_probe.probe(each.name, timeout_s, in_use or {}, planned or {}) for each in frontends
    ]


def _lines(text: str, keyword: str) -> list[list[str]]:
    """Return the words of each line with this keyword and an argument."""
    lines = (line for line in _LINE.findall(text) if line.split()[0] == keyword)
    return [words for words in map(references.words, lines) if len(words) > 1]


def gets_clients(words: Sequence[str]) -> bool:
    """Whether a ``server`` line has an address, and is neither in maintenance nor draining."""
    options = words[3:]
    return len(words) > 2 and "disabled" not in options and ("weight", "0") not in pairwise(options)


def _server(words: Sequence[str], chroot: str, defaults: Sequence[str] = ()) -> tuple[str, list[str]]:
    """Return the address of a ``server`` line as a key has it, and the addresses that it stands for.

    ``defaults`` are the options of ``default-server``.
    """
    address = re.sub(r"\Aipv[46]@", "", words[2])
    if address.startswith(("unix@/", "/")):
        path = address.removeprefix("unix@")
        return f"unix:{path}", [f"unix:{chroot}{path}"]
    if not _NAMED.fullmatch(address):
        return address, [address]
    if "resolvers" in (*defaults, *words[3:]):
        return address, [OWN_RESOLVER + address]
    methods = dict(pairwise(words[3:])).get("init-addr", "").split(",")
    if "libc" in methods or methods == [""]:
        return address, [address]
    # ``names.py`` has found that the name does not resolve, and has given its last address, if any.
    try:
        last = ipaddress.ip_address(methods[-1])
    except ValueError:
        return address, []
    return address, [f"[{last}]:{address.rpartition(':')[2]}"]
