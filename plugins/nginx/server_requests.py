"""Derives from the ``proxy_pass`` lines what to ask the servers of each upstream. Pure.

The request need not be exact, because the servers in use get it too.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import urlsplit

from etcd_agent import UpstreamCheck

from ..common.answers import Request
from ..common.comparison import ServerOptions
from .configuration import Directive

_PROXIED = re.compile(r"(?P<scheme>https?)://(?P<upstream>[^/$]*)(?P<path>.*)", re.DOTALL)
_FIXED_START = re.compile(r"(?:=|\^~)? ?(/.*)|~\*? ?\^(/[\w/-]*)")
_HOST_NAME = re.compile(r"[A-Za-z0-9][\w.-]*", re.ASCII)
_SIZE = re.compile(r"[0-9]+[kKmM]?")
_MOST_SITES = 3
_LOGINS = ("auth_basic", "auth_request", "ssl_verify_client")
_LOGIN_HEADER = re.compile("auth|token|key|secret|user$")
_PLAIN = ServerOptions()


class _Route(NamedTuple):
    """A location of a site, and the path and Host with which it passes requests on."""

    site: str
    location: str
    path: str
    host: str
    options: ServerOptions
    scheme: str
    """What it sends as X-Forwarded-Proto; "" if it only passes on what a client or a load balancer sends."""
    is_whole_site: bool
    has_login: bool
    buffer_size: str


class ServerRequests:
    """``bodies`` has the directives with arguments of each block."""

    def __init__(
        self, bodies: Mapping[Directive, Sequence[Directive]], checks: Sequence[UpstreamCheck]
    ) -> None:
        self._checks = {check.upstream.lower(): check for check in checks}
        self._words: dict[Directive, dict[str, list[str]]] = defaultdict(dict)
        lines = [line for body in bodies.values() for line in body if line.name != "server"]
        for line in lines:
            self._words[line.blocks[-1]].setdefault(line.name, []).extend(line.arguments)
        self._routes: dict[str, list[_Route]] = defaultdict(list)
        self._by_line: dict[Directive, _Route] = {}
        self._of_other_protocols = set()
        for line in (line for line in lines if line.name.endswith("_pass") and line.context == "http"):
            if passed := _PROXIED.match(line.arguments[0]):
                self._by_line[line] = self._route(line, passed)
                self._routes[passed["upstream"].lower()].append(self._by_line[line])
            else:
                self._of_other_protocols.add(line.arguments[0].rpartition("/")[2].lower())

    def of(self, upstream: str) -> tuple[Mapping[str, Request], ServerOptions]:
        """Return a request for each of the upstream's first sites, and how to send them.

        It has the path of the health check, or else of the shortest location.
        """
        name = upstream.lower()
        by_variable = [] if name in self._of_other_protocols else self._routes[""]
        return _requests_for(tuple(self._routes[name] or by_variable), self._checks.get(name))

    def of_lines(self, lines: Sequence[Directive]) -> tuple[dict[str, Request], ServerOptions]:
        """Return the requests and options with which to probe a server that a location names directly.

        ``lines`` are the location's directives, such as ``proxy_pass``, that have an address instead of an
        upstream.
        """
        routes = [self._by_line[line] for line in lines if line in self._by_line]
        return _named({route.site: _request(route, route.path, routes) for route in routes[:1]}, routes)

    def _route(self, line: Directive, passed: re.Match[str]) -> _Route:
        inherited = self._inherited(line)
        names = (re.sub(r"^\*", "www", each).lstrip(".") for each in inherited["server_name"])
        site = next(filter(_HOST_NAME.fullmatch, names), "localhost")
        patterns = (" ".join(block.arguments) for block in reversed(line.blocks) if block.name == "location")
        start = next(filter(None, map(_FIXED_START.match, patterns)), None)
        location = start[1] or start[2] if start else "/"

        def name_in(value: str) -> str:
            value = value.replace("$proxy_host", passed["upstream"])
            return site if "$" in value or not value else value

        words = inherited["proxy_set_header"]
        headers = dict(zip(map(str.lower, words[::2]), words[1::2], strict=False))
        options = _PLAIN
        if passed["scheme"] == "https":
            tls_name = name_in("".join(inherited["proxy_ssl_name"]) or "$proxy_host")
            options = ServerOptions(
                is_tls=True,
                tls_name=tls_name.partition(":")[0] * (inherited["proxy_ssl_server_name"] == ["on"]),
                is_opaque=bool(inherited["proxy_ssl_certificate"]),
            )
        path = passed["path"] if passed["path"] and "$" not in passed["path"] else location
        scheme = headers.get("x-forwarded-proto", "")
        if scheme == "$scheme":
            scheme = "https" if inherited["ssl_certificate"] else "http"
        is_whole_site = path == "/" and inherited["location"] == ["/"]
        host = name_in(headers.get("host", "$proxy_host"))
        has_login = any(map(_LOGIN_HEADER.search, headers)) or any(
            inherited[name] not in ([], ["off"]) for name in _LOGINS
        )
        buffer_size = next(filter(_SIZE.fullmatch, inherited["proxy_buffer_size"]), "")
        return _Route(site, location, path, host, options, scheme, is_whole_site, has_login, buffer_size)

    def _inherited(self, line: Directive) -> Mapping[str, list[str]]:
        """Return the arguments of each directive in the innermost block around the line that has it."""
        inherited: dict[str, list[str]] = defaultdict(list)
        for block in line.blocks:
            inherited |= self._words[block]
        return inherited


@lru_cache(maxsize=1 << 13)  # Each pass needs those of all upstreams, and few of them have changed.
def _requests_for(
    passing: tuple[_Route, ...], check: UpstreamCheck | None
) -> tuple[Mapping[str, Request], ServerOptions]:
    """Return the HTTP requests with which to probe an upstream's servers, and the options for sending them.

    ``passing`` has the locations that pass to the upstream. Each of their first few sites is probed with the
    URL path of the health check ``check`` if that is meant for it, or else with that of its shortest
    location.
    """
    routes = sorted(passing, key=lambda route: len(route.location))
    requests = {}
    if check:
        path = urlsplit(check.http)._replace(scheme="", netloc="").geturl() or "/"
        if matching := [route for route in routes if path.startswith(route.location)]:
            route = max(matching, key=lambda each: (each.site == check.host, len(each.location)))
            requests[route.site] = _request(route, route.path + path.removeprefix(route.location), routes)
    for route in routes:
        if len(requests) < _MOST_SITES:
            requests.setdefault(route.site, _request(route, route.path, routes))
    return _named(requests, routes)


def _named(
    requests: Mapping[str, Request], routes: Sequence[_Route]
) -> tuple[dict[str, Request], ServerOptions]:
    """Return each site's probe request under the name "site NAME", and the options for sending them.

    A site none of whose ``routes`` sets X-Forwarded-Proto itself gets a second request, "site NAME without
    TLS". The options are those of the first route.
    """
    named = {f"site {site}": request for site, request in requests.items()}
    for site in requests.keys() - {route.site for route in routes if route.scheme}:
        named[f"site {site} without TLS"] = replace(requests[site], scheme="http")
    return named, routes[0].options if routes else _PLAIN


def _request(route: _Route, path: str, routes: Sequence[_Route]) -> Request:
    """Return the request for a route. Its site may have one block without TLS, and one with TLS."""
    is_plain = all(each.scheme == "http" for each in routes if each.site == route.site)
    return Request(
        path,
        route.host,
        scheme="http" if is_plain else "https",
        is_whole_site=route.is_whole_site,
        lacks_login=route.has_login,
        buffer_size=route.buffer_size,
    )
