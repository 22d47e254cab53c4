"""zones: DNS zones from keys, as zone files (CoreDNS, Unbound, NSD, BIND) or as dnsmasq's configuration.

Attach it with a table ``[plugins.zones]``; README.md is the manual. The templates of the resource select the
server, and so the check and the reload. The plugin keeps no state.
"""

from __future__ import annotations

import posixpath
import re
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from etcd_agent import (
    Adapted,
    Applied,
    Problem,
    Resource,
    ServiceState,
    Snapshot,
    Staged,
    View,
    attached,
    hookimpl,
    refuse_change,
    syntax,
    tables,
    templates_beside,
    units,
)

from ..common import service
from ..common.key_reader import dns_server
from ..common.versions import Program
from . import dnsmasq, model, serials

AGENT_API = ">=1,<2"
NAME = model.PLUGIN
ZONE_SYNTAX = syntax.Syntax(
    "a zone file",
    re.compile(r'(?:[ *+,./0-9:=@A-Z_a-z-]|"(?:[ !#-\[\]-~]|\\[ -~])*")+'),
    "words of letters, digits and '*+,./:=@_-', and texts in quotes",
)
UNBOUND_SYNTAX = syntax.Syntax("Unbound", re.compile(r"[+./0-9A-Z_a-z-]+"), "a name or a path")
_ZONE, _UNBOUND, _DNSMASQ = (f"{NAME}:{name}.j2" for name in ("zone", "unbound.conf", "dnsmasq.conf"))
# The check's program, the unit and its verb. CoreDNS notices new zone files by itself.
_SERVERS = {
    _UNBOUND: ("/usr/sbin/unbound-checkconf", "unbound.service", units.RELOAD),
    _DNSMASQ: ("/usr/sbin/dnsmasq", "dnsmasq.service", units.RESTART),
    _ZONE: ("/usr/sbin/nsd-checkzone", "", units.RELOAD),
}
_ZONE_FILE = re.compile(r"[^{]*/db\.\{\{\s*item\.name\s*\}\}")
_HOW_TO_LOAD = {
    _UNBOUND: "unbound.conf must include the rendered configuration (on EL it includes /etc/unbound/conf.d)",
    _DNSMASQ: "dnsmasq.conf needs a conf-dir with the directory of this file",
    _ZONE: "the server's configuration must name this file",
}


@dataclass(frozen=True, slots=True)
class Settings(service.Settings):
    """``[plugins.zones]``: the address at which the server is asked for the records."""

    server: str = ""


def _server(resource: Resource) -> str:
    sources = {template.src for template in resource.templates}
    return next((src for src in _SERVERS if src in sources), _ZONE)


def _folder(resource: Resource) -> str:
    """The folder of the zone files; "" if the resource has none."""
    return next((posixpath.dirname(each.dest) for each in resource.templates if each.src == _ZONE), "")


def settings_of(resource: Resource) -> Settings | None:
    """The settings for a resource, or None where the plugin is not attached. Raises ConfigError."""
    table = attached(resource, NAME)
    if table is None:
        return None
    program, unit, _ = _SERVERS[_server(resource)]
    settings = Settings(
        **service.take(table, program, unit, model.LEVELS),
        server=table.take("server", tables.optional(dns_server), ""),
    )
    table.finish()
    return settings


agent_register_templates = templates_beside(
    __file__,
    NAME,
    {"zone.j2": ZONE_SYNTAX, "unbound.conf.j2": UNBOUND_SYNTAX, "dnsmasq.conf.j2": dnsmasq.SYNTAX},
)


@hookimpl
def agent_check_settings(resource: Resource) -> Problem | None:
    if settings_of(resource) is None:
        return None
    for template in resource.templates:
        if template.src == _ZONE and not (
            template.for_each == "/zones/*" and _ZONE_FILE.fullmatch(template.dest)
        ):
            return Problem('expected for_each = "/zones/*" and dest = "DIRECTORY/db.{{ item.name }}"', _ZONE)
        if template.src == _UNBOUND and not _folder(resource):
            return Problem(f"it names the files of {_ZONE}; add that template", _UNBOUND)
        if template.src == _DNSMASQ and (_folder(resource) or _server(resource) != _DNSMASQ):
            return Problem("a resource is for one server; move the other templates to another one", _DNSMASQ)
    return None


