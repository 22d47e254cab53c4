"""What nginx connects to, binds, reads and writes with a configuration. Changes nothing."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator

from etcd_agent import Access, ServiceAccess, Use

from ..common import web_service
from . import grammar, references
from .configuration import Configuration, Directive
from .invocation import Invocation, built_with

_TABLES = ("map", "geo", "split_clients", "types", "charset_map", "match")
_READ = re.compile(
    r"(\w+_)?ssl_(certificate|certificate_key|(client|trusted)_certificate|crl|dhparam|session_ticket_key|\w+_file)"
    r"|auth_basic_user_file"
)
_WRITTEN = {"pid": Use.PID_FILE, "error_log": Use.LOG, "access_log": Use.LOG}
NO_PATH = re.compile(r"(off|stderr)\Z|(syslog|memory|data|engine|store):")
DEVICE = re.compile(r"/dev/(?!shm/)|/proc/")
_DEFAULTS = {
    ("", "pid"): ("pid-path", "logs/nginx.pid"),
    ("http", "access_log"): ("http-log-path", "logs/access.log"),
    **{
        ("http", f"{name}_temp_path"): (f"http-{name.replace('_', '-')}-temp-path", f"{name}_temp")
        for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    },
}
"""What nginx uses without a directive in a block: an option of its build, or else a path below its prefix."""


def of_service(configuration: Configuration, invocation: Invocation, *others: Access) -> ServiceAccess:
    """Return all accesses of the configuration, after ``others``."""
    uid = invocation.user.uid if invocation.user else 0
    return ServiceAccess(invocation.binary, (*others, *_accesses(configuration, invocation)), uid)


def real_directives(configuration: Configuration) -> list[Directive]:
    """Return the directives without the rows of ``map`` and its like, which only look like directives."""
    tables = {each for each in configuration.directives() if each.name in _TABLES}
    return [each for each in configuration.directives() if tables.isdisjoint(each.blocks)]


def _accesses(configuration: Configuration, invocation: Invocation) -> Iterator[Access]:
    directives = configuration.derived(real_directives)
    upstreams = {(block.context, block.arguments[0].lower()) for block in directives if block.is_upstream}
    yield from (Access(Use.READ, file.path) for file in configuration.files.values())
    for directive in directives:
        if directive.arguments and not directive.statement.is_block:
            yield from _network(directive, upstreams)
            yield from _files(directive, configuration, invocation)
    # nginx opens this log before it reads its configuration.
    first_log = built_with(invocation.binary, "error-log-path") or "logs/error.log"
    if _is_file(first_log):
        yield Access(Use.LOG, invocation.path(first_log), "nginx's default")
    for _, name, path in defaults(directives, invocation):
        if _is_file(path) and (use := written_as(name)):
            yield Access(use, path, "nginx's default")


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


def _files(directive: Directive, configuration: Configuration, invocation: Invocation) -> Iterator[Access]:
    name, word, where = directive.name, directive.arguments[0], directive.where
    if name == "worker_rlimit_nofile":
        yield Access(Use.SET_LIMITS, "open files", where)
    elif name == "worker_rlimit_core":
        yield Access(Use.SET_LIMITS, "core files", where)
    elif name in ("root", "alias"):
        fixed = os.path.dirname(word.partition("$")[0]) if "$" in word else word
        if fixed.strip("/"):
            yield from web_service.path_access(Use.SERVE, invocation.path(fixed), where)
    elif not _is_file(word):
        return
    elif _READ.fullmatch(name):
        yield from web_service.path_access(Use.READ, configuration.path(word), where)
    elif use := written_as(name):
        yield from web_service.path_access(use, invocation.path(word), where)


def written_as(name: str) -> Use | None:
    """Return how nginx writes the path that a directive of this name gives; None for other directives."""
    return Use.STORE if name.endswith(("_temp_path", "_cache_path")) else _WRITTEN.get(name)


def _is_file(word: str) -> bool:
    return not (NO_PATH.match(word) or DEVICE.match(word))


def defaults(
    directives: Collection[Directive], invocation: Invocation
) -> Iterator[tuple[Directive | None, str, str]]:
    """Yield the paths that nginx writes for lack of a directive: its block, its name, and the path."""
    present = {(directive.context, directive.name) for directive in directives if len(directive.blocks) <= 1}
    present |= {("", statement.name) for statement in grammar.statements(invocation.directives)}
    blocks = {block.name: block for block in directives if block.statement.is_block and not block.blocks}
    for (block, name), (option, default) in _DEFAULTS.items():
        if (block, name) in present or (block and block not in blocks):
            continue
        if built_with(invocation.binary, f"without-http_{name.removesuffix('_temp_path')}_module") is None:
            yield blocks.get(block), name, invocation.path(built_with(invocation.binary, option) or default)
