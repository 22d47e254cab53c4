"""nginx: sites and proxies for TCP and UDP from keys, checked as a whole, reloaded, and verified.

Attach it with a table ``[plugins.nginx]`` in a resource file and use its template ``src =
"nginx:http.conf.j2"``. README.md is the manual. The plugin saves no state: after a crash, the files and /proc
have all that it needs.
"""

from __future__ import annotations

import http.client
import os
import signal
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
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
    Resource,
    ServiceAccess,
    ServiceState,
    Snapshot,
    Staged,
    Target,
    Use,
    View,
    attached,
    hookimpl,
    idle,
    rehearsing,
    surroundings,
    syntax,
    tables,
    templates_beside,
)

from ..common import (
    certificates,
    key_reader,
    parts,
    processes,
    registered,
    undefined,
    upstreams,
    web_service,
)
from . import (
    access,
    adoption,
    blocks,
    check,
    fields,
    in_container,
    inclusion,
    instance_health,
    model,
    names,
    process,
    references,
    rejections,
    site_checks,
    sites,
    stream,
    upstream_health,
    whole_files,
)
from .configuration import Configuration
from .invocation import Invocation
from .targets import targets_in

AGENT_API = ">=1,<2"
NAME = fields.PLUGIN
MARKER_PATH = "/etcd-py-agent/marker"


@dataclass(frozen=True, slots=True)
class Settings(web_service.Settings):
    """``[plugins.nginx]``: the program and its files. ``marker`` "" serves and checks no marker."""

    conf: str
    prefix: str
    marker: str
    caches: str
    logs: str


class _OtherMarker(Problem):
    """nginx answers, but not with the marker of the files on disk."""


def settings_of(resource: Resource) -> Settings | None:
    """The settings for a resource, or None where the plugin is not attached. Raises ConfigError."""
    table = attached(resource, NAME)
    if table is None:
        return None
    settings = Settings(
        **web_service.take(table, resource, fields.BINARY, process.DEFAULT_PID_FILE, fields.LEVELS),
        conf=table.take("conf", tables.absolute_path, "/etc/nginx/nginx.conf"),
        prefix=table.take("prefix", web_service.OPTIONAL_PATH, ""),
        marker=table.take("marker", tables.optional(_marker_address), ""),
        caches=table.take("caches", web_service.OPTIONAL_PATH, ""),
        logs=table.take("logs", web_service.OPTIONAL_PATH, ""),
    )
    table.finish()
    return settings


def _marker_address(value: Any) -> str:
    address = key_reader.listen(tables.string(value))
    if not address.startswith("127.") or ":" not in address:
        raise ValueError(f'expected a loopback address with a port, such as "127.0.0.1:8008", not {value!r}')
    return address


agent_register_templates = templates_beside(
    __file__,
    NAME,
    {"http.conf.j2": syntax.NGINX, "rows.inc": syntax.NGINX, certificates.TEMPLATE: certificates.PEM},
)


@hookimpl
def agent_register_functions(register: Callable[[str, Callable[..., Any]], None], resource: Resource) -> None:
    if resource.settings(NAME) is not None:
        register("nginx", model.build)
        register("nginx_stream", stream.build)
        register("nginx_servers", blocks.included_servers)
        register("certificate", certificates.pem)


@hookimpl
def agent_check_settings(resource: Resource) -> Problem | None:
    settings_of(resource)
    return certificates.exposed(resource, NAME)


@hookimpl
def agent_urgent_keys(resource: Resource) -> list[str] | None:
    return registered.urgent_keys(resource, NAME, (f"{top}/*/servers" for top in fields.FOLDERS.values()))


@hookimpl
def agent_parts(resource: Resource) -> list[PartPattern] | None:
    """Name each upstream, stream, site and certificate."""
    kinds = {"/upstreams": "upstream", "/streams": "stream upstream", "/servers": "site"}
    return parts.of_proxy(resource, NAME, kinds, services="upstream")


@hookimpl
def agent_adopt(
    resource: Resource,
    keys: View,
    generated: Collection[str],
    addresses: bool = False,
    checked: Collection[str] | None = None,
) -> Adoption | None:
    settings = settings_of(resource)
    if settings is None:
        return None
    return adoption.propose(_nginx(settings), keys, generated, addresses=addresses, checked=checked)


@hookimpl
def agent_attach(resource: Resource) -> Adoption | None:
    settings = settings_of(resource)
    if settings is None:
        return None
    propose = adoption.propose_for_whole_files if resource.has_whole_files else adoption.propose_guards
    return propose(_nginx(settings), resource)


