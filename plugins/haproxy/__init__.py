"""HAProxy: backends, servers and frontends from keys, checked as a whole and verified in the running process.

Changes of servers go through the runtime socket where that is enough; others need a reload. Attach the plugin
with a table ``[plugins.haproxy]`` in a resource file and use its template ``src = "haproxy:haproxy.cfg.j2"``.
README.md is the manual. The plugin saves no state: the file on disk and the running process have all of it.
"""

from __future__ import annotations

import os
import signal
import tempfile
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

from etcd_agent import (
    Access,
    Activity,
    Adapted,
    Adoption,
    Applied,
    CheckError,
    PartPattern,
    Probe,
    Problem,
    ReloadError,
    Resource,
    ServiceAccess,
    ServiceState,
    Snapshot,
    Staged,
    Target,
    Use,
    View,
    attached,
    commands,
    hookimpl,
    procfs,
    rehearsing,
    surroundings,
    syntax,
    tables,
    templates_beside,
)

from ..common import (
    certificates,
    parts,
    processes,
    registered,
    undefined,
    upstreams,
    web_service,
)
from ..common.versions import Program
from . import (
    access,
    adoption,
    check,
    clusters,
    conditions,
    control,
    fields,
    in_container,
    inherited,
    model,
    old_leaders,
    references,
    runtime,
    sites,
    traffic_health,
)
from .targets import probe, targets_in

AGENT_API = ">=1,<2"
NAME = fields.PLUGIN
_OTHER_CONFIGURATION = "haproxy serves another configuration than the one on disk"


@dataclass(frozen=True, slots=True)
class Settings(web_service.Settings):
    """``[plugins.haproxy]``: the program, its files and its sockets."""

    conf: tuple[str, ...]
    socket: str
    master_socket: str
    maps: str
    runtime: bool
    inherit_defaults: bool = True


def settings_of(resource: Resource) -> Settings | None:
    """The settings for a resource, or None where the plugin is not attached. Raises ConfigError."""
    table = attached(resource, NAME)
    if table is None:
        return None
    conf: tuple[str, ...] = table.take("conf", _paths, ("/etc/haproxy/haproxy.cfg",))
    socket: str | None = table.take("socket", web_service.OPTIONAL_PATH, None)
    if resource.reload.container:  # The paths in its files are not those of the host.
        socket = socket or ""
    settings = Settings(
        **web_service.take(table, resource, fields.BINARY, "/run/haproxy.pid", fields.LEVELS),
        conf=conf,
        socket=check.stats_socket(conf) if socket is None else socket,
        master_socket=table.take("master_socket", web_service.OPTIONAL_PATH, ""),
        maps=table.take("maps", web_service.OPTIONAL_PATH, ""),
        runtime=table.take("runtime", tables.boolean, True),
        inherit_defaults=table.take("inherit_defaults", tables.boolean, True),
    )
    table.finish()
    return settings


def _paths(value: Any) -> tuple[str, ...]:
    paths = (value,) if isinstance(value, str) else tables.strings(value)
    if not paths:
        raise ValueError("expected at least one file or directory")
    return tuple(tables.absolute_path(path) for path in paths)


agent_register_templates = templates_beside(
    __file__,
    NAME,
    {"haproxy.cfg.j2": syntax.HAPROXY, "map.j2": syntax.HAPROXY, certificates.TEMPLATE: certificates.PEM},
)


@hookimpl
def agent_register_functions(register: Callable[[str, Callable[..., Any]], None], resource: Resource) -> None:
    if resource.settings(NAME) is not None:
        register("haproxy", model.build)
        register("haproxy_map", model.map_entries)
        register("certificate", certificates.pem)


@hookimpl
def agent_check_settings(resource: Resource) -> Problem | None:
    settings = settings_of(resource)
    if settings and settings.master_socket and (lack := Program("HAProxy", settings.binary).lacks("1.9")):
        return Problem(
            f"plugins.haproxy.master_socket {lack}; without the setting it is reloaded by a signal"
        )
    return certificates.exposed(resource, NAME)


