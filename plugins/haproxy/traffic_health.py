"""The health checks of backends and frontends: what worked before a change must work afterwards.

HAProxy's own checks tell about a backend, and a request about a frontend. An agent that restarts in the
middle of an apply has forgotten what worked, and these checks then pass.
"""

from __future__ import annotations

import csv
import time
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from etcd_agent import Applied, Problem, Resource, idle
from etcd_client._discovery import drain

from ..common import asking
from ..common.answers import Answer, Grade, Question
from . import clusters, control, references, runtime, sections, site_name, targets
from .frontend_probe import ANY_HOST
from .sections import Section

_BEFORE_S = 0.25
"""A route that is slower is not judged, so that one that hangs delays no change."""
_FIRST_CHECK_S = 2.5
"""HAProxy spreads its first checks over their interval, by default 2 s."""
_POLL_S = 0.05
_MOST_ROUTES = 8
_PASSED = frozenset({"L4OK", "L6OK", "L7OK", "L7OKC"})
_PENDING = frozenset({"INI", "UNK"})
_CLOSED_TO_AGENT = frozenset({"accept-proxy", "verify", "strict-sni", "proto", "interface"})


@dataclass(slots=True)
class _Baseline:
    """What worked before a change. ``backends`` has the settings of their checks.

    ``due``: the parts that a later check judges, as before a promotion, because it is not given the keys.
    """

    backends: Mapping[str, object]
    answers: Mapping[Question, Answer]
    failed_text: str | None = None
    due: Collection[str] = ()


_baselines: dict[str, _Baseline] = {}


def problems(resource: Resource, socket: str, applied: Applied) -> list[Problem]:
    """Before a change, note what works. After it, return the changed parts that no longer do."""
    text = "\n".join(references.future_text(path, {}) for path in sorted(applied.files))
    parts = {f"{each.kind} {each.name}": each for each in sections.proxies(text)}
    before = _baselines.get(resource.name)
    # The files of an interrupted change are still on trial, and must not excuse themselves.
    if not applied.changed and (before is None or before.failed_text != text):
        working = (name for name, found in _results(socket).items() if not _have_all_failed(found))
        routes = () if resource.has_whole_files else _routes(parts)  # The health check of sites asks those.
        _baselines[resource.name] = _Baseline(
            {name: _check_settings(parts[name]) for name in working if name in parts},
            asking.ask([question for *_, question in routes], _BEFORE_S),
        )
        return []
    if before is None:
        return []
    due = _changed_parts(applied.keys, parts) if applied.keys else before.due
    if applied.changed and runtime.wanted(text) is None:  # A user's own template may use any key anywhere.
        due = [name for name, each in parts.items() if each.kind == "frontend" or _has_own_servers(each)]
    failed = _failed_backends(before, {name: parts[name] for name in due if name in parts}, socket)
    failed = failed or _failed_routes(before, parts, due, resource.health.timeout_s)
    before.failed_text = text if failed and not applied.rollback else None
    before.due = list(failed) if applied.rollback else due
    return [Problem(reason, name, check=name) for name, reason in failed.items()]


def _changed_parts(keys: Sequence[str], parts: Mapping[str, Section]) -> list[str]:
    """Return the parts with these keys. A backend that is emptied or follows Patroni is left to the probe."""
    written = "\n".join(f"{key}/" for key in keys if not drain.is_mark(key))
    return [
        name
        for name, each in parts.items()
        if f"/{each.kind}s/{each.name}/" in written and (each.kind == "frontend" or _has_own_servers(each))
    ]


def _has_own_servers(backend: Section) -> bool:
    lines = (words for words in backend.lines if words[0] == "server" and targets.gets_clients(words))
    return any(not words[1].startswith(clusters.MEMBER) for words in lines)


def _failed_backends(before: _Baseline, due: Mapping[str, Section], socket: str) -> dict[str, str]:
    """Return the backends that had a working server, and in which HAProxy now finds none."""
    judged = sorted(due.keys() & before.backends.keys())
    # Only new settings of a check are worth a wait. The probe has asked the new servers.
    awaited = [name for name in judged if _check_settings(due[name]) != before.backends[name]]
    results, deadline_s = _results(socket), time.monotonic() + _FIRST_CHECK_S
    while time.monotonic() < deadline_s and any(
        results[name] & _PENDING and not results[name] & _PASSED for name in awaited
    ):
        with idle():
            time.sleep(_POLL_S)
        results = _results(socket)
    return {
        name: f"haproxy's check fails on all servers: {', '.join(sorted(results[name]))}"
        for name in judged
        if _have_all_failed(results[name])
    }


def _check_settings(backend: Section) -> object:
    """Return the lines that decide how HAProxy checks all servers."""
    return [each for each in backend.lines if each[0] in ("option", "http-check", "default-server")]


def _results(socket: str) -> defaultdict[str, set[str]]:
    """Return the latest results of each backend's servers that get clients; "" for those without a check."""
    results: defaultdict[str, set[str]] = defaultdict(set)
    try:
        table = control.ask(socket, "show stat -1 4 -1")
    except OSError:  # The check of the process reports it.
        return results
    for row in csv.DictReader(table.splitlines(), restval=""):
        if "check_status" in row and row["weight"] != "0" and not row["status"].startswith("MAINT"):
            results[f"backend {row['# pxname']}"].add(row["check_status"].removeprefix("* "))
    return results


def _have_all_failed(results: set[str]) -> bool:
    return bool(results) and results.isdisjoint({"", *_PASSED, *_PENDING})


def _failed_routes(
    before: _Baseline, parts: Mapping[str, Section], due: Collection[str], timeout_s: float
) -> dict[str, str]:
    """Return the parts whose routes have lost their answer. A new login, denial or limit may be meant.

    A 400 may be due to the agent's request, and a person has forced it past the probe.
    """
    blamed = {
        question: frontend if frontend in due else backend
        for frontend, backend, question in _routes(parts)
        if (frontend in due or backend in due)
        and question in before.answers
        and before.answers[question].grade < Grade.ERROR
    }
    return {
        blamed[question]: f"{question.address}: {answer.text}"
        for question, answer in asking.ask(blamed, timeout_s).items()
        if answer.is_worse_than(before.answers[question])
        and answer.grade not in (Grade.DENIED, Grade.BAD_REQUEST)
        and not any(str(answer.status) in rule for rule in parts[blamed[question]].arguments("http-request"))
    }


def _routes(parts: Mapping[str, Section]) -> Iterator[tuple[str, str, Question]]:
    """Yield the frontend, the backend and a request for the first routes on each address."""
    for name, section in parts.items():
        for address, is_tls in addresses_of(section) if section.is_http else ():
            for _, backend, request in list(section.routes(site_name.of(section)))[:_MOST_ROUTES]:
                same = replace(request, is_whole_site=False)  # A new route must not make it a new question.
                yield name, f"backend {backend}", Question(address, same, is_tls)


def addresses_of(section: Section) -> Iterator[tuple[str, bool]]:
    """Yield the addresses on which the agent can reach a section, and whether each has TLS."""
    for addresses, *options in section.arguments("bind"):
        for host, _, port in (address.rpartition(":") for address in addresses.split(",")):
            if port.isdecimal() and not _CLOSED_TO_AGENT.intersection(options):
                loopback = "[::1]" if ":" in host else "127.0.0.1"
                yield f"{loopback if host in ANY_HOST else host}:{port}", "ssl" in options