@hookimpl
def agent_adapt(
    resource: Resource,
    files: Mapping[str, bytes],
    previous: Mapping[str, bytes],
    snapshot: Snapshot = undefined.NO_KEYS,
) -> Adapted | None:
    """Define the upstreams that only sites name, resolve host names, and leave broken instances out."""
    settings = settings_of(resource)
    if settings is None or resource.has_whole_files:
        return None
    view, configuration = View(resource, snapshot), inclusion.around(settings.conf, files)
    resolved = references.adapt(view, configuration, files, previous)
    checked = instance_health.adapt(view, snapshot, settings.conf, {**files, **resolved.files}, previous)
    adapted, warnings = {**resolved.files, **checked.files}, [*resolved.warnings, *checked.warnings]
    if settings.check and configuration:
        warnings += (each.message for each in inclusion.unread(configuration, files))
        if all(previous.get(dest) == each for dest, each in {**files, **adapted}.items()):
            warnings += _unloaded_edits(
                settings, inclusion.including(configuration, files)
            )  # otherwise a reload follows
    return Adapted(adapted, tuple(warnings))


def _unloaded_edits(settings: Settings, including: Sequence[str]) -> list[str]:
    """Warn of sites that nginx has not loaded. A reload could put an unfinished edit into force."""
    try:
        outdated = _nginx(settings).observe(including).outdated if including else ""
    except process.HiddenError:
        return []
    doubt = "so it may run without the include of the agent's file; reload nginx when your edit is finished"
    return [f"nginx has not loaded an edit ({outdated}), {doubt}"] if outdated else []


@hookimpl
def agent_validate(resource: Resource, staged: Staged) -> Problem | None:
    """Check the staged files.

    nginx tests a copy of the whole configuration with the staged files, and says which it has read.
    """
    settings = settings_of(resource)
    if settings is None or not settings.check:
        return None
    try:
        if container := surroundings.container():
            in_container.check(container, settings.conf, resource, staged)
        elif not resource.reload.container:
            run = check.check_whole_files if resource.has_whole_files else check.check
            run(settings.conf, _invocation(resource, settings), staged, resource.check.timeout_s)
        if resource.has_whole_files and (container or not resource.reload.container):
            site_checks.check_sites(settings.conf, staged)
    except CheckError as error:
        return Problem(str(error))
    return None


def _invocation(resource: Resource, settings: Settings) -> Invocation:
    """Return how the running master was started. The settings that the resource gives have priority."""
    configured, nginx = Invocation(settings.binary, settings.prefix), _nginx(settings)
    try:
        master = nginx.master()
    except process.HiddenError:
        return configured
    if master is None or not nginx.is_genuine(master, configured):
        return configured
    running = nginx.invocation(master)
    binary = settings.binary if "binary" in (resource.settings(NAME) or {}) else running.binary
    return replace(running, binary=binary, prefix=settings.prefix or running.prefix)


@hookimpl
def agent_targets(resource: Resource, files: Mapping[str, bytes], snapshot: Snapshot) -> list[Target] | None:
    """Name the upstreams that the files give servers to."""
    settings = settings_of(resource)
    return None if settings is None else list(targets_in(View(resource, snapshot), settings.conf, files))


@hookimpl
def agent_probe(
    resource: Resource,
    targets: Sequence[Target],
    in_use: Mapping[str, Target] | None = None,
    planned: Mapping[str, Target] | None = None,
) -> list[Probe] | None:
    """Try the servers of the upstreams."""
    own = [target for target in targets if target.plugin == NAME]
    settings = settings_of(resource)
    if not own or resource.probe is None or settings is None:
        return None
    trial = rejections.Trial(lambda: _invocation(resource, settings).binary, resource.probe.timeout_s)
    found = upstreams.probe(own, resource.probe.timeout_s, in_use, trial.review, planned)
    return list(map(trial.with_warning, found, own))


@hookimpl
def agent_sites(
    resource: Resource, files: Mapping[str, bytes], removed: Collection[str]
) -> rehearsing.Sites | None:
    settings = settings_of(resource)
    if settings is None:
        return None
    invocation = None if resource.reload.container else partial(_invocation, resource, settings)
    return sites.describe(Configuration.shared(settings.conf, files, removed), invocation)


@hookimpl
def agent_access(
    resource: Resource, files: Mapping[str, bytes], removed: Collection[str]
) -> ServiceAccess | None:
    settings = settings_of(resource)
    if settings is None or resource.reload.container:
        return None
    invocation = _invocation(resource, settings)
    if not os.path.exists(invocation.binary):
        return None
    # The settings count before any key has brought them into a file.
    planned = list(web_service.destinations(resource, NAME))
    planned += (Access(Use.BIND, port, "plugins.nginx.marker") for port in web_service.ports(settings.marker))
    planned += web_service.path_access(Use.STORE, settings.caches, "plugins.nginx.caches")
    return access.of_service(Configuration.shared(settings.conf, files, removed), invocation, *planned)


