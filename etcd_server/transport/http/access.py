"""The host white list and CORS, for all plain HTTP requests.

The order is that of etcd (server/embed/serve.go, accessController): a request for a host that is not listed
is refused, unless TLS has verified the host; an allowed origin gets CORS headers; OPTIONS is answered here.
Unlike in etcd, a request of a web page of another origin is refused unless its origin is listed: browsers
send some requests without an OPTIONS request before them (docs/adr/0006-tls.md).
"""

from collections.abc import Sequence
from dataclasses import dataclass

from etcd_server.transport.answers import Headers, HttpAnswer, error_text, header_of

ANY = frozenset({"*"})


@dataclass(frozen=True, slots=True)
class AccessRules:
    """In both sets "*" allows everything.

    cors: origins whose pages may send requests from a browser. host_whitelist: the allowed host names of
    requests without TLS; empty: all.
    """

    cors: frozenset[str] = frozenset()
    host_whitelist: frozenset[str] = ANY

    def answer(self, method: str, headers: Sequence[tuple[str, str]], *, over_tls: bool) -> HttpAnswer | None:
        """The answer to a request that is refused or is complete; otherwise None.

        headers: names in lower case.
        """
        if not over_tls and self.host_whitelist and "*" not in self.host_whitelist:
            host = _hostname(header_of(headers, "host") or header_of(headers, ":authority"))
            if host not in self.host_whitelist:
                refusal = "is not in the host white list: refused as a possible DNS rebinding"
                return error_text(421, f"the Host header names {host!r}, which {refusal}")
        origin = header_of(headers, "origin")
        if origin and not self.cors & {origin, "*"} and not _is_same(origin, headers):
            return error_text(403, f"web pages of {origin!r} may not send requests: it is not in --cors")
        if method == "OPTIONS":
            return HttpAnswer(200, self.headers(headers), b"")
        return None

    def headers(self, headers: Sequence[tuple[str, str]]) -> Headers:
        """The headers to add to the answer to a request with these headers."""
        if not self.cors:
            return []
        if "*" in self.cors:
            origin = "*"
        elif (origin := header_of(headers, "origin")) not in self.cors:
            return []
        return [
            ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
            ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
            ("Access-Control-Allow-Origin", origin),
        ]


def _is_same(origin: str, headers: Sequence[tuple[str, str]]) -> bool:
    """Whether the page itself comes from this server."""
    return origin.partition("://")[2] == (header_of(headers, "host") or header_of(headers, ":authority"))


def _hostname(host: str) -> str:
    """The name or address in a Host header, without port and brackets."""
    if host.startswith("["):
        return host[1:].partition("]")[0]
    name, colon, port = host.rpartition(":")
    return name if colon and port.isdigit() and ":" not in name else host
