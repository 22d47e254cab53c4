"""The health check of whole files: the real server is asked before and after its reload.

An agent that restarts in the middle of an apply has forgotten the old answers, and the check then passes.
"""

from __future__ import annotations

import contextlib
import socket
from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from etcd_agent.containers import surroundings
from etcd_agent.model.results import Applied, Problem
from etcd_agent.model.settings import Resource
from etcd_agent.process import workers
from etcd_agent.rehearsal.comparison import requests_of
from etcd_agent.rehearsal.sites import Answer, Request, Sites, listeners_by_name
from etcd_agent.rehearsal.verdict import Change, Loss, declaration, described
from etcd_common.expected_answers import NAME, Expectation

_BEFORE_S = 1.0
"""A request that is slower is left to the rehearsal, so that a site that hangs delays no change."""
_MOST_REQUESTS = 200
_SAMPLE = 4
"""So many requests go to the sites that a rehearsed change leaves alone."""
_TRIES = 3


@dataclass(frozen=True, slots=True)
class Intent:
    """What is known about a change. The paths are real. ``is_waived``: its answers are not compared."""

    changed: Collection[str] = ()
    removed: Collection[str] = ()
    expected: Sequence[Expectation] = ()
    is_waived: bool = False
    sites: Sites | None = None
    """The server with the new files, whose new locations need an answer from before the change too."""


@dataclass(slots=True)
class _Memory:
    """``failed_revision`` is that of a failing change."""

    intent: Intent = Intent()
    before: tuple[Sites, dict[Request, Answer]] | None = None
    failed_revision: int | None = None
    can_rehearse: bool = False


_memories: defaultdict[str, _Memory] = defaultdict(_Memory)


def note_change(resource: Resource, intent: Intent) -> None:
    """Remember the details of the resource's coming change for the health check in ``problems``."""
    _memories[resource.name].intent = intent


def note_rehearsal(resource: Resource, *, was_possible: bool) -> None:
    """Remember whether this host can rehearse the resource's changes."""
    _memories[resource.name].can_rehearse = was_possible


def problems(resource: Resource, applied: Applied, sites: Sites) -> list[Problem]:
    """Check the running web server by comparing its answers before and after a change.

    A call before the change records the answers, and returns an empty list. A call after the change repeats
    the requests, and returns a problem for each host name with an answer that got worse without being
    declared.
    """
    memory = _memories[resource.name]
    intent = memory.intent
    # The files of an interrupted change are still on trial, and must not excuse themselves.
    if not applied.changed and memory.failed_revision != applied.revision:
        planned = Change(old=sites, new=intent.sites or sites, expected=intent.expected)
        requests = requests_of(planned, intent.changed)
        # The rehearsal shows what happens to the other sites, as long as their backends stay the same.
        if memory.can_rehearse and set() < set(intent.changed) <= sites.site_files & planned.new.site_files:
            others = [it for it in requests if sites.requests.get(it) not in (None, *intent.changed)]
            spared = set(others[_SAMPLE:])
            requests = [it for it in requests if it not in spared]
        memory.before = sites, _ask(sites, requests[:_MOST_REQUESTS], _BEFORE_S)
        return []
    if memory.before is None or intent.is_waived:
        memory.failed_revision = None
        return []
    old, before = memory.before
    change = Change(
        old=old, new=sites, removed=intent.removed, expected=intent.expected, has_real_backends=True
    )
    added = sites.requests.keys() - old.requests.keys()  # A backend may refuse each path that it lacks.
    due = [it for it, answer in before.items() if answer.is_served or (answer.is_refused and it not in added)]
    for _ in range(_TRIES):  # An upstream may have had a broken server before the change too.
        after = _ask(sites, due, resource.health.timeout_s)
        due = [it for it in after if after[it].status not in sites.limits_of(it)]
        losses = {it: loss for it in due if (loss := change.undeclared_loss(it, before[it], after[it]))}
        due = list(losses)
    memory.failed_revision = applied.revision if losses and not applied.rollback else None
    by_host = {each.host: each for each in sorted(losses, key=lambda each: each.path, reverse=True)}
    return [_problem(change, it, before[it], after[it], losses[it]) for _, it in sorted(by_host.items())]


def _ask(sites: Sites, requests: Sequence[Request], timeout_s: float) -> dict[Request, Answer]:
    """Send the requests to the running web server concurrently, and return the answer to each.

    The result is empty if the agent cannot enter the server's network namespace.
    """
    try:
        surroundings.network().new_socket(socket.AF_INET).close()
    except OSError:
        return {}
    import asyncio  # slow to import

    from etcd_agent.rehearsal.visitor import Visitor

    hosts, listeners = {each.host for each in sites.requests}, listeners_by_name(sites.requests)
    visitor = Visitor(surroundings.network().new_socket, listeners, hosts, timeout_s)

    async def visit_all() -> list[Answer]:
        return await asyncio.gather(*map(visitor.visit, requests))

    with workers.idle(), contextlib.closing(asyncio.new_event_loop()) as loop:
        return dict(zip(requests, loop.run_until_complete(visit_all()), strict=True))


def _problem(change: Change, request: Request, before: Answer, after: Answer, loss: Loss) -> Problem:
    site, now = f"site {request.host}", described(change.new, request, after, loss)
    text = f"{'answers' if after.status else 'gives'} {now}, and answered {before.end} before"
    advice = f"; if that is meant, add `{declaration(request.url, before, after, loss)}` to {NAME}"
    detail = advice if after.end < 500 else f", for {request.url}"
    return Problem(text + detail, site, check=site, public=f"{site}: {text}")  # A path may be sealed.
