"""The probe of a frontend: it keeps its addresses, and each changed route leads to a working server."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from etcd_agent import Probe, ProbeResult, Target

from ..common import upstreams
from ..common.comparison import Comparison
from . import fields, site_name
from .sections import DEFAULT_ROUTE, Section

ANY_HOST = ("", "*", "0.0.0.0", "::", "[::]")


def target_of(section: Section) -> Target:
    """Return a target with the frontend's addresses, and with each route's backend and request."""
    routes = list(section.routes(site_name.of(section)))
    settings = {route: f"backend {backend}" for route, backend, _ in routes}
    if section.redirects_all:
        settings = {DEFAULT_ROUTE: "a redirect"}
    return Target(
        fields.PLUGIN,
        f"frontend {section.name}",
        tuple(sorted(address for words in section.arguments("bind") for address in words[0].split(","))),
        settings=settings,
        requests={route: request.dump() for route, _, request in routes if section.is_http},
    )


def is_frontend(target: Target) -> bool:
    return target.name.startswith("frontend ")


def probe(name: str, timeout_s: float, in_use: Mapping[str, Target], planned: Mapping[str, Target]) -> Probe:
    """Compare a frontend with its predecessor. A frontend without one has no clients to lose."""
    if name not in in_use or name not in planned:
        return Probe(name, ProbeResult.WORKS)
    old, new = in_use[name], planned[name]
    bound = [address for each in planned.values() if is_frontend(each) for address in each.addresses]
    lost = ", ".join(each for each in old.addresses if not any(_overlap(each, other) for other in bound))
    if lost and set(new.addresses) - set(old.addresses):
        cause = "it would no longer listen there; to move it, add the new address first"
        return Probe(name, ProbeResult.FAILS, lost, cause)
    if (
        DEFAULT_ROUTE in old.settings.keys() - new.settings.keys()
        and new.settings.keys() <= old.settings.keys()
    ):
        return Probe(name, ProbeResult.FAILS, cause="it would lose its default backend")
    switches = list(_switches(old, new, in_use, planned))
    answers = upstreams.answers_for(switches, timeout_s)
    for switch in switches:
        if not switch.new.addresses:
            return Probe(name, ProbeResult.FAILS, cause=f"{switch.new.name} has no server")
        if faults := switch.faults(answers):
            return Probe(name, ProbeResult.FAILS, *upstreams.named(faults))
    return Probe(name, ProbeResult.WORKS, lost, "it no longer listens there" if lost else "")


def _switches(
    old: Target, new: Target, in_use: Mapping[str, Target], planned: Mapping[str, Target]
) -> Iterator[Comparison]:
    """Yield a comparison for each route that takes clients from a backend with servers."""
    for route, backend in new.settings.items():
        before = in_use.get(old.settings.get(route) or old.settings.get(DEFAULT_ROUTE, ""))
        if before and before.addresses and before.name != backend and backend in planned:
            # A new route is meant to answer differently, so its servers need only accept connections.
            requests = {route: new.requests[route]} if route in new.requests and route in old.settings else {}
            yield Comparison.of_switch(before, replace(planned[backend], requests=requests))


def _overlap(first: str, second: str) -> bool:
    """Whether two addresses of ``bind`` have clients in common."""
    (host, _, port), (other_host, _, other_port) = first.rpartition(":"), second.rpartition(":")
    return port == other_port and (host == other_host or host in ANY_HOST or other_host in ANY_HOST)
