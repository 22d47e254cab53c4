"""Reads from HAProxy's sections how clients reach a frontend, and how HAProxy talks to servers. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import pairwise

from ..common.answers import Request
from ..common.comparison import ServerOptions
from . import references

# A keyword of a section ends the one before, however it is indented.
START = re.compile(
    r"^[ \t]*(?=(?:global|defaults|frontend|backend|listen|peers|resolvers|ring|log-forward)(?:\s|\Z))",
    re.MULTILINE,
)
DEFAULT_ROUTE = "default"
_QUOTING = re.compile(r"""["'\\#]""")
_HOST_NAME = re.compile(r"[A-Za-z0-9][\w.-]*", re.ASCII)
_STATUSES = re.compile(r"([0-9]{3})(?:-([0-9]{3}))?")


@dataclass(frozen=True)
class Section:
    """A section with the words of its lines, after those of its ``defaults``."""

    kind: str
    name: str
    lines: Sequence[list[str]]

    def arguments(self, *keywords: str) -> list[list[str]]:
        """Return the further words of each line that begins with these keywords and has more."""
        count = len(keywords)
        return [line[count:] for line in self.lines if tuple(line[:count]) == keywords and line[count:]]

    @property
    def is_http(self) -> bool:
        return self.arguments("mode")[-1:] == [["http"]]

    @property
    def redirects_all(self) -> bool:
        """Whether a redirect without a condition leaves no request for a backend."""
        rules = (*self.arguments("redirect"), *self.arguments("http-request", "redirect"))
        return any({"if", "unless"}.isdisjoint(rule) for rule in rules)

    def routes(self, host: str) -> Iterator[tuple[str, str, Request]]:
        """Yield each route's condition, its backend, and a request that is likely to take it."""
        for backend, *_ in self.arguments("default_backend")[-1:]:
            yield DEFAULT_ROUTE, backend, Request(host=host, is_whole_site=not self.arguments("use_backend"))
        acls = {words[0]: words[1:] for words in reversed(self.arguments("acl")) if words[2:]}
        for backend, *condition in self.arguments("use_backend"):
            request = Request(host=host)
            for test, *_, value in (acls[name] for name in condition if name in acls):
                if test in ("path", "path_beg") and value.startswith("/"):
                    request = replace(request, path=value)
                elif "(host)" in test.lower() and _HOST_NAME.fullmatch(value):
                    request = replace(request, host=value)
            yield " ".join(condition), backend, request

    def options_of(self, server: Sequence[str]) -> ServerOptions:
        """Return the options in the words of a ``server`` line, with those of ``default-server``."""
        words = [*self._default_server, *server[3:]]
        values = dict(pairwise(words))
        switches = {word.removeprefix("no-"): not word.startswith("no-") for word in words}
        is_tls, name = switches.get("ssl", False), re.fullmatch(r"str\((.+)\)", values.get("sni", ""))
        has_header = any(is_on for word, is_on in switches.items() if word.startswith("send-proxy"))
        return ServerOptions(
            is_backup=switches.get("backup", False),
            is_tls=is_tls,
            tls_name=name[1] if name else "",
            is_opaque=has_header or bool(values.keys() & {"crt", "proto"}) or values.get("alpn") == "h2",
            is_checked=switches.get("check", False) and "addr" not in values,
            check_port=values.get("port", ""),
            is_check_tls=switches.get("check-ssl", is_tls and "port" not in values),
        )

    def check(self) -> Request | None:
        """Return the request of ``option httpchk``; None if it has rules that only HAProxy can follow."""
        match self.arguments("option", "httpchk")[-1:]:
            case [[path]]:
                request = Request(path, "", "OPTIONS", "^[23]")
            case [[method, path]]:
                request = Request(path, "", method, "^[23]")
            case _:
                return None
        for rule in self.arguments("http-check"):
            match rule:
                case ["send", "ver", "HTTP/1.1", "hdr", "Host", host]:
                    request = replace(request, host=host)
                case ["expect", "status", listed]:
                    spans = (range(int(low), int(high or low) + 1) for low, high in _STATUSES.findall(listed))
                    request = replace(
                        request, statuses="|".join(str(each) for span in spans for each in span)
                    )
                case ["expect", "string", text]:
                    request = replace(request, text=text)
                case _:
                    return None
        return request

    @cached_property
    def _default_server(self) -> list[str]:
        return [word for words in self.arguments("default-server") for word in words]


def proxies(text: str) -> Iterator[Section]:
    """Yield each ``frontend``, ``backend`` and ``listen``."""
    defaults: list[list[str]] = []
    for part in START.split(text):
        match list(filter(None, map(_words, part.splitlines()))):
            case [["defaults", *_], *lines]:
                defaults = lines
            case [["frontend" | "backend" | "listen" as kind, name, *_], *lines]:
                yield Section(kind, name, [*defaults, *lines])


def _words(line: str) -> list[str]:
    return references.words(line) if _QUOTING.search(line) else line.split()