@hookimpl
def agent_urgent_keys(resource: Resource, keys: View) -> list[str] | None:
    """Name the registrations, their drains, and Patroni's keys of each cluster that a backend follows."""
    patterns = registered.urgent_keys(resource, NAME, ["/backends/*/servers"])
    return None if patterns is None else [*patterns, *clusters.urgent_keys(keys)]


@hookimpl
def agent_parts(resource: Resource) -> list[PartPattern] | None:
    """Name each backend, frontend, map and certificate."""
    kinds = {"/backends": "backend", "/frontends": "frontend", "/maps": "map"}
    return parts.of_proxy(resource, NAME, kinds, services="backend")


@hookimpl
def agent_attach(resource: Resource) -> Adoption | None:
    settings = settings_of(resource)
    return adoption.propose_guards(resource, settings.conf) if settings else None


@hookimpl
def agent_adapt(
    resource: Resource,
    files: Mapping[str, bytes],
    previous: Mapping[str, bytes],
    snapshot: Snapshot = undefined.NO_KEYS,
) -> Adapted | None:
    """Adapt the files to missing backends, missing leaders and unresolved names.

    Neither a backend without keys nor a host name that does not resolve may stop the other servers.
    """
    settings = settings_of(resource)
    if settings is None or resource.has_whole_files:
        return None
    view = View(resource, snapshot)
    kept = clusters.with_last_leaders(files, previous)
    files = {**files, **kept}
    shortened = inherited.without_fallbacks(view, settings.conf, files) if settings.inherit_defaults else {}
    losses = inherited.losses(files, shortened, previous)
    adapted = references.adapt(resource, settings.conf, {**files, **shortened}, previous)
    return Adapted({**kept, **shortened, **adapted.files}, (*adapted.warnings, *losses))


@hookimpl
def agent_validate(resource: Resource, staged: Staged) -> Problem | None:
    """``haproxy -c`` over all its files, with the staged files instead of those that they replace."""
    settings = settings_of(resource)
    if settings is None or not settings.check:
        return None
    if resource.reload.container:
        check.files(settings.conf, staged)
        container = surroundings.container()
        return in_container.validate(container, resource, staged) if container else None
    if settings.runtime and settings.socket and not resource.reload.configured and check.is_failover(staged):
        return None  # HAProxy will read no file, and a mistake in another file must not stop a failover.
    try:
        data = check.whole_data_files(staged) if resource.has_whole_files else check.data_files(staged)
        with tempfile.TemporaryDirectory(
            prefix="haproxy-check-", dir=os.path.dirname(staged.directory)
        ) as own:
            files = check.with_staged_data(check.files(settings.conf, staged), data, own)
            command = (
                settings.binary,
                "-c",
                *(word for path in files.values() for word in ("-f", path)),
            )
            result = commands.run(command, timeout_s=resource.check.timeout_s)
    except CheckError as error:
        return Problem(str(error))
    except OSError as error:
        return Problem(f"haproxy's files cannot be prepared for haproxy -c: {error}")
    if not result.ok and resource.has_whole_files:  # The copy has no variables, and misses relative paths.
        contents = {file.dest: Path(file.path).read_bytes() for file in staged.files if file.changed}
        program = sites.program(_files(resource, settings, contents, staged.removed))
        result = rehearsing.check(program, staged, resource.check.timeout_s) or result
    if result.ok:
        return None
    reason = web_service.complaint(control.ALERT, result, command, resource.check.timeout_s)
    for real, path in {**data, **files}.items():
        reason = reason.replace(path, real)
    return Problem(f"haproxy -c: {reason}")


@hookimpl
def agent_targets(resource: Resource, files: Mapping[str, bytes], snapshot: Snapshot) -> list[Target] | None:
    """Name the backends that the files give servers to, and with ``probe.compare`` their frontends."""
    settings = settings_of(resource)
    if settings is None:
        return None
    active = _environment(resource, settings).active if resource.has_whole_files else str
    return list(targets_in(View(resource, snapshot), settings.conf, files, active))


@hookimpl
def agent_sites(
    resource: Resource, files: Mapping[str, bytes], removed: Collection[str]
) -> rehearsing.Sites | None:
    settings = settings_of(resource)
    if settings is None:
        return None
    return sites.describe(_files(resource, settings, files, removed), can_start=not resource.reload.container)


