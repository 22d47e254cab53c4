"""Loads ``conf.d/*.toml``: each file is a resource with its templates, check, reload and health.

A file with a single ``[template]`` table is a confd resource and is accepted unchanged (``confd_file``).
In other files an unknown key is refused, not ignored.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from graphlib import CycleError, TopologicalSorter
from typing import Any

from etcd_agent.config import confd_file, converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.health_table import health_settings
from etcd_agent.config.rollout_table import resource_settings
from etcd_agent.config.toml_table import Table, read_toml
from etcd_agent.disk import paths
from etcd_agent.errors import ConfigError
from etcd_agent.model.settings import (
    COPY,
    Check,
    ProbeSettings,
    Reload,
    Resource,
    Rollback,
    Rollout,
    Template,
    Wait,
)

_RESOURCE_TABLES = (
    "template",
    "resource",
    "check",
    "probe",
    "reload",
    "health",
    "rollback",
    "rollout",
    "plugins",
)


@dataclass(frozen=True, slots=True)
class ResourceDefaults:
    """The settings of agent.toml that apply to all resources."""

    prefix: str = ""
    wait: Wait = field(default_factory=Wait)
    check_timeout_s: float = 30.0
    reload_timeout_s: float = 60.0
    rollback: bool = True
    plugins: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    rollout: Rollout = field(default_factory=Rollout)
    nodes: tuple[str, ...] = ()
    reloads: Mapping[str, Reload] = field(default_factory=dict)
    host_id: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)


def load_resources(confdir: str, defaults: ResourceDefaults) -> tuple[Resource, ...]:
    """All of ``confdir/conf.d/*.toml`` in the order of their names.

    Names and destinations must not repeat.
    """
    resources: list[Resource] = []
    owners: dict[str, str] = {}
    for path in _files(f"{confdir}/conf.d"):
        resource = load_resource(path, defaults)
        if any(other.name == resource.name for other in resources):
            raise ConfigError(f"{path}: the resource name {resource.name!r} is taken by another file")
        for template in resource.templates:
            real = paths.real(template.dest)
            if real in owners:
                raise ConfigError(f"{path}: {template.dest} is already written by {owners[real]}")
            owners[real] = path
        resources.append(resource)
    _check_requirements(resources)
    return tuple(resources)


def _files(folder: str) -> list[str]:
    """``*.toml`` of the folder. As in confd, its resources may also be hidden, or in subfolders."""
    plain = set(glob.glob(f"{glob.escape(folder)}/*.toml"))
    more = {
        path
        for name in ("*", ".*")
        for path in glob.glob(f"{glob.escape(folder)}/**/{name}.toml", recursive=True)
    }
    return sorted(
        plain
        | {path for path in more - plain if os.path.isfile(path) and confd_file.is_resource(read_toml(path))}
    )


def _check_requirements(resources: Sequence[Resource]) -> None:
    """Raises ConfigError for a resource that requires an unknown one, or itself through others."""
    known = {resource.name: resource for resource in resources}
    for resource in resources:
        for name in resource.requires:
            if name not in known:
                raise ConfigError(
                    f"{resource.source}: resource.requires: there is no resource {name!r}; "
                    f"known: {', '.join(known)}"
                )
    try:
        order = TopologicalSorter({name: each.requires for name, each in known.items()})
        order.prepare()
    except CycleError as error:
        circle = error.args[1]
        raise ConfigError(
            f"{known[circle[0]].source}: resource.requires: a circle: {' requires '.join(reversed(circle))}"
        ) from error


def load_resource(path: str, defaults: ResourceDefaults | None = None) -> Resource:
    """One resource file: ``[resource]`` with its tables, or confd's single ``[template]``.

    Raises ConfigError.
    """
    root = read_toml(path)
    defaults = defaults or ResourceDefaults()
    if confd_file.is_resource(root):
        resource = _confd_resource(confd_file.resource(root), path, defaults)
    else:
        resource = _resource(root, path, defaults)
    # A rollout follows a change of keys from host to host, so it needs keys.
    return resource if resource.ranges else replace(resource, rollout=Rollout())


