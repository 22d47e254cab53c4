"""Describes HAProxy for a rehearsal: what to ask its frontends, and how to start it. Reads its files."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from itertools import pairwise, product, takewhile
from urllib.parse import quote

from etcd_agent import Use, rehearsing

from ..common import web_service
from ..common.answers import Request
from ..common.path_examples import paths_matching
from . import access, check, conditions, references, sections, site_name
from .frontend_probe import ANY_HOST
from .sections import Section

_MOST_PATHS = 48
_CONTROL = "/run/etcd-py-rehearsal"
_OF_HOST = re.compile(r"(?i)hdr(_\w+)?\(host\)|ssl_fc_sni")
_OF_PATH = re.compile(r"(?:\A|\[)(?:path|url|base)(?:_(?P<method>beg|dir|end|sub|reg))?(?:,|\Z)")
_EXPRESSIONS: Mapping[str, Callable[[str], str]] = {
    "end": lambda value: f"{re.escape(value)}$",
    "sub": re.escape,
    "reg": str,
}
"""The regular expression for a value, by the method of matching."""
_MAP = re.compile(r"\bmap(?!_reg)\w*\(([^,)]+)")
_ROUTE = re.compile(r"(?P<host>\.?[\w-]{1,63}(?:\.[\w-]{1,63})*\.?)?(?::[0-9]+)?(?P<path>/.*)?", re.ASCII)


class Files:
    """HAProxy's parsed configuration as it will be after a change, with variables expanded and `.if` blocks
    resolved.
    """

    def __init__(
        self,
        conf: Sequence[str],
        contents: Mapping[str, bytes],
        removed: Collection[str],
        environment: conditions.Environment,
    ) -> None:
        self.conf, self.contents, self.removed, self.environment = conf, contents, removed, environment
        self._staged = {os.path.realpath(dest): content for dest, content in contents.items()}
        self._staged |= dict.fromkeys(map(os.path.realpath, removed), b"")
        paths = (path for entry in conf for path in check.expanded(entry, self._staged))
        self.raw = "\n".join(map(self.read, paths))
        self.text = environment.expanded(environment.active(self.raw))
        self.proxies = list(sections.proxies(self.text))

    def read(self, path: str) -> str:
        return references.future_text(path, self._staged)


def describe(files: Files, *, can_start: bool) -> rehearsing.Sites:
    """Describe HAProxy for a rehearsal: the requests to send to its frontends, its backends, and how to start
    it.

    This is the result of the hook ``agent_sites``.
    """
    requests: dict[rehearsing.Request, str] = {}
    named: dict[tuple[str, int, str], str] = {}
    unasked, counting = [], set[rehearsing.Listener]()
    backends = {each.name: each for each in files.proxies if each.kind == "backend"}
    for section in (each for each in files.proxies if each.kind != "backend"):
        listeners = list(_listeners(section)) if section.is_http else []
        unasked += [] if listeners else [f"{section.kind} {section.name}"]
        if any(word.startswith("track-sc") for line in section.lines for word in line):
            counting.update(listeners)
        routes = [
            route
            for each in (section, *_backends_of(section, backends))
            for route in _routes(each, files.read)
        ]
        hosts = {host: file for host, _, file in routes if host}
        paths = sorted({"/", *(path for host, path, _ in routes if not host)}, key=lambda it: (len(it), it))
        if listeners and len(paths) > _MOST_PATHS:
            unasked.append(f"{len(paths) - _MOST_PATHS} paths of {section.kind} {section.name}")
        own_name = site_name.of(section)
        for listener in listeners:
            named |= {(listener.host, listener.port, host): file for host, file in hosts.items()}
            default = listener.host if own_name == Request().host else own_name
            pairs = (*product([default, *hosts], paths[:_MOST_PATHS]), *(it[:2] for it in routes if it[0]))
            for host, path in pairs:
                request = rehearsing.Request(listener, host, quote(path, "/%?", errors="surrogateescape"))
                requests[request] = hosts.get(host, "")

    def site_of(request: rehearsing.Request) -> rehearsing.Site:
        file = named.get((request.listener.host, request.listener.port, request.host))
        return rehearsing.Site(
            file or "", rehearsing.Match.DEFAULT if file is None else rehearsing.Match.NAME
        )

    return rehearsing.Sites(
        requests=requests,
        site_of=site_of,
        limits_of=lambda request: (403, rehearsing.NO_ANSWER) if request.listener in counting else (),
        program=partial(program, files) if can_start else None,
        backends={
            re.sub(r"\Aipv[46]@|[][]", "", words[1]): f"backend {each.name}"
            for each in reversed(files.proxies)
            for words in each.arguments("server")
            if words[1:]
        },
        unasked=unasked,
    )


def program(files: Files) -> rehearsing.Program:
    """Return the commands and settings with which a rehearsal runs HAProxy.

    Its health checks of servers are switched off, because no stub backend could pass them all.
    """
    command = [files.environment.binary, *(word for entry in files.conf for word in ("-f", entry))]
    paths = partial(web_service.paths_for, list(access.accesses(files.conf, files.contents, files.removed)))
    servers = (f"{each.name}/{words[0]}" for each in files.proxies for words in each.arguments("server"))
    return rehearsing.Program(
        command=[*command, "-f", f"{_CONTROL}.cfg", "-W", "-D"],
        check_command=[*command, "-c"],
        variables=files.environment.named_in(files.raw),
        own_files={f"{_CONTROL}.cfg": f"global\n  stats socket {_CONTROL}.sock level admin\n"},
        control_socket=f"{_CONTROL}.sock",
        control_commands=[f"disable health {each}; set server {each} health up" for each in servers],
        backend_ports=web_service.ports_in([files.text]),
        backend_sockets=paths(Use.CONNECT_SOCKET) - paths(Use.BIND_SOCKET),
    )


def _listeners(section: Section) -> Iterator[rehearsing.Listener]:
    expects_header = bool(section.arguments("tcp-request", "connection", "expect-proxy"))
    for addresses, *options in section.arguments("bind"):
        for address in re.sub(r"ipv[46]@", "", addresses).split(","):
            host, _, port = address.rpartition(":")
            if port.isdecimal() and 0 < int(port) < 2**16 and "@" not in host:
                loopback = "::1" if ":" in host else "127.0.0.1"
                has_header = expects_header or "accept-proxy" in options
                host = loopback if host in ANY_HOST else host.strip("[]")
                yield rehearsing.Listener(host, int(port), "ssl" in options, has_header)


def _backends_of(section: Section, backends: Mapping[str, Section]) -> list[Section]:
    """Return the backends to which an HAProxy section may pass requests; all if it computes a name."""
    names = {words[0] for each in ("use_backend", "default_backend") for words in section.arguments(each)}
    is_computed = any("%[" in name for name in names)
    return [each for name, each in backends.items() if is_computed or name in names]


def _routes(section: Section, read: Callable[[str], str]) -> Iterator[tuple[str, str, str]]:
    """Yield (host, path, file) for each host name or URL path that the rules of an HAProxy section match on.

    The host is "" for a rule about only the path. The file is the map or pattern file with the value, or "".
    """
    if section.arguments("stats"):
        yield "", (section.arguments("stats", "uri") or [["/haproxy?stats"]])[-1][0], ""
    for line in section.lines:
        for at, word in enumerate(line):
            if (of_path := _OF_PATH.search(word)) or _OF_HOST.search(word):
                is_condition = line[0] == "acl" or "{" in line[:at]
                words = list(takewhile("}".__ne__, line[at + 1 :])) if is_condition else []
                method = dict(pairwise(words)).get("-m", of_path["method"]) if of_path else ""
                for value, file in _values(word, words, read):
                    if method in _EXPRESSIONS:
                        yield from (("", path, file) for path in paths_matching(_EXPRESSIONS[method](value)))
                    elif route := _ROUTE.fullmatch(value):
                        yield _host_like(route["host"] or ""), route["path"] or "/", file


def _values(sample: str, words: Sequence[str], read: Callable[[str], str]) -> Iterator[tuple[str, str]]:
    """Yield (value, file) for each value against which an HAProxy rule matches the expression ``sample``.

    The values come from its map files, from ``-f`` files, and from the following ``words``, for which the
    file is "".
    """
    paths = _MAP.findall(sample)
    for option, word in pairwise(["", *words]):
        if option == "-f":
            paths.append(word)
        elif option != "-m" and not word.startswith("-"):
            yield word, ""
    for path in paths:
        real = os.path.realpath(path)
        yield from ((row[0], real) for row in map(str.split, read(path).splitlines()) if row)


def _host_like(value: str) -> str:
    """Make a full host name from a pattern: ".a.com" becomes "www.a.com", and "shop." becomes
    "shop.example".
    """
    return ("www" * value.startswith(".") + value + "example" * value.endswith(".")).lower()