def _files(
    resource: Resource, settings: Settings, contents: Mapping[str, bytes], removed: Collection[str]
) -> sites.Files:
    return sites.Files(settings.conf, contents, removed, _environment(resource, settings))


def _environment(resource: Resource, settings: Settings) -> conditions.Environment:
    return conditions.Environment(
        settings.binary, lambda: None if resource.reload.container else control.master_pid(settings.pid)
    )


@hookimpl
def agent_probe(
    resource: Resource,
    targets: Sequence[Target],
    in_use: Mapping[str, Target] | None = None,
    planned: Mapping[str, Target] | None = None,
) -> list[Probe] | None:
    """Try the servers of the backends, and the routes of the frontends."""
    own = [target for target in targets if target.plugin == NAME]
    return probe(own, resource.probe.timeout_s, in_use, planned) if own and resource.probe else None


@hookimpl
def agent_access(
    resource: Resource, files: Mapping[str, bytes], removed: Collection[str]
) -> ServiceAccess | None:
    settings = settings_of(resource)
    if settings is None or resource.reload.container:
        return None
    found = (
        *access.accesses(settings.conf, files, removed),
        *web_service.destinations(resource, NAME),
        Access(Use.PID_FILE, settings.pid, "plugins.haproxy.pid"),
    )
    return ServiceAccess(settings.binary, found)


@hookimpl
def agent_observe(resource: Resource, applied: Applied) -> ServiceState | None:
    """The worker that answers on the socket shows the marker of each file that it has read."""
    settings = settings_of(resource)
    if settings is not None and (container := surroundings.container()):
        return in_container.observe(container)
    if settings is not None and (master := _master_without_socket(resource, settings)):
        return in_container.state_of(master, control.new_errors(settings.master_socket, master))
    if settings is None or not settings.socket:
        return None
    marked = _marked(applied)
    variables = [want.variable for want in marked] or ["NONE"]
    seen = [process for name in variables if (process := control.look(settings.socket, name))]
    master = control.master_pid(settings.pid, seen[0].pid if seen else 0) or 0
    is_busy = bool(master) and procfs.is_busy_with(master, signal.SIGUSR2)
    errors = control.new_errors(settings.master_socket, master)
    if len(seen) == len(variables):
        is_current = all(each.structure == want.structure for each, want in zip(seen, marked, strict=False))
        # Servers in marked files may change through the socket, without a new worker.
        needs_new_worker = not marked or not (resource.reload.configured or _others_unchanged(applied))
        workers = frozenset({str(seen[0].pid)}) if needs_new_worker else None
        outdated = "" if is_current else _why_outdated(seen[0].pid, applied)
        if control.listeners(settings.socket) > 1:
            outdated = "an older process of haproxy still accepts connections"
        servers = (line for want in marked for line in runtime.differences(want.servers, seen[0].servers))
        return ServiceState(
            NAME,
            Activity.RUNNING,
            master,
            workers=workers,
            outdated=outdated,
            is_reloading=is_busy,
            drift=next(servers, ""),
            new_errors=errors,
        )
    if master and any(procfs.name(each).startswith(NAME) for each in procfs.children(master)):
        outdated = f"it does not answer on {settings.socket}"  # as between its old and its new worker
        return ServiceState(
            NAME, Activity.RUNNING, master, outdated=outdated, is_reloading=is_busy, new_errors=errors
        )
    titles = {pid: procfs.title(pid) for pid in processes.named(NAME)}
    starting = (pid for pid, title in titles.items() if any(path in title for path in settings.conf))
    return processes.not_running(
        NAME,
        (master, *starting),
        f"nothing answers on {settings.socket}",
        is_required=settings.require_running,
    )


