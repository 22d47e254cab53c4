"""Finds the upstreams that get servers from a resource's files. Reads nginx's files."""

from __future__ import annotations

import contextlib
import os
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from etcd_agent import CheckError, Target, View

from ..common import comparison, registered, upstreams
from . import fields, whole_files
from .blocks import NO_SERVER
from .configuration import Configuration, Directive
from .instance_health import LEFT_OUT
from .references import PASSES, host_of
from .server_requests import ServerRequests

# ``names.py`` writes it after a server whose name it has replaced.
_NAME_COMMENT = re.compile(r" # (\S+:\d+)(?: does not resolve)?$", re.MULTILINE)


def targets_in(view: View, conf: str, files: Mapping[str, bytes]) -> Iterator[Target]:
    """Yield a target for each upstream with a line in ``files``. Those for UDP accept no connections."""
    try:
        configuration = _configuration(view, conf, files)
    except CheckError:  # The check reports it.
        return
    directives, own = list(configuration.directives()), set(map(configuration.real_on_host, files))
    bodies: dict[Directive, list[Directive]] = defaultdict(list)
    for directive in directives:
        if directive.blocks and directive.arguments:
            bodies[directive.blocks[-1]].append(directive)
    for_udp = {name for body in bodies.values() for name in _passed_by_udp(body)}
    passes = (each for each in directives if each.name in PASSES and each.arguments and each.file.real in own)
    routed = {host_of(each.arguments[0]).lower() for each in passes}
    known = registered.registrations(view, fields.PLUGIN)
    resource = view.resource
    sites = ServerRequests(bodies, resource.health.upstreams) if upstreams.compares(resource) else None
    for block in (directive for directive in directives if directive.is_upstream):
        name, is_http = block.arguments[0], block.context == "http"
        if _has_part_in(own, block, bodies[block]) and (is_http or name not in for_udp):
            title = f"upstream {name}" if is_http else f"{block.context} upstream {name}"
            is_routed = is_http and name.lower() in routed
            target = upstreams.target_of(
                fields.PLUGIN, title, _servers(bodies[block]), known, is_http=is_http, is_routed=is_routed
            )
            yield _with_requests(target, sites, name, bodies[block]) if sites and is_http else target
    if resource.has_whole_files:
        yield from whole_files.direct_targets(directives, own, sites)


def _configuration(view: View, conf: str, files: Mapping[str, bytes]) -> Configuration:
    """Return nginx's configuration; only ``files`` if the main file is missing or is another nginx's."""
    is_checked = (view.resource.settings(fields.PLUGIN) or {}).get("check", True)
    with contextlib.suppress(CheckError):
        whole = Configuration.shared(conf, files)
        if is_checked or any(os.path.realpath(dest) in whole.files for dest in files):
            return whole
    return Configuration.of_only(files)


def _with_requests(target: Target, sites: ServerRequests, name: str, body: Sequence[Directive]) -> Target:
    """Return the target with what a comparison needs."""
    requests, usual = sites.of(name)
    backups = _servers([line for line in body if "backup" in line.arguments[1:]])
    options = dict.fromkeys(target.addresses, usual)
    options |= {server: replace(usual, is_backup=True) for server in backups}
    return comparison.with_requests(target, requests, options)


def _has_part_in(paths: set[str], block: Directive, body: Sequence[Directive]) -> bool:
    """Whether the block is in one of these files or includes one, even an empty one."""
    included = (file for line in body for file in line.file.includes.get(line.statement, ()))
    return any(file.real in paths for file in (block.file, *included))


def _passed_by_udp(body: Sequence[Directive]) -> list[str]:
    """Return the upstreams of a ``server`` block that listens only for UDP."""
    listens = [line for line in body if line.name == "listen"]
    if not listens or not all("udp" in line.arguments for line in listens):
        return []
    return [line.arguments[0] for line in body if line.name == "proxy_pass"]


def _servers(body: Sequence[Directive]) -> dict[str, list[str]]:
    """Return the servers that are meant to get clients, each with the addresses that nginx has for it."""
    servers: dict[str, list[str]] = {}
    for line in (line for line in body if line.name == "server"):
        address, *options = line.arguments
        comment = _NAME_COMMENT.match(line.file.text, line.statement.end) if line.file.is_of_plugin else None
        if comment and address == NO_SERVER:
            if options.count("down") == 1:  # A second one is the key's.
                servers.setdefault(comment[1], [])
        elif "down" not in options or line.file.text.endswith(LEFT_OUT, 0, line.statement.start):
            has_port = address.startswith("unix:") or re.search(r":\d+\Z", address)
            servers.setdefault(comment[1] if comment else address, []).append(
                address if has_port else f"{address}:80"
            )
    return servers
