"""The probe of an upstream of nginx or a backend of HAProxy.

One of its servers must accept connections. With ``probe.compare``, the rules of ``comparison.py`` hold too.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain

from etcd_agent import Probe, ProbeResult, Resource, Target

from . import asking
from .answers import Answer, Grade, Question, Request
from .comparison import PROTOCOL, Answers, Comparison, answer_of, connections
from .registered import Registrations

_MOST_NAMED = 3
_OLD_CONNECT_S = 1.2
"""Leaves time for TCP to repeat a lost packet. A repair must not wait long for a dead server."""
Review = Callable[[Answers], dict[Question, Answer]]
"""Gives the answers of servers as the proxy's clients would get them."""


def compares(resource: Resource) -> bool:
    """Whether the resource has ``probe.compare``."""
    return resource.probe is not None and resource.probe.compare


def target_of(
    plugin: str,
    name: str,
    servers: Mapping[str, Sequence[str]],
    known: Registrations,
    *,
    is_http: bool,
    is_routed: bool = False,
) -> Target:
    """Return the target of an upstream.

    ``servers`` has those that get clients, as the keys name them, each with the addresses that it stands for.
    """
    settings = {server: " ".join(found) for server, found in servers.items() if list(found) != [server]}
    return Target(
        plugin,
        name,
        tuple(sorted(servers)),
        settings={PROTOCOL: "http" if is_http else "tcp", **settings},
        registrations={server: known.keys[server] for server in servers if server in known.keys},
        drained=tuple(sorted(known.drained - servers.keys())),
        is_routed=is_routed,
    )


def probe(
    targets: Sequence[Target],
    timeout_s: float,
    in_use: Mapping[str, Target] | None = None,
    review: Review = dict,
    planned: Mapping[str, Target] | None = None,
) -> list[Probe]:
    """Connect to each server of the targets, and compare the changed servers with those ``in_use``.

    With all ``planned`` targets, one that takes over the requests of another is compared with that too.
    """
    old = in_use or {}
    by_site = defaultdict(list)
    for before in old.values() if planned else ():
        for site in before.sites:
            by_site[site].append(before)
    comparisons = {each.name: list(_comparisons(each, old, planned or {}, by_site)) for each in targets}
    plain = (
        each for target in targets for server in target.addresses for each in connections(target, server)
    )
    answers = answers_for(list(chain(*comparisons.values())), timeout_s, plain, review)
    return [_verdict(target, comparisons[target.name], answers) for target in targets]


def _comparisons(
    target: Target,
    old: Mapping[str, Target],
    planned: Mapping[str, Target],
    old_by_site: Mapping[str, Sequence[Target]],
) -> Iterator[Comparison]:
    """Yield the comparisons of old and new servers that the probe of the upstream `target` must make.

    One is with the same upstream as it is in use now. There is another for each site that newly sends
    requests to it, with the upstream that has served that site so far.
    """
    if target.name in old:
        yield Comparison.of_change(old[target.name], target)
    for site in old_by_site.keys() & target.sites:
        path, others = _path(target, site), [each for each in old_by_site[site] if each.name != target.name]
        if others and path != _path(old.get(target.name), site):
            replaced = (
                each for each in others if _path(each, site) == path != _path(planned.get(each.name), site)
            )
            before, asked = next(replaced, None), replace(target, requests={site: target.requests[site]})
            yield Comparison.of_switch(before or others[0], asked, is_new_route=before is None)


def _path(target: Target | None, site: str) -> str | None:
    """Return the URL path with which the upstream `target` is probed for a site; None if that site does not
    use it.
    """
    return Request.load(target.requests[site]).path if target and site in target.requests else None


def answers_for(
    comparisons: Sequence[Comparison], timeout_s: float, more: Iterable[Question] = (), review: Review = dict
) -> Answers:
    """Ask the new servers, and then the servers in use if that is needed."""
    first = {question for each in comparisons for question in each.first_questions()}
    answers = review(asking.ask(first.union(more), timeout_s))
    second = {question for each in comparisons for question in each.second_questions(answers)}
    return answers | review(asking.ask(second - answers.keys(), timeout_s, min(timeout_s, _OLD_CONNECT_S)))


def _verdict(target: Target, comparisons: Sequence[Comparison], answers: Answers) -> Probe:
    """Return the result of the target, and name the servers that do not work."""
    if not target.addresses:
        return Probe(target.name, ProbeResult.FAILS, cause="it has no server")
    if faults := {server: cause for each in comparisons for server, cause in each.faults(answers).items()}:
        return Probe(target.name, ProbeResult.FAILS, *named(faults))
    found = {server: answer_of(connections(target, server), answers) for server in target.addresses}
    dead = {server: each.text for server, each in found.items() if each.grade is Grade.NO_CONNECTION}
    untried = {server: each.text for server, each in found.items() if each.grade is Grade.UNTRIED}
    if len(dead) + len(untried) < len(found):
        errors = {server: text for each in comparisons for server, text in each.errors(answers).items()}
        return Probe(target.name, ProbeResult.WORKS, *named(dead | errors))
    if untried:
        return Probe(target.name, ProbeResult.CANNOT_BE_TRIED, *named(untried))
    return Probe(target.name, ProbeResult.FAILS, *named(dead))


def named(causes: Mapping[str, str]) -> tuple[str, str]:
    """Return the first servers, and their causes."""
    first = list(causes)[:_MOST_NAMED]
    more = f" and {len(causes) - len(first)} more" if len(causes) > len(first) else ""
    return ", ".join(first) + more, ", ".join(dict.fromkeys(causes[server] for server in first))