@hookimpl
def agent_reload(resource: Resource, applied: Applied) -> str | None:
    """Use the socket if only weights, states and addresses differ; otherwise reload."""
    settings = settings_of(resource)
    if settings and not resource.reload.configured and _master_without_socket(resource, settings):
        control.reload(settings.master_socket, settings.pid)
        return f"haproxy reloaded ({len(applied.changed)} files changed)"
    if settings is None or not settings.socket:
        return None
    marked = _marked(applied)
    old_leaders.disconnect(marked, settings.socket, settings.master_socket)
    if resource.reload.configured:
        return None
    before = control.look(settings.socket, marked[0].variable if marked else "NONE")
    if before is None:
        if control.master_pid(settings.pid) is None:
            return "haproxy is not running, so it is not reloaded"
        raise ReloadError(
            f"haproxy runs, but does not answer on {settings.socket}; it needs a line 'stats socket PATH "
            "level admin' in its section global"
        )
    if settings.runtime and _others_unchanged(applied) and marked:
        done = _through_socket(settings, marked)
        if done is not None:
            return done
    control.reload(settings.master_socket, settings.pid, before.pid)
    return f"haproxy reloaded ({len(applied.changed)} files changed)"


@hookimpl
def agent_health(resource: Resource, applied: Applied) -> Problem | list[Problem] | None:
    """Check that the process has the files on disk and their servers, and that what worked still works."""
    settings = settings_of(resource)
    if settings is not None and resource.has_whole_files:
        described = sites.describe(_files(resource, settings, {}, ()), can_start=False)
        of_sites = rehearsing.problems(resource, applied, described)
        return of_sites or traffic_health.problems(resource, settings.socket, applied) or None
    if settings is None or not (settings.socket or resource.is_confd):
        return None
    for want in _marked(applied):
        if control.look(settings.socket, want.variable) is None:
            if control.master_pid(settings.pid) is not None:
                return Problem("haproxy runs, but does not answer", settings.socket)
            return Problem("haproxy does not run", settings.pid) if settings.require_running else None
        if reason := _differs(settings, want):
            return Problem(reason, settings.socket)
    if not upstreams.compares(resource):
        return None
    return traffic_health.problems(resource, settings.socket, applied) or None


def _master_without_socket(resource: Resource, settings: Settings) -> int:
    """Return the master, if whole files have no stats socket that answers; a commit may add or remove it."""
    if not resource.has_whole_files or resource.reload.container or control.look(settings.socket, "NONE"):
        return 0
    master = control.master_pid(settings.pid) or 0
    return master if master and procfs.children(master) else 0


def _why_outdated(pid: int, applied: Applied) -> str:
    """Explain why the process has other files, with the remedy if its command line lacks one."""
    given = {os.path.realpath(path) for option, path in pairwise(procfs.title(pid).split()) if option == "-f"}
    for path in filter(_read, applied.files):
        folder = os.path.dirname(path)
        if given and given.isdisjoint(map(os.path.realpath, (path, folder))):
            return (
                f"{_OTHER_CONFIGURATION}: add `-f {folder}` to its command line (in /etc/default/haproxy or "
                "/etc/sysconfig/haproxy), restart it, and run `etcd-py-agent apply --force RESOURCE`"
            )
    return _OTHER_CONFIGURATION


def _marked(applied: Applied) -> list[runtime.Wanted]:
    """The contents of those files of the resource that this plugin wrote."""
    return [want for path in applied.files if (want := _read(path)) is not None]


def _others_unchanged(applied: Applied) -> bool:
    """Whether the plugin can read back every changed file."""
    return all(_read(path) is not None for path in applied.changed)


def _read(path: str) -> runtime.Wanted | None:
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return runtime.wanted(file.read())
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ReloadError(f"{path}: cannot be read: {error.strerror}") from error


def _through_socket(settings: Settings, marked: list[runtime.Wanted]) -> str | None:
    """Change the servers of the running process; None if that is not enough or had no effect."""
    changed = 0
    for want in marked:
        process = control.look(settings.socket, want.variable)
        if process is None or process.structure != want.structure:
            return None
        needed = runtime.commands(want.servers, process.servers)
        try:
            control.change(settings.socket, needed)
        except OSError:
            return None  # the following reload reports the problem if it persists
        if _differs(settings, want):
            return None
        changed += len(needed)
    return f"haproxy changed through its socket, without a reload ({changed} commands)"


def _differs(settings: Settings, want: runtime.Wanted) -> str | None:
    """How the running process differs from the file, or None."""
    process = control.look(settings.socket, want.variable)
    if process is None:
        return "haproxy does not answer"
    if process.structure != want.structure:
        return _OTHER_CONFIGURATION
    found = runtime.differences(want.servers, process.servers)
    return f"a server is not as the file says: {found[0]}" if found else None
