"""One frontend of HAProxy, from its keys: addresses, ACLs, rules and routes.

Every test is an ACL with a name. Between braces a pattern could be "}", which HAProxy takes for their end
also in quotes. The names that are made here contain ":", so they differ from those in keys.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

from ..common.directives import Directive, Keys, Values, line, parameters, written
from ..common.key_reader import NAME, shown
from ..common.web_values import https_port
from . import fields
from .releases import Release


class Frontend:
    """``targets`` gives the values of a map. After ``directives``, ``backends`` are those that it names."""

    def __init__(
        self, keys: Keys, release: Release, name: str, targets: Callable[[str], Collection[str]]
    ) -> None:
        self._keys = keys
        self._name = name
        self._top = f"/frontends/{name}"
        self._release = release
        self.backends: set[str] = set()
        self._targets = targets
        self._values = keys.folder(self._top, fields.FRONTEND, ["routes", "rules", "acls"])
        self._is_http = self._values["mode"] == "http"
        self._named = keys.entries(f"{self._top}/acls", fields.TESTS)
        self._acls: list[Directive] = []
        self._reads_hello = False

    def directives(self) -> Iterator[Directive]:
        """The section, after that of its users. The order is the one in which HAProxy runs the rules."""
        values = self._values
        for name, tests in self._named.items():
            key = f"{self._top}/acls/{name}"
            self._define(key, name, self._keys.one_of(key, tests, tuple(fields.TESTS)), tests)
        rules, routes = list(self._rules()), list(self._routes())
        self._check(bool(routes))
        if "users" in values:
            yield line("userlist users_{}", self._name).around(())
            yield from (line("user {} password {}", *each) for each in values["users"].items())
        yield line("frontend {}", self._name).around(())
        yield from written(fields.FRONTEND_OPTIONS, values)
        yield from self._binds()
        if values.get("log"):
            yield from (line("log global"), line("option {}log", values["mode"]))
        yield from self._acls
        yield from self._rate_limit()
        yield from rules
        if self._reads_hello:
            yield line("tcp-request inspect-delay 5s")
        yield from self._access()
        for each in written(fields.FRONTEND_HTTP, values):
            if each is fields.FORWARDED_PROTO and not self._release.has("2.3"):
                yield line("acl own:secure ssl_fc")
                yield line("http-request set-header X-Forwarded-Proto https if own:secure")
                yield line("http-request set-header X-Forwarded-Proto http unless own:secure")
            else:
                yield each
        yield from self._keys.extra(self._top)
        if self._reads_hello:
            yield line("acl own:hello req.ssl_hello_type 1")
            yield line("tcp-request content accept if own:hello")
        if "metrics" in values:
            yield line("acl own:metrics path -- {}", values["metrics"])
            yield line("http-request use-service prometheus-exporter if own:metrics")
        yield from routes
        if "backend" in values:
            yield line("default_backend {}", self._backend(self._top, values["backend"]))

    def _check(self, has_routes: bool) -> None:
        keys, top, values = self._keys, self._top, self._values
        if "bind" not in values and "bind_tls" not in values:
            keys.fail(f"{top}/bind", 'is missing; expected an address such as "127.0.0.1:8080"')
        if not has_routes and not values.keys() & {"backend", "stats", "metrics"}:
            keys.fail(f"{top}/backend", "is missing; expected the name of a backend")
        keys.needs(
            top, values, {"bind_tls": (*fields.BIND_TLS, "redirect_to_https"), "certificate": ["bind_tls"]}
        )
        if "client_ca" in values and "bind" in values and not values.get("redirect_to_https"):
            keys.fail(top, "client_ca does not protect the addresses of bind; expected bind_tls only")
        self._need_http(top, [name for name in fields.FRONTEND_HTTP if name in values])
        self._release.check(top, values)

    def _need_http(self, key: str, names: list[str]) -> None:
        if names and not self._is_http:
            self._keys.fail(key, f"{names[0]} needs mode http")

    def _backend(self, key: str, name: str) -> str:
        if not NAME.fullmatch(name):
            self._keys.fail(key, f"expected the name of a backend, not {shown(name)}")
        self._keys.refer(key, f"/backends/{name}")
        self.backends.add(name)
        return name

    def _binds(self) -> Iterator[Directive]:
        values = self._values
        common = ("accept-proxy",) * values.get("accept_proxy", False)
        common += self._keys.extra_words(f"{self._top}/bind")
        for address in values.get("bind", ()):
            yield line("bind {} {}", address, common)
        for address in values.get("bind_tls", ()):
            yield line("bind {} ssl {} {}", address, parameters(fields.BIND_TLS, values), common)

    def _define(self, key: str, name: str, test: str, values: Values) -> None:
        """Add an ACL with one line for each pattern: it is true if one of them matches."""
        self._need_http(key, [test] * (test not in fields.TCP_TESTS))
        if test == "sni":
            if self._is_http or "bind_tls" in self._values:
                self._keys.fail(key, "sni needs mode tcp without bind_tls; otherwise use host")
            self._reads_hello = True
        if test == "header":
            self._acls += (line("acl {} req.hdr({}) -i -- {}", name, *each) for each in values[test].items())
        else:
            self._acls += (
                line(f"acl {{}} {fields.TESTS[test].write} {{}}", name, each) for each in values[test]
            )

    def _condition(self, key: str, values: Values) -> tuple[str, ...]:
        """The words from "if" on, for a route or a rule: all its tests and ACLs must be true."""
        self._keys.needs(key, values, {"map": ["by"]})
        names = list(values.get("if", ()))
        for name in names:
            if name.removeprefix("!") not in self._named:
                self._keys.fail(key, f"if: {self._top}/acls/{name.removeprefix('!')} is not there")
        stem = ":".join(key.split("/")[-2:])
        for test in fields.TESTS:
            if test in values:
                names.append(f"{stem}:{test}")
                self._define(key, names[-1], test, values)
        if "map" in values:
            self._need_http(key, ["map"])
            names.append(f"{stem}:map")
            self._acls.append(line("acl {} {} -m found", names[-1], _lookup(values)))
        return ("if", *names) if names else ()

    def _routes(self) -> Iterator[Directive]:
        for name, values in self._keys.entries(f"{self._top}/routes", fields.ROUTE).items():
            key = f"{self._top}/routes/{name}"
            if not (condition := self._condition(key, values)):
                self._keys.fail(key, "expected host, path or another condition")
            if self._keys.one_of(key, values, ("backend", "map")) == "backend":
                yield line("use_backend {} {}", self._backend(key, values["backend"]), condition)
                continue
            for target in self._targets(values["map"][0]):
                self._backend(f"/maps/{values['map'][0]}", target)
            yield line("use_backend %[{}] {}", _lookup(values), condition)

    def _rules(self) -> Iterator[Directive]:
        for name, values in self._keys.entries(f"{self._top}/rules", fields.RULE).items():
            key = f"{self._top}/rules/{name}"
            action = self._keys.one_of(key, values, ("deny", "redirect", "map"))
            condition = self._condition(key, values)
            if self._is_http:
                self._release.check(key, values)
            if action != "deny":
                self._need_http(key, [action])
                url = values.get("redirect") or f"%[{_lookup(values)}]"
                yield line(
                    "http-request redirect location {} code {} {}", url, values.get("code", 302), condition
                )
            elif self._is_http:
                yield line("http-request deny deny_status {} {}", values["deny"], condition)
            else:
                yield line("tcp-request content reject {}", condition)

    def _rate_limit(self) -> Iterator[Directive]:
        """Counts requests, or in mode tcp connections, for each address of a client."""
        if limit := self._values.get("rate_limit"):
            counter = "http_req_rate" if self._is_http else "conn_rate"
            period = limit["period"]
            yield line(
                "stick-table type ipv6 size {} expire {} store {}({})", limit["size"], period, counter, period
            )
            yield line("acl own:too_fast sc0_{} gt {}", counter, limit["requests"])
            if self._is_http:
                yield line("http-request track-sc0 src")
                yield line("http-request deny deny_status 429 if own:too_fast")
            else:
                yield line("tcp-request session track-sc0 src")
                yield line("tcp-request content reject if own:too_fast")

    def _access(self) -> Iterator[Directive]:
        """The redirect comes first, so that no client is asked for a password without TLS."""
        if self._values.get("redirect_to_https"):
            port = https_port(self._values["bind_tls"])
            yield line("acl own:tls ssl_fc")
            yield line(
                "http-request redirect prefix https://%[{}]{} code 301 unless own:tls", fields.HOST, port
            )
        if "users" in self._values:
            yield line("acl own:user http_auth(users_{})", self._name)
            yield line("http-request auth realm {} unless own:user", self._name)


def _lookup(values: Values) -> str:
    """The sample that searches the map of a route or rule."""
    return f"{fields.MAP_LOOKUPS[values.get('by', 'host')]}({values['map'][1]})"
