"""Describes nginx for a rehearsal: what to ask its sites, which site gets a request, and how to start it."""

from __future__ import annotations

import contextlib
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import chain
from urllib.parse import quote, unquote

from etcd_agent import Use, rehearsing

from ..common import web_service
from . import access, references
from .configuration import Configuration, Directive
from .invocation import Invocation, has_error_log_option
from .site_requests import Listener, SiteMap
from .whole_files import address_of, password_files

_MOST_PATHS = 48
_NAME = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*", re.ASCII)


def describe(configuration: Configuration, invocation: Callable[[], Invocation] | None) -> rehearsing.Sites:
    """Describe nginx for a rehearsal: the requests to send to its sites, its backends, and how to start it.

    This is the result of the hook ``agent_sites``. ``invocation`` returns how the running nginx was started.
    If it is None, the description offers no way to start a private nginx.
    """
    return replace(
        configuration.derived(_sites_in),
        program=invocation and (lambda: program(configuration, invocation())),
        password_files=partial(password_files, configuration),
    )


def _sites_in(configuration: Configuration) -> rehearsing.Sites:
    """Describe nginx's sites for a rehearsal, as far as the configuration files alone tell.

    That covers the requests to send, how nginx routes them, and the backends, but not how to start nginx.
    """
    sites, unasked = configuration.derived(SiteMap), []
    choice = _Choice(sites)
    requests: dict[rehearsing.Request, str] = {}
    front_pages: dict[rehearsing.Request, Directive] = {}
    for listener in sites.listeners:
        server, address = listener.server, sites.address_of(listener)
        hosts = [host.lower() for host in sites.host_headers(listener) if not host or _NAME.fullmatch(host)]
        if address is None or not hosts:
            unasked.append(f"the site in {server.where}")
            continue
        has_header = "proxy_protocol" in sites.options_of(listener)
        asked = rehearsing.Listener(address.strip("[]"), listener.port, sites.has_tls(listener), has_header)
        front_pages.setdefault(rehearsing.Request(asked, hosts[0] or asked.host), server)
        refused = dict(sites.refused_patterns(server))
        unasked += (f"the location in {location.where}" for location, paths in refused.items() if not paths)
        named = {"/", *sites.sample_paths(server)}
        paths = sorted({*named, *sites.rule_paths(server), *chain(*refused.values())})
        paths.sort(key=len)
        if len(paths) > _MOST_PATHS:
            unasked.append(f"{len(paths) - _MOST_PATHS} paths of the site in {server.where}")
            # One expression can give dozens of short paths, which must not crowd out a location's login.
            paths.sort(
                key=lambda path: (path != "/", path not in named, not sites.may_refuse_at(server, path))
            )
            del paths[_MOST_PATHS:]
        for host, path in (*((host, "/") for host in hosts), *((hosts[0], path) for path in paths)):
            request = rehearsing.Request(asked, host or asked.host, quote(path, errors="surrogateescape"))
            requests.setdefault(request, server.file.real)

    @cache
    def bypasses() -> list[rehearsing.Request]:
        pages = front_pages.items()
        return [page._replace(path=path) for page, server in pages for path in sites.bypassing_paths(server)]

    @cache
    def samples() -> list[rehearsing.Request]:
        return [
            page._replace(path=quote(path, errors="surrogateescape"))
            for page, server in front_pages.items()
            for path in sites.file_paths(server, rehearsing.SAMPLE)
        ]

    return rehearsing.Sites(
        requests=requests,
        bypasses=bypasses,
        samples=samples,
        file_of=choice.file_of,
        opens_file=choice.opens_file,
        withholding_match=choice.withholding_match,
        withholding_rules=choice.withholding_rules,
        site_of=choice.site_of,
        limits_of=choice.limits_of,
        looks_for_file=choice.looks_for_file,
        backends=dict(_backends(configuration)),
        site_files={
            file.real
            for file in configuration.files.values()
            if {(it.name, it.is_block) for it in file.statements if it.parent is None} == {("server", True)}
        },
        unasked=list(dict.fromkeys(unasked)),
    )


def program(configuration: Configuration, invocation: Invocation) -> rehearsing.Program:
    """Return the commands and settings with which a rehearsal starts nginx like the real one."""
    command = [invocation.binary, "-c", configuration.main.path]
    command += ("-p", invocation.prefix) if invocation.prefix else ()
    command += ("-g", invocation.directives) if invocation.directives else ()
    command += ("-e", "stderr") if has_error_log_option(invocation.binary) else ()
    paths = partial(web_service.paths_for, access.of_service(configuration, invocation).accesses)
    user = invocation.user
    return rehearsing.Program(
        command=command,
        check_command=[*command, "-t", "-q"],
        user=(user.uid, user.gid, *user.groups) if user and user.uid else (),
        forks_when_ready=True,
        written=paths(Use.LOG, Use.STORE),
        backend_ports=web_service.ports_in(file.text for file in configuration.files.values()),
        backend_sockets=paths(Use.CONNECT_SOCKET) - paths(Use.BIND_SOCKET),
        asks_for_logins=any(each.name == "auth_request" for each in configuration.directives()),
        password_files=list(password_files(configuration)),
    )