def _resource(root: Table, path: str, defaults: ResourceDefaults) -> Resource:
    stem = os.path.basename(path).removesuffix(".toml")
    root.expect_tables(*_RESOURCE_TABLES)
    head = root.table("resource")
    name = head.take("name", converters.name, stem)
    resource_prefix = head.take("prefix", tables.key_path if defaults.prefix else _whole_prefix, "")
    layers: tuple[str, ...] = head.take("layers", _layers, ())
    keys = ("",) if layers and "keys" not in head else _keys(head)
    absolute_keys: tuple[str, ...] = head.take("absolute_keys", _absolute_keys, ())
    trigger = head.take("trigger", tables.key_path, None)
    if trigger == "":
        raise head.error('resource.trigger: expected a key such as "/version"', "trigger")
    requires: tuple[str, ...] = head.take("requires", tables.strings, ())
    drift = head.take("drift", tables.choice("report", "repair", "ignore"), "repair")
    wait = wait_settings(head.table("wait"), defaults.wait)
    interval_s = head.take("interval", converters.positive_duration, None)
    allow_no_keys = head.take("allow_no_keys", tables.boolean, False)
    has_full_bake = head.take("full_bake", tables.boolean, False)
    head.finish()
    templates = tuple(_template(table) for table in root.tables("template"))
    if not templates:
        raise root.error("a resource needs at least one [[template]]")
    if len({bool(template.copied_key) for template in templates}) > 1:
        raise root.error("expected copy in each [[template]] of a resource, or in none", "template")
    resource = Resource(
        name=name,
        source=path,
        prefix=defaults.prefix + resource_prefix,
        keys=keys if trigger is None or trigger in keys else (*keys, trigger),
        outside_keys=absolute_keys,
        trigger=trigger,
        templates=templates,
        wait=wait,
        requires=requires,
        drift=drift,
        allow_no_keys=allow_no_keys,
        has_full_bake=has_full_bake,
        check=_check(root.table("check"), defaults),
        probe=_probe(root.table("probe")),
        reload=_reload(root.table("reload"), defaults),
        health=health_settings(root.table("health"), root.table("plugins").raw),
        rollback=_rollback(root.table("rollback"), defaults),
        rollout=resource_settings(root.table("rollout"), defaults.rollout),
        plugins=_attached(root.table("plugins"), defaults),
        interval_s=interval_s,
        layer_patterns=tuple(
            (defaults.prefix + resource_prefix).replace("%", "%%") + each for each in layers
        ),
    )
    try:
        resource = on_host(resource, defaults.host_id, defaults.labels)
    except ValueError as error:
        raise head.error(f"resource.layers: {error}", "layers") from None
    root.finish()
    _check_destinations(root, resource)
    _check_urgent(root.table("rollout"), resource)
    for key in (template.copied_key for template in templates if template.copied_key):
        if not resource.covers(key.rstrip("/") or "/"):
            raise root.error(f"copy: expected a key among resource.keys, not {key!r}", "template")
    return resource


def on_host(resource: Resource, host_id: str, labels: Mapping[str, str]) -> Resource:
    """The resource with the layers of this host. Raises ValueError for a label that it lacks."""
    if not resource.layer_patterns:
        return resource
    from etcd_client.layers import spellings  # slow to import

    spelled = [spellings(pattern, host_id, labels) for pattern in resource.layer_patterns]
    layers = tuple(name for names in spelled for name in names)
    return replace(resource, layers=layers, prefix=spelled[0][-1])


@tables.accepts(type="array", items={"type": "string"}, description="Prefixes; a later one wins.")
def _layers(value: Any) -> tuple[str, ...]:
    return tuple(map(tables.key_path, tables.strings(value)))


@tables.accepts(type="array", items={"type": "string"}, description="Keys that no prefix applies to.")
def _absolute_keys(value: Any) -> tuple[str, ...]:
    keys = tuple(map(tables.key_path, tables.strings(value)))
    if "" in keys:
        raise ValueError('expected keys such as "/services/app", not the whole store')
    return keys


def _check_urgent(table: Table, resource: Resource) -> None:
    for pattern in resource.rollout.urgent:
        if resource.trigger is not None:
            raise table.error("rollout.urgent: with a trigger no other key is applied at once", "urgent")
        if not any(
            all(map(fnmatchcase, key.rstrip("/").split("/"), pattern.split("/")))
            for key in resource.visible_keys
        ):
            keys = ", ".join(resource.visible_keys)
            raise table.error(f"rollout.urgent: expected keys among {keys}, not {pattern!r}", "urgent")


