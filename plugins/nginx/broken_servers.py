"""Judges a change of an upstream in which some servers were broken already, and others worked.

The site then fails its check before and after the change, so each server is asked. A restarted agent has
forgotten the earlier answers, and then tolerates no broken server in an unfinished apply.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from etcd_agent import Applied, Resource, UpstreamCheck

from . import check_requests
from .server_answers import Answers

_PATIENCE_S = 1.0
"""For a server that may hang. The site's check has just waited for its whole time limit."""

Servers = Mapping[UpstreamCheck, Sequence[str]]
"""The arguments of each upstream's ``server`` lines."""


@dataclass(frozen=True, slots=True)
class _Damage:
    """The addresses that do not work, and the share of the requests that fails."""

    addresses: frozenset[str]
    share: float


_before: dict[tuple[str, UpstreamCheck], _Damage] = {}
_failed_changes: dict[tuple[str, UpstreamCheck], Sequence[str]] = {}


def note_passed(resource: Resource, checks: Collection[UpstreamCheck]) -> None:
    """Forget the broken servers of upstreams that have passed their checks."""
    for check in checks:
        _before.pop((resource.name, check), None)
        _failed_changes.pop((resource.name, check), None)


def note_before_change(
    resource: Resource, failed: Servers, requests: Mapping[UpstreamCheck, UpstreamCheck]
) -> set[UpstreamCheck]:
    """Remember the broken servers, and return the checks of the upstreams in which other servers work."""
    # The files of an interrupted change are still on trial, and must not excuse themselves.
    settled = {
        check: lines
        for check, lines in failed.items()
        if _failed_changes.get((resource.name, check)) != lines
    }
    partly_broken = set()
    for check, answers in _ask(resource, settled, requests).items():
        if damage := _damage(settled[check], answers):
            _before[resource.name, check] = damage
            partly_broken.add(check)
        else:
            _before.pop((resource.name, check), None)
    return partly_broken


def excuse(
    resource: Resource, failed: Servers, requests: Mapping[UpstreamCheck, UpstreamCheck], applied: Applied
) -> set[UpstreamCheck]:
    """Return the checks of the upstreams that are no worse than before the change, and remember the rest."""
    earlier = {check: damage for check in failed if (damage := _before.get((resource.name, check)))}
    deadline_s, excused = time.monotonic() + resource.health.timeout_s, set()
    for check, answers in _ask(resource, {check: failed[check] for check in earlier}, requests).items():
        before = earlier[check]
        answers.wait(_weights(failed[check]).keys() - before.addresses, deadline_s)
        after = _damage(failed[check], answers)
        if after and after.addresses <= before.addresses and after.share <= before.share:
            excused.add(check)
            _failed_changes.pop((resource.name, check), None)
    if applied.keys:
        _failed_changes.update({(resource.name, check): failed[check] for check in failed.keys() - excused})
    return excused


def _ask(
    resource: Resource, servers: Servers, requests: Mapping[UpstreamCheck, UpstreamCheck]
) -> dict[UpstreamCheck, Answers]:
    """Ask all servers at the same time. ``requests`` has the checks as nginx passes them on."""
    found = {check: Answers(requests.get(check), resource.health.timeout_s) for check in servers}
    asked = {check: answers.ask(_weights(servers[check])) for check, answers in found.items()}
    deadline_s = time.monotonic() + _PATIENCE_S
    for check, answers in found.items():
        answers.wait(asked[check], deadline_s)
    return found


def _damage(lines: Sequence[str], answers: Answers) -> _Damage | None:
    """Return the damage; None if no server works, or if no server explains the failure of the site."""
    weights = _weights(lines)
    working = set(filter(answers.works, weights))
    broken = frozenset(weights.keys() - working)
    lost = sum(weights[each] for each in broken if answers.is_pending(each) or answers.harms_clients(each))
    served = sum(weights[address] for address in working)
    return _Damage(broken, lost / (lost + served)) if lost and served else None


def _weights(lines: Sequence[str]) -> dict[str, int]:
    """Return the weight of each address that gets clients."""
    weights: dict[str, int] = {}
    for line in lines:
        address, *options = line.split()
        if "down" not in options and "backup" not in options:
            weights[address] = weights.get(address, 0) + check_requests.weight_of(line)
    return weights
