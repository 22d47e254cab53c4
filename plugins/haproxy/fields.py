"""The keys and fields of HAProxy: how each is checked, and the directives that it becomes. Pure.

A field without ``write`` depends on others; ``model.py`` or ``frontend.py`` writes it.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Iterator
from typing import Any

from etcd_agent import syntax

from ..common import certificates, patroni
from ..common.directives import Directive, Field, Table, line, unless_zero
from ..common.key_reader import address, boolean, choice, integer, listen, matching, several, shown
from ..common.web_values import (
    below,
    ciphers,
    cookie_name,
    header_name,
    host_name,
    name,
    network,
    pairs,
    path,
    text,
    text_like,
    text_or_empty,
)

PLUGIN = "haproxy"
BINARY = "/usr/sbin/haproxy"
MOST_WEIGHT = 256
LEVELS = ("/", "/global", "/backends/*", "/backends/*/servers/*", "/frontends/*", "/frontends/*/bind")
READY, DRAIN, MAINT = "ready", "drain", "maint"
CLUSTER = re.compile(r"(?:/[^/\s]+)+")
HOST = "hdr(host),field(1,:),lower"
# What a map is searched for: the sample, and the converter that searches.
MAP_LOOKUPS = {"host": f"{HOST},map_str", "path": "path,map_str", "path_beg": "path,map_beg"}

# HAProxy reads a number without a unit as milliseconds.
_time = matching(re.compile(r"[1-9][0-9]{0,5}(?:ms|s|m|h|d)"), 'a time such as "10s"')
_word = matching(re.compile(r"[A-Za-z0-9._~!&()*+,=:@%/?-]{1,1000}"), "one word of the characters of a URL")
_url = text_like("/|https?://", "a path or URL")
_mode = Field(choice(("http", "tcp")), "mode {}", "http")
_PERCENT = re.compile(
    r"%\[(?:src|src_port|dst|dst_port|path|pathq|query|uuid|ssl_fc|ssl_fc_sni|ssl_c_s_dn|ssl_c_s_dn\(cn\)"
    r"|hdr\([A-Za-z0-9_-]+\))\]|(%)"
)
_BALANCE = ("roundrobin", "leastconn", "random", "first", "source", "uri")
_SEND_PROXY = {"v1": "send-proxy", "v2": "send-proxy-v2", "off": "no-send-proxy no-send-proxy-v2"}


def is_numeric(where: str) -> bool:
    """Whether an address is an IP with a port: only those can be changed and compared at runtime."""
    name, _, _ = where.rpartition(":")
    try:
        ipaddress.ip_address(name.strip("[]"))
    except ValueError:
        return False
    return True


def _format(convert: Callable[[Any], str]) -> Callable[[Any], syntax.Quoted]:
    """Text in which HAProxy expands "%": only harmless samples remain, because others read its secrets."""
    return lambda value: syntax.Quoted(_PERCENT.sub(lambda m: "%%" if m[1] else m[0], convert(value)))


def _socket(value: str) -> str:
    return value.replace("unix:", "unix@", 1) if value.startswith("unix:/") else value


def _binds(value: Any, sockets: str) -> tuple[str, ...]:
    found = several(lambda each: listen(each, sockets))(value)
    return tuple(f"*:{each}" if each.isdecimal() else _socket(each) for each in found)


def _certificates(value: Any, folder: str) -> tuple[str, ...]:
    return several(lambda each: below("certificates")(each, folder))(value)


def _map(value: Any, folder: str) -> tuple[str, str]:
    """The name of a map and its file."""
    return name(value), below("maps", "{}.map")(value, folder)


def _check(value: Any) -> str:
    if value in ("tcp", "off"):
        return str(value)
    if not isinstance(value, str) or not value.startswith("/"):
        raise ValueError(f"expected tcp, off or a path such as /healthz, not {shown(value)}")
    return _word(value)


def _either(true: str, false: str) -> Callable[[bool], list[Directive]]:
    """A writer with one word for true and one for false, for a parameter that a server must be able to turn
    off again after ``default-server``.
    """
    return lambda value: [line(true if value else false)]


def _headers(verb: str) -> Field:
    def write(headers: dict[str, str]) -> Iterator[Directive]:
        for header, value in headers.items():
            action = ("set-header", header, value) if value else ("del-header", header)
            yield line("{} {}", verb, action)

    return Field(pairs(header_name, _format(text_or_empty)), write)


FORWARDED_PROTO = line("http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]")


def _forwarded(wanted: bool) -> list[Directive]:
    found = [line("http-request del-header X-Forwarded-For"), line("option forwardfor"), FORWARDED_PROTO]
    return found if wanted else []


# Of a server, and of default_server.
SERVER_OPTIONS: Table = {
    "maxconn": Field(integer(0, 1_000_000), "maxconn {}"),
    "inter": Field(_time, "inter {}"),
    "fastinter": Field(_time, "fastinter {}"),
    "downinter": Field(_time, "downinter {}"),
    "rise": Field(integer(1, 1000), "rise {}"),
    "fall": Field(integer(1, 1000), "fall {}"),
    "check_port": Field(integer(1, 65_535), "port {}"),
    "check_tls": Field(boolean, _either("check-ssl", "no-check-ssl")),
    "on_marked_down": Field(choice(("shutdown-sessions",)), "on-marked-down {}"),
    "slowstart": Field(_time, "slowstart {}"),
    "send_proxy": Field(choice(tuple(_SEND_PROXY)), lambda version: [line(_SEND_PROXY[version])]),
    "tls": Field(boolean, _either("ssl", "no-ssl")),
    "ca": certificates.file("verify required ca-file {}"),
    "verify": Field(boolean, _either("verify required", "verify none")),
    "sni": Field(host_name, "sni str({}) check-sni {} verifyhost {}"),
    "certificate": certificates.file("crt {}"),
}
SERVER: Table = {
    "address": Field(
        lambda value, folder: _socket(address(value, folder)), required=True, setting="server_sockets"
    ),
    "weight": Field(integer(0, MOST_WEIGHT), default=1),
    "state": Field(choice((READY, DRAIN, MAINT)), default=READY),
    "backup": Field(boolean, "backup"),
    **SERVER_OPTIONS,
}
STICK: Table = {
    "cookie": Field(cookie_name),
    "header": Field(header_name),
    "size": Field(integer(1, 10_000_000), default=100_000),
    "expire": Field(_time, default="30m"),
}
REPLACE_PATH: Table = {"regex": Field(text, required=True), "to": Field(_format(text), required=True)}
_HEADERS: Table = {"request_headers": _headers("http-request"), "response_headers": _headers("http-response")}
BACKEND_HTTP: Table = {
    "cookie": Field(cookie_name, "cookie {} insert indirect nocache httponly"),
    "replace_path": Field(
        REPLACE_PATH, lambda each: [line("http-request replace-path {} {}", each["regex"], each["to"])]
    ),
    **_HEADERS,
}
BACKEND: Table = {
    "mode": _mode,
    "patroni": Field(matching(CLUSTER, "the key of a cluster below the prefix, such as /main")),
    "role": Field(choice(patroni.ROLES)),
    "balance": Field(choice(_BALANCE), "balance {}", "roundrobin"),
    "check": Field(_check, default="tcp"),
    "check_method": Field(choice(("GET", "HEAD", "OPTIONS"))),
    "check_host": Field(host_name),
    "check_status": Field(
        several(
            matching(re.compile(r"[1-5][0-9]{2}(?:-[1-5][0-9]{2})?"), "a status or a range such as 200-399")
        )
    ),
    "check_text": Field(text),
    "connect_timeout": Field(_time, "timeout connect {}", "5s"),
    "server_timeout": Field(_time, "timeout server {}", "30s"),
    "tunnel_timeout": Field(_time, "timeout tunnel {}"),
    "queue_timeout": Field(_time, "timeout queue {}"),
    "check_timeout": Field(_time, "timeout check {}"),
    "retries": Field(integer(0, 100), "retries {}"),
    "stick": Field(STICK),
    "default_server": Field(SERVER_OPTIONS),
    **BACKEND_HTTP,
}
# Each is the sample of an ACL; "--" keeps a pattern from being an option such as "-f FILE".
TESTS: Table = {
    "source": Field(several(network), "src --"),
    "sni": Field(several(host_name), "req.ssl_sni -i --"),
    "host": Field(several(lambda value: host_name(value).lower()), f"{HOST} -m str --"),
    "domain": Field(several(lambda value: f".{host_name(value).lower()}"), f"{HOST} -m end --"),
    "path": Field(several(path), "path_beg --"),
    "path_end": Field(several(_word), "path_end --"),
    "path_regex": Field(lambda value: (text(value),), "path_reg --"),
    "method": Field(several(matching(re.compile(r"[A-Z]{1,20}"), "a method such as GET")), "method --"),
    "header": Field(pairs(header_name, text)),
}
TCP_TESTS = ("source", "sni")
_CONDITION: Table = {
    **TESTS,
    "if": Field(
        several(
            matching(re.compile(r"!?[A-Za-z0-9][A-Za-z0-9_.-]*"), "names of ACLs, each with or without '!'")
        )
    ),
}
_BY_MAP: Table = {"map": Field(_map, setting="maps"), "by": Field(choice(tuple(MAP_LOOKUPS)))}
ROUTE: Table = {"backend": Field(name), **_BY_MAP, **_CONDITION}
RULE: Table = {
    "deny": Field(integer(400, 599)),
    "redirect": Field(_format(_url)),
    **_BY_MAP,
    "code": Field(integer(301, 308)),
    **_CONDITION,
}
MAP_ENTRY: Table = {"match": Field(_word), "value": Field(_word, required=True)}
RATE_LIMIT: Table = {
    "requests": Field(integer(1, 10**9), required=True),
    "period": Field(_time, default="10s"),
    "size": Field(integer(1, 10_000_000), default=100_000),
}
# Parameters of each address of bind_tls.
BIND_TLS: Table = {
    "certificate": Field(
        _certificates, lambda files: (line("crt {}", each) for each in files), setting="certificates"
    ),
    "http2": Field(boolean, _either("alpn h2,http/1.1", "alpn http/1.1")),
    "tls_min_version": Field(choice(("TLSv1.2", "TLSv1.3")), "ssl-min-ver {}"),
    "tls_ciphers": Field(ciphers, "ciphers {}"),
    "client_ca": certificates.file("verify required ca-file {}"),
}
FRONTEND_HTTP: Table = {
    "request_timeout": Field(_time, "timeout http-request {}"),
    "forwardfor": Field(boolean, _forwarded),
    **_HEADERS,
    "compress": Field(
        several(matching(re.compile(r"[a-z]+/[a-z0-9.+-]+"), "a type such as text/css")),
        "compression algo gzip; compression type {}",
    ),
    "redirect_to_https": Field(boolean),
    "users": Field(
        pairs(name, text_like(r"\$[0-9a-z]+\$[A-Za-z0-9./$]+\Z", "a hash of `openssl passwd -6`"))
    ),
    "metrics": Field(path),
    "stats": Field(path, "stats enable; stats uri {}; stats refresh 10s"),
}
FRONTEND_OPTIONS: Table = {
    "mode": _mode,
    "client_timeout": Field(_time, "timeout client {}", "30s"),
    "maxconn": Field(integer(0, 10_000_000), unless_zero("maxconn {}")),
}
FRONTEND: Table = {
    "bind": Field(_binds, setting="sockets"),
    "bind_tls": Field(_binds, setting="sockets"),
    "accept_proxy": Field(boolean),
    "backend": Field(name),
    "log": Field(boolean),
    "rate_limit": Field(RATE_LIMIT),
    **BIND_TLS,
    **FRONTEND_OPTIONS,
    **FRONTEND_HTTP,
}
