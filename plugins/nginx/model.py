"""The content of nginx's ``http`` block, from keys: upstreams, servers, locations and what they name.

``fields.py`` checks each value; this module checks how they fit together. Zones, formats and variables get
a prefix, so that keys cannot redefine those of the main file.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from etcd_agent import View, refuse_change, syntax

from ..common.directives import Directive, Keys, Values, digest, line, parameters, written
from ..common.web_values import below, https_port
from . import blocks, fields, hidden_sites

_EMPTY = syntax.Quoted("")
_PROXY_HEADERS = {
    "Connection": "",
    "Host": "$host",
    "X-Real-IP": "$remote_addr",
    "X-Forwarded-For": "$proxy_add_x_forwarded_for",
    "X-Forwarded-Proto": "$scheme",
}
_WEBSOCKET_HEADERS = {"Connection": "$etcd_py_connection", "Upgrade": "$http_upgrade"}
_WEBSOCKET_MAP = line("map $http_upgrade $etcd_py_connection").around(
    [line("default upgrade"), line("{} {}", _EMPTY, _EMPTY)]
)
_LOCATION_NEEDS = {
    "upstream": ("scheme", "upstream_path", "upstream_name", "websocket", "read_timeout"),
    "upstream_name": ("upstream_ca",),
    "return": ("to", "text"),
    "regex": ("ignore_case",),
}


@dataclass(frozen=True, slots=True)
class Model:
    """All data for the template. ``marker`` is a hash of it, which the workers serve on ``marker_listen``."""

    rows: tuple[blocks.Row, ...]
    marker: str
    marker_listen: str


def build(view: View) -> Model:
    """The model of the keys. RenderError names the first wrong key and what was expected."""
    settings = view.resource.settings(fields.PLUGIN) or {}
    keys = Keys(view, fields.PLUGIN, fields.LEVELS)
    keys.refuse_misspelt(
        {
            "upstreams": ("servers", *fields.UPSTREAM),
            "servers": ("locations", *fields.SERVER),
            "streams": ("servers", *fields.STREAM),
        }
    )
    http = _Http(keys)
    directives = http.directives(settings.get("caches", ""))
    with_locations = {view.absolute(top) for top in http.sites if keys.children(f"{top}/locations")}
    sites = {view.absolute(top): values for top, values in http.sites.items()}
    for cause in hidden_sites.causes(sites, with_locations):
        refuse_change(cause)
    return Model(tuple(blocks.rows(directives)), digest(directives), str(settings.get("marker", "")))


class _Http:
    def __init__(self, keys: Keys) -> None:
        self._keys = keys
        self._limits = keys.entries("/limits", fields.LIMIT)
        self._caches = keys.entries("/caches", fields.CACHE)
        self._logs = {name: keys.folder(f"/logs/{name}", fields.LOG) for name in keys.children("/logs")}
        self._upstreams = {
            name: keys.folder(f"/upstreams/{name}", fields.UPSTREAM, ["servers"])
            for name in keys.children("/upstreams")
        }
        self._helpers: list[Directive] = []  # maps that WebSockets and sticky cookies need
        self.sites: dict[str, Values] = {}
        """The fields of each site by its key, once ``directives`` has read them."""

    def directives(self, cache_folder: str) -> tuple[Directive, ...]:
        upstreams = list(map(self._upstream, self._upstreams))
        servers = [each for name in self._keys.children("/servers") for each in self._server(name)]
        upstreams += map(self._upstream, list(self._upstreams)[len(upstreams) :])  # only named by locations
        return (
            *self._keys.extra("/"),
            *self._definitions(cache_folder),
            *map(self._map, self._keys.children("/maps")),
            *dict.fromkeys(self._helpers),
            *upstreams,
            *servers,
        )

    def _definitions(self, cache_folder: str) -> Iterator[Directive]:
        for name, log in self._logs.items():
            escape = "json" if log.get("json") else "default"
            yield line("log_format log_{} escape={} {}", name, escape, log["format"])
        for name, limit in self._limits.items():
            self._keys.needs(f"/limits/{name}", limit, {"rate": ("burst", "nodelay")})
            zone = (limit["key"], name, limit["size"])
            if self._keys.one_of(f"/limits/{name}", limit, ("rate", "connections")) == "rate":
                yield line("limit_req_zone {} zone=rate_{}:{} rate={}", *zone, limit["rate"])
            else:
                yield line("limit_conn_zone {} zone=connections_{}:{}", *zone)
        for name, cache in self._caches.items():
            try:
                folder = below("caches")(name, cache_folder)
            except ValueError as error:
                self._keys.fail(f"/caches/{name}", str(error))
            yield line(
                "proxy_cache_path {} levels=1:2 keys_zone=cache_{}:{} max_size={} inactive={}",
                *(folder, name, cache["size"], cache["max_size"], cache["inactive"]),
            )

    def _map(self, name: str) -> Directive:
        top = f"/maps/{name}"
        if not re.fullmatch(r"[a-z0-9_]{1,32}", name):
            self._keys.fail(top, "expected a name of at most 32 small letters, digits and '_'")
        values = self._keys.folder(top, fields.MAP, ["entries"])
        entries = [
            fields.map_entry(entry.get("match", each), entry["value"])
            for each, entry in self._keys.entries(f"{top}/entries", fields.MAP_ENTRY, "value").items()
        ]
        head = line("map {} {}", values["source"], syntax.Quoted(f"$map_{name}"))
        return head.around([*written(fields.MAP, values), *entries])

    def _upstream(self, name: str) -> Directive:
        top, values = f"/upstreams/{name}", self._upstreams[name]
        if cookie := values.get("sticky"):
            if "hash" in values:
                self._keys.fail(top, "expected only one of method, hash and sticky")
            self._helpers += _sticky_maps(cookie)
            values = {**values, "hash": syntax.Quoted(f"$etcd_py_route_{cookie}")}
        body = [*blocks.upstream_body(self._keys, top, values), *written(fields.UPSTREAM, values)]
        return line("upstream {}", name).around([*body, *self._keys.extra(top)])

    def _server(self, name: str) -> Iterator[Directive]:
        top = f"/servers/{name}"
        values = self.sites[top] = self._keys.folder(top, fields.SERVER, ["locations"])
        if "listen" not in values and "listen_tls" not in values:
            self._keys.fail(f"{top}/listen", 'is missing; expected a port or address such as "80"')
        values = blocks.with_tls_defaults(self._keys, top, values)
        self._keys.needs(top, values, {"real_ip_from": ["real_ip_header"], "listen": ["redirect_to_https"]})
        if "real_ip_from" in values:
            header = "proxy_protocol" if values.get("proxy_protocol") else "X-Forwarded-For"
            values.setdefault("real_ip_header", header)
        names = line("server_name {}", values["server_name"])
        plain = blocks.listeners(values, "listen")
        if values.get("redirect_to_https"):
            url = syntax.Quoted(f"https://$host{https_port(values['listen_tls'])}$request_uri")
            yield line("server").around([*plain, names, line("return 301 {}", url)])
            plain = []
        body = [*plain, *blocks.listeners(values, "listen_tls"), names, *written(fields.SERVER, values)]
        body += [*self._references(top, values), *_response_headers(values.get("response_headers", {}))]
        yield line("server").around([*body, *self._keys.extra(top), *self._locations(top, values)])

    def _locations(self, top: str, server: Values) -> Iterator[Directive]:
        seen: set[tuple[str, ...]] = set()
        for name, values in self._keys.entries(f"{top}/locations", fields.LOCATION).items():
            key = f"{top}/locations/{name}"
            self._keys.one_of(key, values, ("upstream", "root", "alias", "return"))
            self._keys.needs(key, values, _LOCATION_NEEDS)
            match = self._match(key, values)
            if (same := tuple(word for word in match if word != "^~")) in seen:
                self._keys.fail(f"{top}/locations", f"two locations have the path {match[-1]}")
            seen.add(same)
            body = [*written(fields.LOCATION, values), *self._references(key, values)]
            headers = values.get("response_headers", {})
            if "upstream" in values:
                body += self._proxy(key, values, server)
            elif "return" in values:
                body += self._return(key, values)
            cookie = self._upstreams.get(values.get("upstream", ""), {}).get("sticky")
            if headers or cookie:  # one add_header in a location hides all those of the server
                body += _response_headers(_merged(server.get("response_headers", {}), headers))
            if cookie:
                body.append(line("add_header Set-Cookie {} always", syntax.Quoted(f"$etcd_py_set_{cookie}")))
            yield line("location {}", match).around([*body, *self._keys.extra(key)])

    def _match(self, key: str, values: Values) -> tuple[str, ...]:
        """The arguments of ``location``."""
        kinds = [kind for kind in ("exact", "before_regex", "regex") if values.get(kind)]
        if len(kinds) > 1 or ("regex" in values and "path" in values):
            self._keys.fail(key, "expected regex, or path with at most one of exact and before_regex")
        if "regex" in values:
            return ("~*" if values.get("ignore_case") else "~", values["regex"])
        return (*({"exact": "=", "before_regex": "^~"}[kind] for kind in kinds), values.get("path", "/"))

    def _proxy(self, key: str, values: Values, server: Values) -> Iterator[Directive]:
        name, scheme = values["upstream"], values.get("scheme", "http")
        if name not in self._upstreams:
            self._keys.refer(key, f"/upstreams/{name}")
            self._upstreams[name] = self._keys.folder(f"/upstreams/{name}", fields.UPSTREAM, ["servers"])
        if "upstream_name" in values and scheme != "https":
            self._keys.fail(key, 'upstream_name needs the scheme "https"')
        yield line("proxy_pass {}://{}{}", scheme, name, values.get("upstream_path", ""))
        yield line("proxy_http_version 1.1")
        if values.get("websocket"):
            self._helpers.append(_WEBSOCKET_MAP)
        for header, value in _merged(
            _PROXY_HEADERS,
            server.get("request_headers", {}),
            _WEBSOCKET_HEADERS if values.get("websocket") else {},
            values.get("request_headers", {}),
        ).items():
            yield line("proxy_set_header {} {}", header, syntax.Quoted(value))

    def _return(self, key: str, values: Values) -> Iterator[Directive]:
        if ignored := [name for name in ("allow", "deny", "limits") if name in values]:
            self._keys.fail(key, f"{ignored[0]} has no effect with return, because nginx answers first")
        if "text" in values:
            if "to" in values:
                self._keys.fail(key, "expected only one of to and text")
            yield line("default_type text/plain")
        yield line("return {} {}", values["return"], values.get("to") or values.get("text", ()))

    def _references(self, key: str, values: Values) -> Iterator[Directive]:
        """The directives for the limits, the cache and the log that a server or location names."""
        if "limits" in values:
            yield from (line("limit_req_status 429"), line("limit_conn_status 429"))
        for name in values.get("limits", ()):
            limit = self._named(key, "/limits", self._limits, name)
            if "connections" in limit:
                yield line("limit_conn connections_{} {}", name, limit["connections"])
            else:
                yield line("limit_req zone=rate_{} {}", name, parameters(fields.LIMIT, limit))
        if (name := values.get("cache")) == "off":
            yield line("proxy_cache off")
        elif name:
            yield line("proxy_cache cache_{}", name)
            yield from written(fields.CACHE, self._named(key, "/caches", self._caches, name))
        if "access_log" in values:
            name, file = values["access_log"]
            log_format = f"log_{name}" if name in self._logs else "combined"
            yield line("access_log {}", (file, log_format) if file else "off")

    def _named(self, key: str, top: str, known: Mapping[str, Values], name: str) -> Values:
        if name not in known:
            self._keys.fail(key, f"names {top}/{name}, which is not there or not among the resource's keys")
        return known[name]


def _sticky_maps(cookie: str) -> list[Directive]:
    """The maps that keep a client at one server by a cookie.

    A new client is hashed by the ID of its first request, and gets this ID as its cookie.
    """
    sent = syntax.Quoted(f"$cookie_{cookie}")
    return [
        line("map {} {}", sent, syntax.Quoted(variable)).around(
            [line("{} {}", _EMPTY, syntax.Quoted(first)), line("default {}", later)]
        )
        for variable, first, later in (
            (f"$etcd_py_route_{cookie}", "$request_id", sent),
            (f"$etcd_py_set_{cookie}", f"{cookie}=$request_id; Path=/; HttpOnly", _EMPTY),
        )
    ]


def _merged(*levels: Mapping[str, str]) -> dict[str, str]:
    """Headers, of which a later one replaces an earlier one of the same name in any case."""
    return dict({name.lower(): (name, value) for level in levels for name, value in level.items()}.values())


def _response_headers(headers: Mapping[str, str]) -> list[Directive]:
    return [line("add_header {} {} always", *each) for each in headers.items()]