def _confd_resource(root: Table, path: str, defaults: ResourceDefaults) -> Resource:
    for key, value in root.raw.items():
        if key in ("resource", "check", "reload"):
            raise root.error(f"[{key}] is not a table of confd: expected [resource] in this file", key)
        if key in ("src", "dest", "keys") and not isinstance(value, Mapping):
            raise root.error(f"{key!r} stands before any header: expected [template] above it", key)
    confd_file.check_backend(root.table("backend"), defaults.nodes)
    table = root.table("template")
    prefix = defaults.prefix + table.take("prefix", tables.key_path, "")
    keys, outside_keys = confd_file.split_keys(prefix, table.take("keys", tables.strings, ()))
    if "keys" not in table and (near := tables.nearest("keys", table.raw, cutoff=0.8)):
        raise table.error(f"unknown key 'template.{near}'; did you mean 'keys'?", near)
    check = Check(
        cmd=table.take("check_cmd", tables.command, None),
        format=table.take("output_format", converters.file_format, "none"),
        timeout_s=table.take("check_cmd_timeout", tables.duration, 0.0) or defaults.check_timeout_s,
    )
    reload = Reload(
        cmd=table.take("reload_cmd", tables.command, None),
        timeout_s=table.take("reload_cmd_timeout", tables.duration, 0.0) or defaults.reload_timeout_s,
        has_own_timeout="reload_cmd_timeout" in table,
        min_interval_s=table.take("min_reload_interval", tables.duration, 0.0),
    )
    debounce_s = table.take("debounce", tables.duration, None)
    interval_s = table.take("interval", converters.positive_duration, None)
    allow_no_keys = table.take("allow_no_keys", tables.boolean, False)
    template = _template(table, lenient=True)
    resource = Resource(
        name=confd_file.resource_name(path),
        source=path,
        prefix=prefix,
        keys=keys,
        templates=(template,),
        wait=defaults.wait if debounce_s is None else Wait(debounce_s, 4 * debounce_s),
        check=check,
        reload=reload,
        probe=_probe(root.table("probe")),
        health=health_settings(root.table("health"), root.table("plugins").raw),
        rollback=_rollback(root.table("rollback"), defaults),
        rollout=resource_settings(root.table("rollout"), defaults.rollout),
        plugins=_attached(root.table("plugins"), defaults),
        interval_s=interval_s,
        is_confd=True,
        allow_no_keys=allow_no_keys,
        outside_keys=outside_keys,
    )
    root.finish(lenient=True)
    _check_destinations(root, resource)
    _check_urgent(root.table("rollout"), resource)
    return resource


def _template(table: Table, *, lenient: bool = False) -> Template:
    owner = table.take("owner", tables.account, None)
    group = table.take("group", tables.account, None)
    contents = table.take("contents", tables.string, None)
    src = table.take("src", converters.source, None)
    copied = None if lenient else table.take("copy", converters.copied_key, None)
    if copied is not None and (src is not None or contents is not None):
        raise table.error("a template with copy renders nothing: expected neither src nor contents", "copy")
    src = COPY + copied if copied else src
    if (src is None) == (contents is None):
        raise table.error("a template has either src or contents: expected one of them", "src")
    dest: str = table.require("dest", tables.absolute_path)
    template = Template(
        src=src if src is not None else f"contents of {dest}",
        contents=contents,
        dest=dest,
        # confd's uid and gid win over owner and group, as they do there.
        owner=table.take("uid", tables.integer(0, 2**32 - 2), owner),
        group=table.take("gid", tables.integer(0, 2**32 - 2), group),
        mode=table.take("mode", tables.file_mode, None),
        for_each=table.take("for_each", converters.children, None),
        prune=table.take("prune", tables.boolean, None),
        sensitive=table.take("sensitive", tables.boolean, False),
        in_place=table.take("in_place", tables.boolean, False),
        action=table.take("action", converters.action, None),
        make_directories=table.take("make_directories", tables.boolean, False),
        delimiters=table.take("delimiters", converters.delimiters, ()),
        check_certificates=table.take("check_certificates", tables.boolean, True),
    )
    table.finish(lenient=lenient)
    return _as_copy(table, template) if copied else _with_valid_dest(table, template)


def _as_copy(table: Table, template: Template) -> Template:
    """Return a template with ``copy``. For a folder it has ``for_each``, and removes deleted files."""
    if template.for_each is not None or "prune" in table:
        raise table.error("with copy, expected neither for_each nor prune", "copy")
    if not template.copied_key.endswith("/"):
        return template
    dest, children = f"{template.dest.rstrip('/')}/*", f"{template.copied_key}*"
    return replace(template, dest=dest, for_each=children, prune=True, make_directories=True)


def _with_valid_dest(table: Table, template: Template) -> Template:
    if template.prune and template.for_each is None:
        raise table.error("prune removes the files of deleted keys and needs for_each", "prune")
    if template.for_each is None and "{{" in template.dest:
        raise table.error("dest may hold {{ item.name }} only together with for_each", "dest")
    if template.for_each is not None and "{{" not in template.dest:
        raise table.error(
            "with for_each, dest must hold {{ item.name }}: every key needs its own file", "dest"
        )
    if "{{" in os.path.dirname(template.dest):
        raise table.error("dest may hold {{ item.name }} only in its last part, not in the directory", "dest")
    return template


def _check_destinations(root: Table, resource: Resource) -> None:
    seen: set[str] = set()
    for template in resource.templates:
        if os.path.normpath(template.dest) != template.dest or template.dest.endswith("/"):
            raise root.error(f"dest {template.dest!r} is not a plain path to a file", "template")
        if template.dest in seen:
            raise root.error(f"two templates write {template.dest}", "template")
        seen.add(template.dest)


