"""The keys and fields of nginx: how each is checked, and the directives that it becomes. Pure.

A field without ``write`` depends on others; ``model.py`` or ``stream.py`` writes it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from etcd_agent import syntax

from ..common import certificates
from ..common.directives import Directive, Field, Table, Values, converted, line, unless_zero
from ..common.key_reader import FILE, address, boolean, choice, integer, listen, matching, several, shown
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

PLUGIN = "nginx"
BINARY = "/usr/sbin/nginx"
MOST_WEIGHT = 65_535
# The keys of the upstreams in each of nginx's contexts.
FOLDERS = {"http": "/upstreams", "stream": "/streams"}
LEVELS = ("/", "/upstreams/*", "/servers/*", "/servers/*/locations/*", "/streams", "/streams/*")

_time = matching(re.compile(r"[1-9][0-9]{0,5}(?:ms|s|m|h|d)?"), 'a time such as "10s"')
_any_time = matching(
    re.compile(r"(?=.)(?:[0-9]{1,6}[yMwdhm])*(?:[0-9]{1,9}m?s|[0-9]{1,9})?"), 'a time such as "10s", or 0'
)
_size = matching(re.compile(r"0|[1-9][0-9]{0,9}[kKmMgG]?"), 'a size such as "10m"')
_memory = matching(re.compile(r"[1-9][0-9]{0,2}[km]"), 'a size such as "10m", at most "999m"')
_directory = matching(FILE, "an absolute directory")
_status = matching(re.compile(r"[1-5][0-9][0-9]"), "a status such as 404")
_expression = text_like(r".*\$", 'a text with a variable, such as "$request_uri"')
_url = text_like(r"/|(?:https?|\$scheme)://", "a path or URL")
_plain_name = matching(
    re.compile(r"_|(?:\*?\.)?[A-Za-z0-9_-]+(?:\.[A-Za-z0-9_-]+)*(?:\.\*)?"),
    'a host name such as "example.com" or "*.example.com", or "~" and a regular expression',
)
_RETRY = ("error", "timeout", "invalid_header", "http_500", "http_502", "http_503", "http_504", "off")


def _fail_timeout(value: Any) -> str:
    """Convert the value of ``fail_timeout``. nginx also takes 0, and several units as in "1m30s"."""
    return _any_time(str(value) if type(value) is int else value)


def _server_name(value: str) -> str:
    return text(value) if value.startswith("~") else _plain_name(value)


def _addresses(value: Any, sockets: str) -> tuple[str, ...]:
    return several(lambda each: listen(each, sockets))(value)


def _log(value: Any, folder: str) -> tuple[str, str]:
    """The name and the file of a log; "off" has no file."""
    return ("off", "") if value == "off" else (name(value), below("logs", "{}.log")(value, folder))


def _rewrites(value: Any) -> list[Values]:
    if not isinstance(value, list):
        raise ValueError(f"expected a JSON list of objects, not {shown(value)}")
    return [converted(REWRITE, each, {}) for each in value]


def _access(verb: str, networks: tuple[str, ...]) -> Iterator[Directive]:
    yield from (line("{} {}", verb, each) for each in networks)
    if verb == "allow":
        yield line("deny all")


def map_entry(match: str, value: str) -> Directive:
    """One entry of a ``map``.

    nginx takes some words for parameters of the map, also in quotes; "include" would read any file.
    """
    special = match in ("default", "hostnames", "include", "volatile") or match.startswith("\\")
    return line("{} {}", syntax.Quoted(f"\\{match}" if special else match), value)


UPSTREAM_SERVER: Table = {
    "address": Field(address, "{}", required=True, setting="server_sockets"),
    "weight": Field(integer(1, MOST_WEIGHT), "weight={}", 1),
    "max_fails": Field(integer(0, 10_000), "max_fails={}", 1),
    "fail_timeout": Field(_fail_timeout, "fail_timeout={}", "10s"),
    "max_conns": Field(integer(0, 1_000_000), "max_conns={}"),
    "backup": Field(boolean, "backup"),
    "down": Field(boolean, "down"),
}
_HASH: Table = {"hash": Field(_expression), "consistent": Field(boolean, default=True)}
UPSTREAM: Table = {
    "method": Field(choice(("round_robin", "least_conn", "ip_hash", "random"))),
    **_HASH,
    "sticky": Field(cookie_name),
    "keepalive": Field(integer(0, 10_000), unless_zero("keepalive {}")),
}
REWRITE: Table = {
    "regex": Field(text, required=True),
    "to": Field(_url, required=True),
    "flag": Field(choice(("last", "break", "redirect", "permanent")), default=()),
}
_ACCESS: Table = {
    "deny": Field(several(network), lambda networks: _access("deny", networks)),
    "allow": Field(several(network), lambda networks: _access("allow", networks)),
}
# Of a server, and of a location.
COMMON: Table = {
    **_ACCESS,
    "limits": Field(several(name)),
    "max_body_size": Field(_size, "client_max_body_size {}"),
    "client_timeout": Field(_time, "client_body_timeout {}; send_timeout {}"),
    "keepalive_timeout": Field(_time, "keepalive_timeout {}"),
    "connect_timeout": Field(_time, "proxy_connect_timeout {}"),
    "read_timeout": Field(_time, "proxy_read_timeout {}"),
    "send_timeout": Field(_time, "proxy_send_timeout {}"),
    "retry_on": Field(several(choice(_RETRY)), "proxy_next_upstream {}"),
    "buffering": Field(boolean, "proxy_buffering {}"),
    "request_buffering": Field(boolean, "proxy_request_buffering {}"),
    "buffer_size": Field(_memory, "proxy_buffer_size {}; proxy_buffers 8 {}"),
    "request_headers": Field(pairs(header_name, text_or_empty)),
    "response_headers": Field(pairs(header_name, text_or_empty)),
    "hide_headers": Field(
        several(header_name), lambda names: (line("proxy_hide_header {}", each) for each in names)
    ),
    "expires": Field(
        matching(re.compile(r"off|max|epoch|-1|[0-9]{1,6}[smhdy]"), 'a time such as "7d"'), "expires {}"
    ),
    "gzip": Field(boolean, "gzip {}; gzip_vary {}"),
    "gzip_types": Field(
        several(matching(re.compile(r"\*|[a-z]+/[a-z0-9.+-]+"), "a type such as text/css")), "gzip_types {}"
    ),
    "gzip_level": Field(integer(1, 9), "gzip_comp_level {}"),
    "gzip_min_length": Field(integer(0, 10**9), "gzip_min_length {}"),
    "cache": Field(name),
    "access_log": Field(_log, setting="logs"),
    "error_pages": Field(
        pairs(_status, path), lambda pages: (line("error_page {} {}", *each) for each in pages.items())
    ),
    "rewrites": Field(
        _rewrites,
        lambda rules: (line("rewrite {} {} {}", each["regex"], each["to"], each["flag"]) for each in rules),
    ),
}
# Of a server, and of a stream.
LISTENER: Table = {
    "listen": Field(_addresses, setting="sockets"),
    "listen_tls": Field(_addresses, setting="sockets"),
    "certificate": certificates.file("ssl_certificate {}"),
    "certificate_key": certificates.file("ssl_certificate_key {}"),
    "client_ca": certificates.file("ssl_client_certificate {}; ssl_verify_client on; ssl_verify_depth 3"),
    "tls_protocols": Field(several(choice(("TLSv1.2", "TLSv1.3"))), "ssl_protocols {}"),
    "tls_ciphers": Field(ciphers, "ssl_ciphers {}"),
    "proxy_protocol": Field(boolean),
    "real_ip_from": Field(
        several(network), lambda networks: (line("set_real_ip_from {}", each) for each in networks)
    ),
}
SERVER: Table = {
    "server_name": Field(several(_server_name), default=("_",)),
    "default": Field(boolean),
    **LISTENER,
    "http2": Field(boolean),
    "redirect_to_https": Field(boolean),
    "real_ip_header": Field(header_name, "real_ip_header {}"),
    **COMMON,
}
LOCATION: Table = {
    "path": Field(path),
    "exact": Field(boolean),
    "before_regex": Field(boolean),
    "regex": Field(text),
    "ignore_case": Field(boolean),
    "upstream": Field(name),
    "scheme": Field(choice(("http", "https"))),
    "upstream_path": Field(path),
    "upstream_name": Field(host_name, "proxy_ssl_server_name on; proxy_ssl_name {}"),
    "upstream_ca": certificates.file(
        "proxy_ssl_verify on; proxy_ssl_trusted_certificate {}; proxy_ssl_verify_depth 3"
    ),
    "websocket": Field(boolean),
    "root": Field(_directory, "root {}"),
    "alias": Field(_directory, "alias {}"),
    "index": Field(several(name), "index {}"),
    "try_files": Field(several(text), "try_files {}"),
    "autoindex": Field(boolean, "autoindex {}"),
    **COMMON,
    "return": Field(integer(200, 599)),
    "to": Field(_url),
    "text": Field(text),
}
LIMIT: Table = {
    "key": Field(_expression, default=syntax.Quoted("$binary_remote_addr")),
    "size": Field(_memory, default="10m"),
    "rate": Field(matching(re.compile(r"[1-9][0-9]{0,6}r/[sm]"), 'a rate such as "10r/s"')),
    "burst": Field(integer(1, 1_000_000), "burst={}"),
    "nodelay": Field(boolean, "nodelay"),
    "connections": Field(integer(1, 65_535)),
}
CACHE: Table = {
    "size": Field(_memory, default="10m"),
    "max_size": Field(_size, default="1g"),
    "inactive": Field(_time, default="10m"),
    "valid": Field(
        pairs(several(_status), _time),
        lambda times: (line("proxy_cache_valid {} {}", *each) for each in times.items()),
    ),
    # nginx's own default has the upstream's name instead of the host, so sites would share their pages.
    "key": Field(_expression, "proxy_cache_key {}", syntax.Quoted("$scheme$host$request_uri")),
    "bypass": Field(_expression, "proxy_cache_bypass {}; proxy_no_cache {}"),
    "stale": Field(boolean, "proxy_cache_use_stale error timeout updating http_500 http_502 http_503"),
}
LOG: Table = {"format": Field(_expression, required=True), "json": Field(boolean)}
MAP: Table = {
    "source": Field(_expression, required=True),
    "hostnames": Field(boolean, "hostnames"),
    "default": Field(text_or_empty, "default {}"),
}
MAP_ENTRY: Table = {"match": Field(text_or_empty), "value": Field(text_or_empty, required=True)}
STREAM: Table = {
    **LISTENER,
    "udp": Field(boolean),
    "method": Field(choice(("round_robin", "least_conn", "random"))),
    **_HASH,
    "sni": Field(pairs(_plain_name, name)),
    **_ACCESS,
    "connections": Field(integer(1, 65_535)),
    "connect_timeout": Field(_time, "proxy_connect_timeout {}"),
    "timeout": Field(_time, "proxy_timeout {}"),
    "responses": Field(integer(0, 1000), "proxy_responses {}"),
    "send_proxy": Field(boolean, "proxy_protocol {}"),
}
