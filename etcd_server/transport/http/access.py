"""The host white list and CORS, for all plain HTTP requests.

The order is that of etcd (server/embed/serve.go, accessController): a request for a host that is not listed
is refused, unless TLS has verified the host; an allowed origin gets CORS headers; OPTIONS is answered here.
Unlike in etcd, a request of a web page of another origin is refused unless its origin is listed: browsers
send some requests without an OPTIONS request before them (docs/adr/0006-tls.md). Neither may a page use a
host name that a stranger may have pointed to this member (docs/adr/0020-console.md).
"""

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from etcd_server.transport.answers import Headers, HttpAnswer, error_text, header_of
from etcd_server.transport.connections import NOTE

ANY = frozenset({"*"})
_ORIGIN = re.compile(r"https?://([a-z0-9._-]+|\[[0-9a-f:.]+\])(:[0-9]{1,5})?")
_USUAL_PORT = re.compile(r"(?<=^http://)(.*):80$|(?<=^https://)(.*):443$")
_NOT_IN_PUBLIC_DNS = re.compile(r"[^.]*|[0-9.]+")
"""An address, or a name without a domain."""
_WITHOUT_DATA = re.compile(r"/(health|livez|readyz|version)(\?|$)")
"""Monitors ask for these pages, and many of them call themselves Mozilla."""


@dataclass(frozen=True, slots=True)
class AccessRules:
    """Which origins and host names may use the HTTP pages.

    In both sets "*" allows everything.

    cors: origins whose pages may send requests from a browser. host_whitelist: the allowed host names of
    requests without TLS; empty: all. client_urls: returns those of all members, whose consoles may send
    requests to each other. own_urls: those that this member advertises.
    """

    cors: frozenset[str] = frozenset()
    host_whitelist: frozenset[str] = ANY
    client_urls: Callable[[], Iterable[str]] = tuple
    own_urls: tuple[str, ...] = ()

    def answer(
        self, method: str, headers: Sequence[tuple[str, str]], *, over_tls: bool, target: str = ""
    ) -> HttpAnswer | None:
        """The answer to a request that is refused or is complete; otherwise None.

        headers: names in lower case.
        """
        if not over_tls and self.host_whitelist and "*" not in self.host_whitelist:
            host = _hostname(_host(headers))
            if host not in self.host_whitelist:
                refusal = "is not in the host white list: refused as a possible DNS rebinding"
                return error_text(421, f"the Host header names {host!r}, which {refusal}")
        origin = header_of(headers, "origin")
        if origin and not self.cors & {origin, "*"} and not self.is_own_page(headers, over_tls=over_tls):
            if not _is_same(origin, headers):
                return error_text(403, f"web pages of {origin!r} may not send requests: it is not in --cors")
            # A page can send a GET request to its own host without an origin, so those are checked below.
            if method != "GET" and not _is_program(headers):
                return error_text(
                    403,
                    f"web pages of {origin!r} may not send requests, as a protection against DNS rebinding: "
                    "expected an IP address, TLS, or a name of --advertise-client-urls or --host-whitelist",
                )
        if method in ("GET", "HEAD") and not over_tls and self._may_be_rebound(target, headers):
            return error_text(
                403,
                f"browsers may not use the name {_hostname(_host(headers))!r}, as a protection against DNS "
                "rebinding: expected an IP address, TLS, or a name of --advertise-client-urls or "
                "--host-whitelist",
            )
        if method == "OPTIONS":
            return HttpAnswer(200, self.headers(headers), b"")
        return None

    def _may_be_rebound(self, target: str, headers: Sequence[tuple[str, str]]) -> bool:
        """Whether an HTTP request for the URL path ``target`` may be part of a DNS rebinding attack.

        That is so if a browser asks for data, and the Host header has a public DNS name that this server does
        not know as its own or as allowed. An attacker may have pointed that name to this server.
        """
        if "*" in self.cors or _WITHOUT_DATA.match(target) or not _may_be_insecure_page(headers):
            return False
        host = _hostname(_host(headers)).lower()
        urls = (*self.own_urls, *self.member_origins(), *self.cors)
        known = {_hostname(url.lower().partition("://")[2]) for url in urls} | self.host_whitelist
        return host not in known and not _NOT_IN_PUBLIC_DNS.fullmatch(host)

    def headers(self, headers: Sequence[tuple[str, str]]) -> Headers:
        """The headers to add to the answer to a request with these headers."""
        origin = header_of(headers, "origin")
        if origin and not _is_same(origin, headers) and origin in self.member_origins():
            # Without this, a browser does not present its client certificate to another member.
            return [
                *_permitting(origin, f", grpc-metadata-{NOTE}"),
                ("Access-Control-Allow-Credentials", "true"),
            ]
        if "*" in self.cors:
            return _permitting("*")
        return _permitting(origin) if origin in self.cors else []

    def member_origins(self) -> frozenset[str]:
        """The origins of the members' consoles, as browsers write them. Other URLs are left out."""
        urls = (url.lower().removesuffix("/") for url in self.client_urls())
        return frozenset(_USUAL_PORT.sub(r"\1\2", url) for url in urls if _ORIGIN.fullmatch(url))

    def is_own_page(self, headers: Sequence[tuple[str, str]], *, over_tls: bool) -> bool:
        """Whether a request is from a page that a member of this cluster has served.

        Over TLS, the page must have come over TLS too: otherwise the network could have replaced it, and
        would act with the browser's client certificate.
        """
        origin = header_of(headers, "origin")
        if not origin.startswith("https://" if over_tls else "http"):
            return False
        host = _hostname(_host(headers))
        is_safe_name = over_tls or host in self.host_whitelist or _NOT_IN_PUBLIC_DNS.fullmatch(host)
        return bool(is_safe_name and _is_same(origin, headers)) or origin in self.member_origins()


def _permitting(origin: str, more_headers: str = "") -> Headers:
    return [
        ("Access-Control-Allow-Headers", f"accept, content-type, authorization{more_headers}"),
        ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
        ("Access-Control-Allow-Origin", origin),
    ]


def _is_program(headers: Sequence[tuple[str, str]]) -> bool:
    """Whether the request is a WebSocket of a program, not of a browser.

    Libraries for WebSockets send an origin, too. A page can neither set the key of a WebSocket, nor change
    the name of the browser there.
    """
    is_browser = header_of(headers, "user-agent").startswith("Mozilla/")
    return bool(header_of(headers, "sec-websocket-key")) and not is_browser


def _may_be_insecure_page(headers: Sequence[tuple[str, str]]) -> bool:
    """Whether the headers suggest that a browser has sent the request from a page loaded over plain HTTP.

    A browser is recognized by its User-Agent, or by Accept-Language, which a page cannot remove. The result
    is false if there is a Sec-Fetch-Mode header: a page cannot add that itself, and only Node.js and browsers
    that talk to a secure address send it.
    """
    names = {name for name, _ in headers}
    is_browser = "accept-language" in names or header_of(headers, "user-agent").startswith("Mozilla/")
    return is_browser and "sec-fetch-mode" not in names


def _is_same(origin: str, headers: Sequence[tuple[str, str]]) -> bool:
    """Whether the page has the host and port to which the request was sent."""
    return origin.partition("://")[2] == _host(headers)


def _host(headers: Sequence[tuple[str, str]]) -> str:
    return header_of(headers, "host") or header_of(headers, ":authority")


def _hostname(host: str) -> str:
    """The name or address in a Host header, without port and brackets."""
    if host.startswith("["):
        return host[1:].partition("]")[0]
    name, colon, port = host.rpartition(":")
    return name if colon and port.isdigit() and ":" not in name else host