@tables.accepts(type="string", description="The beginning of the resource's keys.")
def _whole_prefix(value: Any) -> str:
    """It needs no leading slash: go-zero and Kitex register their services without one."""
    return tables.string(value).rstrip("/")


def _keys(table: Table) -> tuple[str, ...]:
    """``keys``, required: each names a key and everything below it, relative to the prefix."""

    @tables.accepts(type="array", items={"type": "string"}, description="Keys, relative to the prefix.")
    def convert(value: Any) -> tuple[str, ...]:
        keys = tables.strings(value)
        return tuple(
            dict.fromkeys(tables.key_path(key if key.startswith("/") else f"/{key}") for key in keys)
        )

    return table.require("keys", convert)


def wait_settings(table: Table, default: Wait) -> Wait:
    """``[wait]`` of agent.toml, or a resource's that overrides some of it."""
    min_s = table.take("min", tables.duration, default.min_s)
    max_s = table.take(
        "max", tables.duration, max(default.max_s, 4 * min_s) if "min" in table else default.max_s
    )
    table.finish()
    if max_s < min_s:
        raise table.error(f"max ({max_s:g} s) must not be less than min ({min_s:g} s)", "max")
    return Wait(min_s, max_s)


def _check(table: Table, defaults: ResourceDefaults) -> Check:
    check = Check(
        cmd=table.take("cmd", tables.command, None),
        mode=table.take("mode", tables.choice("staged", "overlay"), "staged"),
        format=table.take("format", converters.file_format, "none"),
        timeout_s=table.take("timeout", converters.positive_duration, defaults.check_timeout_s),
    )
    table.finish()
    return check


def _probe(table: Table) -> ProbeSettings | None:
    """``[probe]``; None if it turns the probes off."""
    is_enabled = table.take("enabled", tables.boolean, True)
    probe = ProbeSettings(
        cmd=table.take("cmd", tables.command, None),
        timeout_s=table.take("timeout", converters.positive_duration, 5.0),
        compare=table.take("compare", tables.boolean, True),
    )
    table.finish()
    return probe if is_enabled else None


def _reload(table: Table, defaults: ResourceDefaults) -> Reload:
    name = table.take("use", converters.name, None)
    if name is None:
        return _own_reload(table, defaults.reload_timeout_s)
    if name not in defaults.reloads:
        known = ", ".join(defaults.reloads) or "none"
        raise table.error(f"reload.use: agent.toml has no [reloads.{name}]; known: {known}", "use")
    if len(table.raw) > 1:
        raise table.error(f"reload.use: expected the other settings in [reloads.{name}] of agent.toml", "use")
    return defaults.reloads[name]


def named_reloads(table: Table, timeout_s: float) -> dict[str, Reload]:
    """``[reloads.NAME]`` of agent.toml: reloads that several resources share."""
    found: dict[str, Reload] = {}
    for name in table.keys():  # noqa: SIM118 (Table is no dict)
        from etcd_agent.process import commands  # slow to import

        reload = found[name] = replace(_own_reload(table.table(name), timeout_s), name=name)
        if not reload.configured:
            raise table.error(f"reloads.{name}: expected cmd or unit", name)
        if reload.cmd is not None and any(commands.uses(reload.cmd, each) for each in ("src", "dest")):
            raise table.error(
                f"reloads.{name}: expected a command for all files, without a file's path", name
            )
    return found


def _own_reload(table: Table, timeout_s: float) -> Reload:
    reload = Reload(
        cmd=table.take("cmd", tables.command, None),
        unit=table.take("unit", tables.string, None),
        action=table.take("action", converters.action, "reload"),
        splay_s=table.take("splay", tables.duration, 0.0),
        min_interval_s=table.take("min_interval", tables.duration, 0.0),
        timeout_s=table.take("timeout", converters.positive_duration, timeout_s),
        has_own_timeout="timeout" in table,
        observe=table.take("observe", tables.boolean, True),
        container=table.take("container", converters.container, None),
        before=table.take("before", tables.command, None),
        after=table.take("after", tables.command, None),
    )
    table.finish()
    if reload.before is not None and reload.after is None:
        raise table.error("reload.before takes the host out of a load balancer: expected after too", "before")
    if reload.cmd is not None and reload.unit is not None:
        raise table.error("reload has either cmd or unit, not both", "unit")
    return reload


def _rollback(table: Table, defaults: ResourceDefaults) -> Rollback:
    rollback = Rollback(
        enabled=table.take("enabled", tables.boolean, defaults.rollback),
        reload=table.take("reload", tables.boolean, True),
    )
    table.finish()
    return rollback


def _attached(table: Table, defaults: ResourceDefaults) -> dict[str, dict[str, Any]]:
    names = list(table.keys())
    return {name: {**defaults.plugins.get(name, {}), **table.table(name).raw} for name in names}
