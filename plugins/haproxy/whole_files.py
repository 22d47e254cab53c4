"""What the plugin derives from HAProxy's files for a resource of whole files. Reads these files and /proc."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import PurePath

from etcd_agent import Resource

from ..common import site_health
from ..common.answers import Question, Request
from ..common.site_health import SiteRequest
from . import check, references, sections, site_name, traffic_health
from .sections import Section

_MOST_ROUTES = 16
_STATUSES_OF_ACTIONS = {
    "deny": 403,
    "auth": 401,
    "reject": site_health.CLOSED,
    "silent-drop": site_health.CLOSED,
}


def is_read(conf: Sequence[str], resource: Resource) -> bool:
    """Whether the resource has a file or folder of these arguments of ``-f``, or lies in such a folder."""
    tops = [PurePath(os.path.realpath(template.top)) for template in resource.templates]
    entries = [PurePath(os.path.realpath(entry)) for entry in conf]
    return any(entry.is_relative_to(top) or top.parent == entry for top in tops for entry in entries)


def text_of(conf: Sequence[str]) -> str:
    """Return all of HAProxy's files, as they are on disk."""
    return "\n".join(references.future_text(path, {}) for entry in conf for path in check.expanded(entry, ()))


def requests_of(text: str) -> dict[Question, SiteRequest]:
    """Return a request for the first routes of each ``frontend`` and ``listen``, on each of its addresses."""
    proxies = list(sections.proxies(text))
    backends = {each.name: each for each in proxies if each.kind != "frontend"}
    found: dict[Question, SiteRequest] = {}
    for section in (each for each in proxies if each.is_http):
        host = site_name.of(section)
        routes = [("", section.name, Request(host=host)), *section.routes(host)][:_MOST_ROUTES]
        for address, is_tls in traffic_health.addresses_of(section):
            for _, backend, request in routes:
                stated = {*_stated(section), *_stated(backends.get(backend, section))}
                question = Question(address, replace(request, is_whole_site=False), is_tls)
                found[question] = SiteRequest(f"{section.kind} {section.name}", "", stated.copy)
    return found


def _stated(section: Section) -> Iterator[int]:
    """Yield the statuses with which the section's rules refuse requests."""
    for rule in (*section.arguments("http-request"), *section.arguments("tcp-request")):
        yield from site_health.stated_statuses(rule)
        yield from (status for action, status in _STATUSES_OF_ACTIONS.items() if action in rule[:2])
    if section.arguments("stats", "auth"):
        yield 401
