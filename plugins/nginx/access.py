"""What nginx connects to, binds, reads and writes with a configuration. Changes nothing."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator

from etcd_agent import Access, Use

from ..common import web_service
from . import process, references
from .configuration import Configuration, Directive

_TABLES = ("map", "geo", "split_clients", "types", "charset_map", "match")
_READ = re.compile(
    r"(\w+_)?ssl_(certificate|certificate_key|(client|trusted)_certificate|crl|dhparam|session_ticket_key|\w+_file)"
    r"|auth_basic_user_file"
)
_WRITTEN = {"pid": Use.PID_FILE, "error_log": Use.LOG, "access_log": Use.LOG}
_NO_FILE = re.compile(r"(off|stderr)\Z|(syslog|memory|data|engine|store):|/dev/(?!shm/)|/proc/")
_DEFAULTS = {
    ("", "pid"): ("pid-path", "logs/nginx.pid"),
    ("http", "access_log"): ("http-log-path", "logs/access.log"),
    **{
        ("http", f"{name}_temp_path"): (f"http-{name.replace('_', '-')}-temp-path", f"{name}_temp")
        for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    },
}
"""What nginx uses without a directive in a block: an option of its build, or else a path below its prefix."""


def accesses(configuration: Configuration, binary: str, prefix: str) -> Iterator[Access]:
    """``prefix`` is that of ``nginx -p``, or ""."""
    prefix = prefix or process.built_prefix(binary)
    directives = [
        each for each in configuration.directives() if not any(block.name in _TABLES for block in each.blocks)
    ]
    upstreams = {(each.context, each.arguments[0].lower()) for each in directives if each.is_upstream}
    yield from (Access(Use.READ, file.path) for file in configuration.files.values())
    for each in directives:
        if each.arguments and not each.statement.is_block:
            yield from _network(each, upstreams)
            yield from _files(each, configuration, prefix)
    yield from _defaults(directives, binary, prefix)


def _network(directive: Directive, upstreams: Collection[tuple[str, str]]) -> Iterator[Access]:
    (address, *options), where = directive.arguments, directive.where
    if directive.name == "listen":
        if address.startswith("unix:"):
            yield from web_service.path_access(Use.BIND_SOCKET, address.removeprefix("unix:"), where)
            return
        use = Use.BIND_UDP if {"udp", "quic"} & set(options) else Use.BIND
        yield from (Access(use, port, where) for port in web_service.ports(address) or [80])
        return
    host = references.host_of(address)
    is_server = directive.name == "server" and "down" not in options
    is_direct = directive.name in references.PASSES and (directive.context, host.lower()) not in upstreams
    if not (is_server or is_direct):
        return
    if host == "unix:":
        yield from web_service.path_access(
            Use.CONNECT_SOCKET, address.split("unix:", 1)[1].split(":")[0], where
        )
    elif ports := web_service.ports(host):
        yield Access(Use.CONNECT, ports[0], where)
    elif "$" not in host:  # a variable may name an upstream, or hold a port
        yield Access(Use.CONNECT, 443 if re.match(r"(https|grpcs)://", address) else 80, where)


def _files(directive: Directive, configuration: Configuration, prefix: str) -> Iterator[Access]:
    name, word, where = directive.name, directive.arguments[0], directive.where
    if name == "worker_rlimit_nofile":
        yield Access(Use.SET_LIMITS, "open files", where)
    elif name == "worker_rlimit_core":
        yield Access(Use.SET_LIMITS, "core files", where)
    elif name in ("root", "alias"):
        fixed = os.path.dirname(word.partition("$")[0]) if "$" in word else word
        if fixed.strip("/"):
            yield from web_service.path_access(Use.SERVE, os.path.join(prefix, fixed), where)
    elif _NO_FILE.match(word):
        return
    elif _READ.fullmatch(name):
        yield from web_service.path_access(Use.READ, configuration.path(word), where)
    elif use := _written(name):
        yield from web_service.path_access(use, os.path.join(prefix, word), where)


def _written(name: str) -> Use | None:
    return Use.STORE if name.endswith(("_temp_path", "_cache_path")) else _WRITTEN.get(name)


def _defaults(directives: Collection[Directive], binary: str, prefix: str) -> Iterator[Access]:
    present = {(each.context, each.name) for each in directives if len(each.blocks) <= 1}
    # nginx opens this log before it reads its configuration.
    paths = [(Use.LOG, process.built_with(binary, "error-log-path") or "logs/error.log")]
    for (block, name), (option, default) in _DEFAULTS.items():
        if (block, name) not in present and (not block or ("", block) in present) and (use := _written(name)):
            paths.append((use, process.built_with(binary, option) or default))
    for use, path in paths:
        if not _NO_FILE.match(path):
            yield Access(use, os.path.join(prefix, path), "nginx's default")