@hookimpl
def agent_register_functions(register: Callable[[str, Callable[..., Any]], None], resource: Resource) -> None:
    if settings := settings_of(resource):
        program = Program("dnsmasq", settings.program if _server(resource) == _DNSMASQ else "")
        register("zones_has_wildcards", lambda view: program.has("2.86"))
        register("zones_to_resolve", model.to_resolve)
        register("zones_names", model.names)
        register("zones_zone", model.zone)
        register("zones_dnsmasq", dnsmasq.zone)
        register("zones_long_text", lambda view, record: dnsmasq.long_text(record))
        register("zones_cname_targets", dnsmasq.cname_targets)
        register("zones_placeholders", dnsmasq.placeholders)
        register("zones_file", lambda view, name: f"{_folder(resource)}/db.{name}")
        register("zones_extra", lambda view: model.extra(view).at)


@hookimpl
def agent_adapt(
    resource: Resource, files: Mapping[str, bytes], previous: Mapping[str, bytes], snapshot: Snapshot
) -> Adapted | None:
    """Increase the serial number in each changed DNS zone file.

    If a zone's keys set the serial themselves, a change without a new serial is refused instead. Nothing is
    done for Unbound and dnsmasq, which ignore serials.
    """
    if settings_of(resource) is None or _server(resource) != _ZONE:
        return None
    view, contents = View(resource, snapshot), {}
    for name in model.names(view):
        dest = f"{_folder(resource)}/db.{name}"
        if dest not in files or dest not in previous:
            continue
        if not model.has_serial(view, name):
            contents[dest] = serials.counted(files[dest], previous[dest])
        elif serials.lacks_new_serial(files[dest], previous[dest]):
            refuse_change(
                f"/zones/{name}: servers ignore a changed zone with the same serial; raise the serial, or "
                "delete it, so that the agent counts it"
            )
    return Adapted(contents, own_parts={dest: files[dest] for dest in contents})


@hookimpl
def agent_restore(resource: Resource, saved: bytes, present: bytes) -> bytes | None:
    """For a rollback, return the ``saved`` zone file with a serial number above that of the ``present`` one.

    Secondary servers may already have the newer zone. Returns None unless the agent has chosen the present
    serial.
    """
    is_counted = settings_of(resource) is not None and serials.is_counted(present)
    return serials.counted(saved, present) if is_counted else None


@hookimpl
def agent_validate(resource: Resource, staged: Staged) -> Problem | None:
    settings = settings_of(resource)
    if settings is None:
        return None
    start = f"{_folder(resource)}/db."
    zones = {file.dest.removeprefix(start): file for file in staged.files if file.dest.startswith(start)}
    with tempfile.TemporaryDirectory(prefix="zones-check-") as folder:
        arguments = [["--test", "-C", file.path] for file in service.files_of(resource, staged, _DNSMASQ)]
        for file in service.files_of(resource, staged, _UNBOUND):
            # unbound-checkconf loads the zone files, so it gets a copy that names the staged ones.
            text = Path(file.path).read_text(encoding="utf-8")
            for zone in zones.values():
                text = text.replace(f'"{zone.dest}"', f'"{zone.path}"')
            copy = Path(folder, str(len(arguments)))
            copy.write_text(f'{text}server:\n chroot: ""\n username: ""\n directory: "{folder}"\n', "utf-8")
            arguments.append([str(copy)])
        if _server(resource) == _ZONE:
            arguments = [[name, file.path] for name, file in zones.items() if file.changed]
        for each in arguments:
            if problem := service.check(resource, staged, (settings.program, *each), "error:| at line "):
                return problem
    return None


@hookimpl
def agent_observe(resource: Resource) -> list[ServiceState]:
    return service.observe(settings_of(resource), resource)


@hookimpl
def agent_reload(resource: Resource, applied: Applied) -> str | None:
    return service.reload(settings_of(resource), resource, applied, _SERVERS[_server(resource)][2])


@hookimpl
def agent_health(resource: Resource, applied: Applied) -> Problem | None:
    """The server answers with the records of the files."""
    settings = settings_of(resource)
    if settings is None or not settings.server:
        return None
    from . import answers  # slow to import

    for path in filter(Path.exists, map(Path, applied.files)):
        text = path.read_text("utf-8", "replace")
        if reason := answers.problem(settings.server, text, resource.health.timeout_s):
            remedy = _HOW_TO_LOAD[_server(resource)]
            return Problem(f"{settings.server} does not serve it: {reason}; {remedy}", str(path))
    return None
