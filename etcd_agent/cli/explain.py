"""``etcd-py-agent explain KEY``: the resources, templates and hosts that read a key.

A template can compute the names of its keys, and a plugin reads them in Python. So the text of a template is
not searched: it is rendered with the key as it is, changed and deleted, and it reads the key if the results
differ. The value is never printed, because it may be a secret of another host.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from itertools import islice

import click

from etcd_agent.apply.applier import ResourceApplier, snapshot_with
from etcd_agent.cli.support import CHANGES, LoadConfig, complete_key, store_of, unread
from etcd_agent.cli.terminal import counted, echo, json_option, progress
from etcd_agent.daemon import logs
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import AgentError, ConfigError, SealedValueError, StoreError, printable
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.render.sealed import Opener
from etcd_agent.store.follower import Store
from etcd_agent.store.keyspace import View, in_subtree
from etcd_agent.store.layers import with_readable_layers
from etcd_client import EtcdError, PermissionDenied
from etcd_common.display.streams import styled
from etcd_fleet.commands.fleet import read_reports
from etcd_fleet.protocol.reports import HostReports
from etcd_fleet.views.hosts import table

_MOST_FILES, _MOST_KEYS = 5, 50
_VERBS = {True: ("reads it", "green"), False: ("ignores it", None), None: ("unknown", "yellow")}


@dataclass(frozen=True, slots=True)
class TemplateUse:
    """Whether one template reads the key.

    ``reads`` is None if it is unknown: the template fails now with ``error``, or has no keys to try.

    ``files`` are the destinations that depend on the key; the template's ``dest`` if that is not known.
    """

    src: str
    reads: bool | None
    files: Sequence[str]
    error: str | None = None


@dataclass(frozen=True, slots=True)
class ResourceUse:
    """How one resource uses the key.

    ``follows`` are those of the resource's absolute ``keys`` that meet the key.

    ``trigger`` is the absolute key whose put applies the resource, if it has one. ``layers``: for each key
    that templates see there, the layers that have it; the last one gives the value.
    """

    name: str
    source: str
    follows: Sequence[str]
    trigger: str | None
    templates: Sequence[TemplateUse]
    layers: Mapping[str, Sequence[str]]


@dataclass(frozen=True, slots=True)
class HostUse:
    """A resource of a host, as the host has reported it."""

    host: str
    alive: bool
    resource: str
    state: str
    revision: int | None


@dataclass(frozen=True, slots=True)
class Explanation:
    """``stored`` counts the key and those below it, and ``revision`` is that of the newest of them.

    ``stored`` is None without the permission to read them. ``hosts_note`` says why ``hosts`` is empty.
    """

    key: str
    stored: int | None
    revision: int | None
    resources: Sequence[ResourceUse]
    hosts: Sequence[HostUse]
    hosts_note: str | None


def _meeting(key: str, tops: Sequence[str]) -> list[str]:
    """The subtrees that contain the key or lie below it."""
    return [top for top in tops if in_subtree(key, top) or in_subtree(top, key)]


def _templates(
    applier: ResourceApplier, resource: Resource, snapshot: Snapshot, key: str
) -> Iterator[TemplateUse]:
    present = {name: entry.value for name, entry in snapshot.entries.items() if in_subtree(name, key)}
    # A digit at the end keeps most values valid: numbers, names and addresses with a port.
    changed = {name: value + b"1" for name, value in present.items()}
    variants = [snapshot_with(snapshot, changed or dict.fromkeys([key, f"{key}/1"], b"1"))]
    variants += [snapshot_with(snapshot, {}, present) if present else snapshot_with(snapshot, {key: b"1"})]
    empty_folder = not present and any(in_subtree(top, key) for top in resource.ranges)
    for template in resource.templates:
        alone = replace(resource, templates=(template,))
        now, *others = (_rendered(applier, alone, each) for each in (snapshot, *variants))
        if isinstance(now, str):
            fixed = any(other != now for other in others)
            yield TemplateUse(template.src, True if fixed else None, [template.dest], now)
            continue
        rendered = [other for other in others if not isinstance(other, str)]
        files = sorted({dest for other in rendered for dest, _ in other.items() ^ now.items()})
        reads = True if any(other != now for other in others) else None if empty_folder else False
        yield TemplateUse(template.src, reads, files or [template.dest])


def _layers(resource: Resource, snapshot: Snapshot, key: str) -> dict[str, list[str]]:
    """The layers of the keys that are `key` or below it in any layer, whether or not that layer has them."""
    names = View(resource, snapshot).keys() if resource.layers else []
    return {
        name: [layer for layer in resource.layers if layer + name in snapshot.entries]
        for name in names
        if name != "/" and any(in_subtree(layer + name, key) for layer in resource.layers)
    }


def _rendered(applier: ResourceApplier, resource: Resource, snapshot: Snapshot) -> dict[str, bytes] | str:
    """The contents by destination, or the error."""
    try:
        return {file.dest: file.content for file in applier.render(resource, snapshot)}
    except AgentError as error:
        return str(error)


def hosts_reading(key: str, hosts: Sequence[HostReports]) -> Iterator[HostUse]:
    """The reported resources that follow the key."""
    for host in hosts:
        for name, report in host.resources.items():
            tops = report.get("keys")
            if isinstance(tops, list) and _meeting(key, [str(top) for top in tops]):
                state = str(report.get("state", "?"))
                yield HostUse(host.name, host.about is not None, name, state, report.get("revision"))


def _revisions(store: Store, key: str) -> dict[str, int] | None:
    """The revisions of the keys in a subtree. None if the agent's user may not read it. Raises StoreError."""
    try:
        return {name: entry.mod_revision for name, entry in store.read([key]).entries.items()}
    except StoreError as error:
        if isinstance(error.__cause__, PermissionDenied):
            return None
        raise


