"""hosts: names and addresses from keys, as a hosts file or for dnsmasq, with a check of the
DNS server's answers.

Attach it with a table ``[plugins.hosts]``; README.md is the manual. The plugin keeps no state.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from etcd_agent import (
    Activity,
    Adapted,
    Applied,
    Problem,
    ReloadError,
    Resource,
    ServiceState,
    Staged,
    attached,
    commands,
    hookimpl,
    syntax,
    tables,
    templates_beside,
    units,
)

from ..common import extra_lines, processes, registered
from ..common.key_reader import dns_server
from . import block, model, names

AGENT_API = ">=1,<2"
NAME = model.PLUGIN
_CONF = f"{NAME}:dnsmasq.conf.j2"
_HOSTS = f"{NAME}:hosts.j2"
_SYSTEM_HOSTS = "/etc/hosts"
_LEVELS = ("/hosts", "/dnsmasq")


@dataclass(frozen=True, slots=True)
class Settings:
    """``[plugins.hosts]``: whether localhost is written, and the dnsmasq that reads the files, if any."""

    localhost: bool
    dnsmasq: str
    pid: str
    reload: tuple[str, ...] | str | None
    restart: tuple[str, ...] | str | None
    server: str
    services: str
    extra: Mapping[str, extra_lines.Lines]
    extra_from_keys: bool
    managed_block: bool = False
    host_records: bool = True


def settings_of(resource: Resource) -> Settings | None:
    """The settings for a resource, or None where the plugin is not attached. Raises ConfigError."""
    table = attached(resource, NAME)
    if table is None:
        return None
    reload: tuple[str, ...] | str | None = table.take("reload", tables.command, None)
    restart: tuple[str, ...] | str | None = table.take("restart", tables.command, None)
    managed_block = table.take("managed_block", tables.boolean, None)
    if managed_block is None:
        managed_block = any(_is_of_others(each.dest) for each in resource.templates if each.src == _HOSTS)
    settings = Settings(
        managed_block=managed_block,
        host_records=table.take("host_records", tables.boolean, True),
        localhost=table.take("localhost", tables.boolean, not managed_block),
        dnsmasq=table.take("dnsmasq", tables.absolute_path, "/usr/sbin/dnsmasq"),
        pid=table.take("pid", tables.optional(tables.absolute_path), ""),
        reload=reload,
        restart=restart,
        server=table.take("server", tables.optional(dns_server), ""),
        services=registered.setting(table, resource),
        extra=table.take("extra", extra_lines.setting(_LEVELS), {}),
        extra_from_keys=table.take("extra_from_keys", tables.boolean, False),
    )
    table.finish()
    return settings


def _is_of_others(path: str) -> bool:
    """Whether the hosts file at ``path`` exists and is shared with others, rather than written wholly by the
    agent.
    """
    try:
        with open(path, "rb") as file:
            return block.is_of_others(file)
    except OSError:  # The apply reports a file that cannot be read.
        return False


agent_register_templates = templates_beside(
    __file__, NAME, {"hosts.j2": syntax.HOSTS, "dnsmasq.conf.j2": syntax.DNSMASQ}
)


@hookimpl
def agent_register_functions(register: Callable[[str, Callable[..., Any]], None], resource: Resource) -> None:
    settings = settings_of(resource)
    if settings is not None:
        register("zone", model.build)
        register("hosts_with_localhost", lambda view: settings.localhost)
        register("hosts_with_records", lambda view: settings.host_records)
        register("hosts_extra", lambda view, place: extra_lines.Extra(view, NAME, _LEVELS).at(place))


@hookimpl
def agent_check_settings(resource: Resource) -> Problem | None:
    settings = settings_of(resource)
    if settings is None:
        return None
    sources = {template.src for template in resource.templates}
    if _CONF in sources and settings.pid and settings.restart is None and not resource.reload.configured:
        return Problem("dnsmasq reads its configuration only at its start: set plugins.hosts.restart", _CONF)
    return None


@hookimpl
def agent_urgent_keys(resource: Resource) -> list[str] | None:
    # A name such as _http._tcp has the SRV records that people put.
    return registered.urgent_keys(resource, NAME, ["/hosts", "/hosts/*", "/services/_*"], names="[!_]*")


@hookimpl
def agent_adapt(
    resource: Resource, files: Mapping[str, bytes], previous: Mapping[str, bytes]
) -> Adapted | None:
    settings = settings_of(resource)
    if settings is None:
        return None
    conf = {template.dest for template in resource.templates if template.src == _CONF}
    resolved = names.adapt(files, previous, conf, resource.check.timeout_s)
    contents, blocks = dict(resolved.files), {}
    for template in resource.templates:
        if settings.managed_block and template.src == _HOSTS:
            dest = template.dest
            blocks[dest] = contents.get(dest, files[dest])
            contents[dest] = block.inserted(resource.name, dest, blocks[dest], previous.get(dest, b""))
    return Adapted(contents, (*resolved.warnings, *_unsignalled_dnsmasq(resource)), blocks)


@hookimpl
def agent_restore(resource: Resource, dest: str, saved: bytes, present: bytes) -> bytes | None:
    """With ``managed_block``, a rollback restores only the block."""
    settings = settings_of(resource)
    has_block = any(each.src == _HOSTS and each.dest == dest for each in resource.templates)
    if settings is None or not settings.managed_block or not has_block:
        return None
    return block.restored(resource.name, dest, saved, present)


def _unsignalled_dnsmasq(resource: Resource) -> Iterator[str]:
    """Warn if a dnsmasq runs that may serve the system's hosts file, and nothing tells it of a change."""
    writes_hosts = any(template.dest == _SYSTEM_HOSTS for template in resource.templates)
    is_decided = "pid" in resource.plugins[NAME] or resource.reload.configured
    if writes_hosts and not is_decided and processes.named("dnsmasq"):
        yield (
            f"dnsmasq runs, and keeps the old addresses of {_SYSTEM_HOSTS} until it gets SIGHUP; set "
            "plugins.hosts.pid to its pid file, and plugins.hosts.reload to "
            '["/usr/bin/systemctl", "kill", "--signal=HUP", "dnsmasq.service"]'
        )


