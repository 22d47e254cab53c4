"""Runs the checks of ``[health.upstreams]``: requests through a site of this nginx to an upstream's servers.

Any answer below 500 passes, because a login, a redirect and a missing page all come from a working server.
With ``probe.compare``, a page that was there before a change must not be missing afterwards.
"""

from __future__ import annotations

import random
import re
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from etcd_agent import Applied, Problem, Resource, UpstreamCheck, idle, surroundings

from ..common import upstreams
from . import broken_servers, inclusion, instance_health
from .check_requests import failure, request_count

_SERVER = re.compile(r"^\s*server ([^;]*);", re.MULTILINE)
_MOST_THREADS = 8
_MOST_CANDIDATES = 3
_SAMPLE = 8

_pages: set[tuple[str, UpstreamCheck]] = set()
"""The checks that got only pages or redirects before the latest change, with their resources' names."""


def problems(resource: Resource, conf: str, applied: Applied) -> list[Problem]:
    """Check the upstreams whose files have changed, or before a change all. Each is a check of its own.

    Before a planned change of nothing but lists of servers, a sample stands for the other upstreams.

    An upstream without servers passes after a change, since its last instance may have been drained. Before a
    change it fails, so that no rollback leads back to it. One whose site is switched off always passes.
    Registered instances that are broken or gone fail no check, because no rollback would mend that.
    Neither does a server that was broken before the change, unless it gets more of the requests.
    """
    if not resource.health.upstreams:
        return []
    sample = _sample(applied)
    files = inclusion.on_disk((*applied.planned, *sample) if sample else applied.changed or applied.files)
    due = inclusion.files_of_checks(resource, files)
    texts = {check: files[dest].decode(errors="replace") for check, dest in due.items()}
    servers = {
        check: _SERVER.findall(text)
        for check, text in texts.items()
        if not instance_health.needs_no_check(resource, check, text, applied)
    }
    others = [check for check in resource.health.upstreams if check not in due]
    own = inclusion.own_servers(conf, files) if others else {}
    servers |= {check: own[check.upstream] for check in others if check.upstream in own}
    statuses: dict[UpstreamCheck, set[int]] = {check: set() for check in servers}
    sampled = {check for check in servers if due.get(check) in sample}
    failed = {
        check: reason
        for check, reason in _failures(servers, resource.health.timeout_s, statuses, sampled).items()
        if check not in texts or not instance_health.is_fault_of_instances(resource, check, texts[check])
    }
    broken_servers.note_passed(resource, servers.keys() - failed.keys())
    suspects = {check: servers[check] for check in failed}
    with_several = [check for check, lines in suspects.items() if len(lines) > 1]
    requests = instance_health.requests_to_servers(with_several, conf, files)
    # The check has the name of its target, so that it does not roll a forced change back.
    names = {check: f"upstream {check.upstream}" for check in servers}
    if applied.changed:
        for check in broken_servers.excuse(resource, suspects, requests, applied):
            del failed[check]
    else:
        # Under another name, because a check that has failed before a change cannot fail the change.
        for check in broken_servers.note_before_change(resource, suspects, requests):
            names[check] += ", some servers"
        failed |= {check: "it has no server" for check, lines in servers.items() if not request_count(lines)}
    if upstreams.compares(resource):
        failed = _lost_pages(resource, applied, statuses) | failed
    unread = inclusion.unread_dests(conf, {due[check]: files[due[check]] for check in failed if check in due})
    return [
        Problem(f"{check}: {reason}", f"upstream {check.upstream}", check=names[check])
        for check, reason in failed.items()
        if due.get(check) not in unread
    ]


def _sample(applied: Applied) -> list[str]:
    """Return a random sample of the resource's unchanged files, if a change affects only files that list
    servers.

    Returns an empty list if another file changes, because that can affect any upstream.
    """
    lists = [dest for dest, text in inclusion.on_disk(applied.planned).items() if inclusion.servers_key(text)]
    if not lists or len(lists) < len(applied.planned):
        return []
    others = list(set(applied.files).difference(lists))
    return random.sample(others, min(_SAMPLE, len(others)))


def _lost_pages(
    resource: Resource, applied: Applied, statuses: Mapping[UpstreamCheck, set[int]]
) -> dict[UpstreamCheck, str]:
    """Before a change, note which checks get a page. After it, return those of them that get 404."""
    if applied.changed:
        lost = (check for check, found in statuses.items() if 404 in found and 404 not in check.ignore)
        return {check: "answers 404 in place of a page" for check in lost if (resource.name, check) in _pages}
    for check, found in statuses.items():
        if found and max(found) < 400:
            _pages.add((resource.name, check))
        else:
            _pages.discard((resource.name, check))
    return {}


def first_passing(
    candidates: Mapping[str, Sequence[UpstreamCheck]], servers: Mapping[str, Sequence[str]], timeout_s: float
) -> tuple[list[UpstreamCheck], dict[str, str]]:
    """Try each upstream's candidates in turn. Returns those that pass, and the others' first failures.

    ``servers`` are the arguments of the ``server`` lines, by upstream.
    """
    passing: dict[str, UpstreamCheck] = {}
    reasons: dict[str, str] = {}
    for turn in range(_MOST_CANDIDATES):
        tried = [checks[turn] for name, checks in candidates.items() if name not in passing and checks[turn:]]
        failed = _failures({check: servers[check.upstream] for check in tried}, timeout_s, {})
        for check in tried:
            if check in failed:
                reasons.setdefault(check.upstream, f"{check}: {failed[check]}")
            else:
                passing[check.upstream] = check
    return list(passing.values()), {name: reason for name, reason in reasons.items() if name not in passing}


def _failures(
    servers: Mapping[UpstreamCheck, Sequence[str]],
    timeout_s: float,
    statuses: Mapping[UpstreamCheck, set[int]],
    sampled: Collection[UpstreamCheck] = (),
) -> dict[UpstreamCheck, str]:
    """Run the checks of upstreams with these ``server`` lines, and return the reasons of those that fail.

    The ``sampled`` checks send only one request.
    """
    counts = {check: request_count(lines) for check, lines in servers.items()}
    counts |= {check: min(counts[check], 1) for check in sampled}
    ask = surroundings.carried(lambda check: failure(check, counts[check], timeout_s, statuses.get(check)))
    # Side by side, so that the time limits of several dead sites do not add up.
    with idle(), ThreadPoolExecutor(_MOST_THREADS) as threads:
        reasons = list(threads.map(ask, counts))
    return {check: reason for check, reason in zip(counts, reasons, strict=True) if reason}