def _explanation(config: AgentConfig, store: Store, key: str) -> Explanation:
    """Collect the resources, templates and hosts that read the key. Raises StoreError."""
    applier = applier_of(config)
    resources = []
    followed: dict[str, int] = {}
    for resource in with_readable_layers(config, store).resources:
        if follows := _meeting(key, resource.ranges):
            with progress(f"rendering {resource.name}"):
                snapshot = store.read(resource.ranges)
                with suppress(SealedValueError):  # Rendering reports it.
                    snapshot = Opener(config).opened(snapshot)
                templates = list(_templates(applier, resource, snapshot, key))
            trigger = resource.trigger and resource.prefix + resource.trigger
            layers = _layers(resource, snapshot, key)
            resources.append(ResourceUse(resource.name, resource.source, follows, trigger, templates, layers))
            followed |= {name: entry.mod_revision for name, entry in snapshot.entries.items()}
    revisions = followed if resources else _revisions(store, key)
    found = [revision for name, revision in (revisions or {}).items() if in_subtree(name, key)]
    try:
        reported = read_reports(store.client, config.report.prefix)
        note = "no host that reports to the store reads it"
        if not reported:
            note = "no host reports to the store"
    except EtcdError as error:
        reported, note = [], f"the reports cannot be read: {error}"
    hosts = list(hosts_reading(key, reported))
    return Explanation(
        key or "/",
        None if revisions is None else len(found),
        max(found, default=None),
        resources,
        hosts,
        None if hosts else note,
    )


def _lines(config: AgentConfig, found: Explanation) -> Iterator[str]:
    stored = "this agent's user may not read it" if found.stored is None else "not in the store"
    if found.stored:
        stored = f"{counted(found.stored, 'key')} in the store, changed at revision {found.revision}"
    yield styled(printable(found.key), bold=True) + f": {stored}"
    yield ""
    if not found.resources:
        yield styled(unread(config, found.key), fg="yellow")
    for resource in found.resources:
        follows = ", ".join(top or "/" for top in resource.follows)
        yield "resource " + styled(resource.name, bold=True) + f" follows {follows} ({resource.source})"
        if resource.trigger:
            yield f"  it is applied only when {resource.trigger} is put"
        for name, (*hidden, last) in islice(resource.layers.items(), _MOST_KEYS):
            instead = f", instead of {', '.join(hidden)}" if hidden else ""
            yield f"  {printable(name)} comes from {last}{instead}"
        if len(resource.layers) > _MOST_KEYS:
            yield f"  and {len(resource.layers) - _MOST_KEYS} more keys; --json lists all"
        for template in resource.templates:
            files = ", ".join(template.files[:_MOST_FILES])
            if len(template.files) > _MOST_FILES:
                files += f" and {len(template.files) - _MOST_FILES} more"
            verb, colour = _VERBS[template.reads]
            yield "  " + styled(verb.ljust(10), fg=colour) + f"  {template.src} -> {printable(files)}"
            if template.error:
                yield f"  {'':10}  it fails now: {template.error}"
    yield ""
    if not found.hosts:
        yield f"hosts: {found.hosts_note}"
        return
    rows = [
        (each.host, "yes" if each.alive else "no", each.resource, each.state, str(each.revision))
        for each in found.hosts
    ]
    yield from table([("HOST", "ALIVE", "RESOURCE", "STATE", "REVISION"), *rows])


@click.command()
@click.argument("key", shell_complete=complete_key)
@json_option
@click.pass_obj
def explain(load_config: LoadConfig, key: str, as_json: bool) -> None:
    """Show which resources, templates and hosts read a key.

    KEY is absolute, and includes the keys below it. Resources and templates are those of this host; the
    hosts are those that report to the store. The value is not shown; with layers, where it comes from is.

    Each template is rendered with the key as it is, changed, and deleted. If the results are the same, it
    "ignores" the key, at least while the other keys keep their values.

    Exit status 0: a resource of this or another host follows the key; 6: none does; 4: no store.

    \b
    Examples:
      etcd-py-agent explain /nginx/upstreams/app/servers/a
      etcd-py-agent explain /nginx --json | jq -r '.hosts[].host'
    """
    config = load_config()
    logs.set_up("warning", "text")
    if not key.startswith("/"):
        raise ConfigError(f"expected an absolute key, not {key!r}")
    with store_of(config) as store, progress("reading from the store"):
        found = _explanation(config, store, key.rstrip("/"))
    if as_json:
        click.echo(json.dumps(asdict(found), indent=1))
    else:
        echo(*_lines(config, found))
    sys.exit(0 if found.resources or found.hosts else CHANGES)