def _backends(configuration: Configuration) -> Iterator[tuple[str, str]]:
    """Yield (address, name for reports) for each backend to which nginx passes requests.

    The servers of upstreams come last, so that in a dictionary the name "upstream NAME" wins.
    """
    directives = [each for each in configuration.directives() if each.arguments and each.blocks]
    for line in (each for each in directives if each.name in references.PASSES):
        yield re.sub(r"[][]", "", address := address_of(line.arguments[0])), address
    for line in (each for each in reversed(directives) if each.name == "server"):
        if line.blocks[-1].is_upstream:
            yield (
                re.sub(r"[][]", "", address_of(line.arguments[0])),
                f"upstream {line.blocks[-1].arguments[0]}",
            )


def _path_of(request: rehearsing.Request) -> str:
    return unquote(request.path, errors="surrogateescape")


class _Choice:
    """Follows nginx's choice of a ``server`` block, which no response shows."""

    def __init__(self, sites: SiteMap) -> None:
        self._sites = sites
        self._by_name: dict[tuple[str, int, str], Directive] = {}
        self._expressions = defaultdict[tuple[str, int], list[tuple[str, Directive]]](list)
        self._numbers: dict[Directive, int] = {}
        counts = Counter[str]()
        for each in sites.listeners:
            if each.server not in self._numbers:
                counts[each.server.file.real] += 1
                self._numbers[each.server] = counts[each.server.file.real]
            for name in sites.names_of(each.server):
                if name.startswith("~"):
                    self._expressions[each.host, each.port].append((name[1:], each.server))
                for form in (name[1:], f"*{name}") if name.startswith(".") else (name,):
                    self._by_name.setdefault((each.host, each.port, form.lower()), each.server)

    def site_of(self, request: rehearsing.Request) -> rehearsing.Site | None:
        listeners = self._sites.reached_at(request.listener.host, request.listener.port)
        if not listeners:
            return None
        server, match = self._server_for(listeners, request.host)
        # A site stays the same if it moves with its names, or is renamed in its place.
        marks = (
            frozenset(self._sites.names_of(server)) - {"_", ""},
            (server.file.real, self._numbers[server]),
        )
        return rehearsing.Site(server.file.real, match, frozenset(marks))

    def limits_of(self, request: rehearsing.Request) -> tuple[int, ...]:
        server = self._server_of(request)
        return self._sites.limits_at(server, _path_of(request)) if server else ()

    def looks_for_file(self, request: rehearsing.Request) -> bool:
        server = self._server_of(request)
        return server is not None and self._sites.looks_for_file(server, _path_of(request))

    def file_of(self, request: rehearsing.Request) -> str | None:
        server = self._server_of(request)
        return self._sites.file_for(server, _path_of(request)) if server else None

    def opens_file(self, request: rehearsing.Request) -> bool:
        server = self._server_of(request)
        return server is not None and self._sites.opens_file(server, _path_of(request))

    def withholding_match(self, request: rehearsing.Request) -> rehearsing.Match | None:
        server = self._server_of(request)
        match self._sites.withholding_modifier(server, _path_of(request)) if server else None:
            case None:
                return None
            case "=":
                return rehearsing.Match.NAME
            case "~" | "~*":
                return rehearsing.Match.PATTERN
        return rehearsing.Match.DEFAULT

    def withholding_rules(self, request: rehearsing.Request) -> Sequence[object]:
        server = self._server_of(request)
        return self._sites.withholding_rules(server) if server else ()

    def _server_of(self, request: rehearsing.Request) -> Directive | None:
        listeners = self._sites.reached_at(request.listener.host, request.listener.port)
        return self._server_for(listeners, request.host)[0] if listeners else None

    def _server_for(self, listeners: Sequence[Listener], name: str) -> tuple[Directive, rehearsing.Match]:
        host, port, labels = listeners[0].host, listeners[0].port, name.split(".")
        if server := self._by_name.get((host, port, name)):
            return server, rehearsing.Match.NAME
        cuts = range(1, len(labels))
        for parts in (*(["*", *labels[at:]] for at in cuts), *([*labels[:-at], "*"] for at in cuts)):
            if server := self._by_name.get((host, port, ".".join(parts))):
                return server, rehearsing.Match.PATTERN
        for expression, server in self._expressions[host, port]:
            with contextlib.suppress(re.error):
                if re.search(re.sub(r"\(\?<(?=\w)", "(?P<", expression), name, re.IGNORECASE):
                    return server, rehearsing.Match.PATTERN
        return self._sites.default_among(listeners), rehearsing.Match.DEFAULT