@hookimpl
def agent_validate(resource: Resource, staged: Staged) -> Problem | None:
    """``dnsmasq --test`` for configuration files; the model already ensures valid hosts files."""
    settings = settings_of(resource)
    if settings is None:
        return None
    conf = {template.dest for template in resource.templates if template.src == _CONF}
    for file in staged.files:
        if file.dest not in conf:
            continue
        command = (settings.dnsmasq, "--test", "-C", file.path)
        result = commands.run(command, timeout_s=resource.check.timeout_s)
        if not result.ok:
            reason = result.reason(command, resource.check.timeout_s).replace(file.path, file.dest)
            return Problem(f"dnsmasq --test: {reason}")
    return None


@hookimpl
def agent_observe(resource: Resource) -> ServiceState | list[ServiceState] | None:
    settings = settings_of(resource)
    if settings is None or not settings.pid:
        return None
    unit = units.Unit.of_command(settings.restart, resource)
    if states := unit.observe() if unit else []:
        return [replace(state, is_required=False) for state in states]
    if pid := _pid(settings.pid):
        return ServiceState("dnsmasq", Activity.RUNNING, pid)
    return processes.not_running("dnsmasq", processes.named("dnsmasq"), f"by {settings.pid}")


@hookimpl
def agent_reload(resource: Resource, applied: Applied) -> str | None:
    """SIGHUP makes dnsmasq read its hosts files again; its configuration needs a restart."""
    settings = settings_of(resource)
    if settings is None or resource.reload.configured or not settings.pid:
        return None
    conf = {template.dest for template in resource.templates if template.src == _CONF}
    pid = _pid(settings.pid)
    has_crashed = pid is None and bool(applied.was_running)
    is_stopped = pid is None and bool(applied.was_stopped)
    needs_restart = has_crashed or not conf.isdisjoint(applied.changed)
    if settings.restart is not None and needs_restart and not is_stopped:
        units.reload_by_command(settings.restart, resource, applied, "dnsmasq")
        return "dnsmasq restarted"
    if pid is None:
        return "dnsmasq is not running, so it is not reloaded"
    if settings.reload is not None:
        units.reload_by_command(settings.reload, resource, applied, "dnsmasq")
        return "dnsmasq reads its hosts files again"
    try:
        os.kill(pid, signal.SIGHUP)
    except PermissionError as error:
        raise ReloadError(
            f"dnsmasq ({pid}) is of another user and may not be signalled: set plugins.hosts.reload, such as "
            '["/usr/bin/systemctl", "kill", "--signal=HUP", "dnsmasq.service"]'
        ) from error
    except OSError as error:
        raise ReloadError(f"dnsmasq ({pid}) cannot be signalled: {error.strerror}") from error
    return "dnsmasq reads its hosts files again"


def _pid(path: str) -> int | None:
    return processes.running(path, "dnsmasq")


@hookimpl
def agent_health(resource: Resource, applied: Applied) -> Problem | None:
    """The server answers every name with the addresses in the files."""
    settings = settings_of(resource)
    if settings is None or not settings.server:
        return None
    if settings.pid and _pid(settings.pid) is None:
        return None
    sources = {template.dest for template in resource.templates if template.src == _HOSTS}
    for path in applied.files:
        if path not in sources:
            continue
        try:
            with open(path, "rb") as file:
                content = file.read()
        except FileNotFoundError:
            continue
        if settings.managed_block:
            content = block.split(resource.name, path, content).own
        wanted = model.hosts_in(content.decode(errors="replace"))
        from . import query  # slow to import

        if reason := query.problem(settings.server, wanted, resource.health.timeout_s):
            return Problem(f"{reason}; dnsmasq reads this file with addn-hosts={path}", settings.server)
    return None