@hookimpl
def agent_observe(resource: Resource, applied: Applied) -> ServiceState | None:
    settings = settings_of(resource)
    if settings is None:
        return None
    # At the end of a pass, so that the other files of the resource have been applied.
    if settings.check and not applied.changed and not resource.has_whole_files:
        inclusion.require_loadable(settings.conf, inclusion.on_disk(applied.files))
    # Only a file that the agent would have repaired is known to have the agent's content.
    files = applied.files if resource.drift == "repair" and not applied.changed else ()
    if container := surroundings.container():  # No reload reaches a file whose mount was replaced.
        files = tuple(dest for dest in files if not container.replaced_mount(dest))
    try:
        # `adopt` replaces links by copies with their targets' time, and these need no reload.
        state = _nginx(settings).observe(
            files, os.path.getmtime if resource.has_whole_files else os.path.getctime
        )
    except process.HiddenError:
        if not settings.marker:
            raise
        state = ServiceState("nginx", Activity.STARTING, detail=f"nothing answers on {settings.marker}")
    if resource.reload.container and state.activity is Activity.STOPPED:
        return None  # The container's own state says why.
    state = replace(state, is_required=settings.require_running)
    if state.pid or not settings.marker or not resource.reload.configured:
        return state
    # The process is hidden or in a container, but the marker tells what it serves.
    expected = _expected_marker(applied)
    problem = _marker_problem(settings.marker, expected, resource.health.timeout_s) if expected else None
    if expected is None or (problem is not None and not isinstance(problem, _OtherMarker)):
        return state
    return ServiceState("nginx", Activity.RUNNING, outdated=problem.message if problem else "")


@hookimpl
def agent_reload(resource: Resource, applied: Applied) -> str | None:
    """Signal the master itself: ``nginx -s reload`` would need its pid file."""
    settings = settings_of(resource)
    if settings is None or resource.reload.configured:
        return None
    master = _nginx(settings).master()
    if master is None:
        return "nginx is not running, so it is not reloaded"
    processes.send(master, signal.SIGHUP, "nginx's master")
    return f"nginx reloaded ({len(applied.changed)} files changed)"


def _nginx(settings: Settings) -> process.Nginx:
    return process.Nginx(settings.binary, settings.conf, settings.pid)


@hookimpl
def agent_health(resource: Resource, applied: Applied) -> Problem | list[Problem] | None:
    """The workers accept connections and serve the configuration on disk, and the upstreams answer."""
    settings = settings_of(resource)
    if settings is None:
        return None
    workers: list[int] = []
    try:
        master = _nginx(settings).master()
    except process.HiddenError as error:
        if not settings.marker:
            return Problem(str(error))
    else:
        if master is None:
            return Problem("nginx does not run", settings.pid) if settings.require_running else None
        if not (workers := [worker.pid for worker in process.workers(master) if not worker.leaving]):
            return Problem("nginx has no worker that accepts connections")
    if resource.has_whole_files:
        configuration = Configuration.shared(settings.conf)
        closed = whole_files.unreadable_files(configuration, applied, workers[0]) if workers else ()
        return [*rehearsing.problems(resource, applied, sites.describe(configuration, None)), *closed] or None
    expected = _expected_marker(applied) if settings.marker else None
    timeout_s = resource.health.timeout_s
    if expected and (problem := _marker_problem(settings.marker, expected, timeout_s)):
        return problem
    return upstream_health.problems(resource, settings.conf, applied) or None


def _expected_marker(applied: Applied) -> str | None:
    for path in applied.files:
        try:
            with open(path, encoding="utf-8", errors="replace") as file:
                match = names.MARKER.search(file.read())
        except FileNotFoundError:
            continue
        if match:
            return match.group(1)
    return None


def _marker_problem(address: str, expected: str, timeout_s: float) -> Problem | None:
    host, _, port = address.rpartition(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=timeout_s)
    try:
        with idle():
            connection.sock = surroundings.network().connect(host, int(port), timeout_s)
            connection.request("GET", MARKER_PATH, headers={"Connection": "close"})
            answer = connection.getresponse()
            served = answer.read(64).decode("ascii", "replace").strip()
    except (OSError, http.client.HTTPException) as error:
        return Problem(f"the marker is not served: {type(error).__name__}", address)
    finally:
        connection.close()
    if answer.status != 200 or served != expected:
        return _OtherMarker("nginx serves another configuration than the one on disk", address)
    return None
