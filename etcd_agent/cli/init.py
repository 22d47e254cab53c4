"""``etcd-py-agent init``: from a sample to a working configuration, and its first plan.

It writes all files or none: if the result does not load, or would harm a file without consent, the previous
files are restored. It writes no key and no rendered file, and restarts a unit only with ``--start``.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import click

from etcd_agent.adopt import existing_file, group_access, sandbox_check
from etcd_agent.adopt.container import env_reader
from etcd_agent.adopt.place import AgentPlace
from etcd_agent.adopt.settings_files import LOCAL_STORE, agent_file, make_folder, write
from etcd_agent.apply.applier import ResourceApplier, snapshot_with
from etcd_agent.apply.preview import Change, Preview
from etcd_agent.cli import container_option, group_option, init_service, preview, targets, terminal
from etcd_agent.cli.agent_setup import (
    EXISTING_FILE,
    START,
    agent_options,
    check_start,
    checked,
    dns_options,
    key_prefix,
    members,
    passes_in_sandbox,
    place_of,
    start,
    warn_of_hidden,
)
from etcd_agent.cli.init_files import Destinations, warn
from etcd_agent.cli.init_harm import harm_to
from etcd_agent.cli.init_patroni import Clusters
from etcd_agent.cli.samples import OWN_TEMPLATE, Sample, is_same_request, samples, template_text
from etcd_agent.cli.selinux import show_denials
from etcd_agent.cli.support import CHANGES, read, selected, store_of
from etcd_agent.cli.terminal import echo
from etcd_agent.cli.wiring import haproxy, pgbouncer
from etcd_agent.cli.wiring.plan import Wiring
from etcd_agent.config import converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.agent_file import load
from etcd_agent.config.toml_edit import with_settings
from etcd_agent.containers.container import Container
from etcd_agent.containers.service import ContainerService
from etcd_agent.daemon import logs
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import AgentError, CheckError, ConfigError, ReloadError, StoreError
from etcd_agent.hooks.builtin import http_problem
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Health, Resource
from etcd_agent.systemd import drop_in, units
from etcd_client import EtcdError, PermissionDenied, Unauthenticated
from etcd_common.display import printable
from etcd_common.display.streams import styled

_NO_PLUGIN = "none"
_POOL = "pgbouncer"


def _target(text: str) -> str:
    if not text.isprintable() or text.endswith("/") or os.path.isdir(text) or not text:
        raise ValueError(f"expected the path of a file, not {text!r}")
    return os.path.abspath(text)


def _unit(text: str) -> str:
    if "/" in text:
        raise ValueError(f"expected a unit, not {text!r}; for a command, set cmd in [reload] of the resource")
    return text


def _plugins() -> dict[str, Sample]:
    known = samples()
    return {_NO_PLUGIN: known.pop(OWN_TEMPLATE), **known}


@click.command()
@agent_options
@click.option(
    "--plugin",
    type=click.Choice(list(_plugins())),
    metavar="NAME",
    help=f"what to configure: {', '.join(_plugins())}",
)
@click.option("--target", type=checked(_target), metavar="FILE", help="the file that the agent will write")
@click.option(
    "--database-target",
    type=checked(_target),
    metavar="FILE",
    help="with --plugin files: a second file, for the connection that is stored below PREFIX/databases",
)
@click.option(
    "--prefix", type=checked(key_prefix), metavar="KEY", help="the key above all keys of the resource"
)
@click.option(
    "--name",
    type=checked(converters.name),
    metavar="NAME",
    help="the name of the resource  [default: the plugin's]",
)
@click.option(
    "--reload",
    "units",
    type=checked(_unit),
    metavar="UNIT",
    multiple=True,
    help="a unit to reload after a change; may be repeated",
)
@container_option.CONTAINER
@click.option(
    "--health-url",
    type=checked(converters.url),
    metavar="URL",
    help="must answer 200 after each reload, or the change is rolled back",
)
@click.option(
    "--register",
    type=checked(init_service.address),
    metavar="ADDRESS",
    help="register the service under this address, as %H:8080, and drain it around its restarts",
)
@click.option(
    "--variable",
    "variables",
    metavar="NAME=FIELD",
    multiple=True,
    help="for a database's file: a name to write instead of the usual names, as in DB_USER=user; "
    "may be repeated",
)
@click.option(
    "--database",
    type=checked(converters.name),
    metavar="NAME",
    help="for a database's file: which database, if the keys have several",
)
@click.option(
    "--patroni",
    type=checked(key_prefix),
    metavar="KEY",
    multiple=True,
    help="with --plugin pgbouncer, database or haproxy: a Patroni cluster to follow, as /NAMESPACE/SCOPE; "
    "may be repeated",
)
@click.option("--yes", is_flag=True, help="go on despite a warning, such as that the target loses a part")
@click.option("--plan/--no-plan", default=True, help="connect to the store and show the plan (default)")
@click.option("--force", is_flag=True, help="overwrite a resource file, template or drop-in that differs")
@START
@click.pass_context
def init(context: click.Context, /, **options: Any) -> None:
    """Write a working configuration and show its plan.

    Writes a commented resource file, a template (with --plugin none) and a drop-in that lets the agent's unit
    write the target, and sets the store in agent.toml. Without --plugin it asks questions. Run it again to
    add another resource. It writes no key, and does not touch the target. Of an existing target it keeps a
    copy, and names what the agent would remove from it.

    The copy is in originals/ beside conf.d/. The target keeps its owner and group, but one with passwords is
    no longer readable by all. With --plugin database, an environment or properties file also keeps its other
    lines. With files, database and prometheus, the name of the target chooses the format, as in app.yaml.

    If a database's lines would harm other settings of the target, or would not be in force there, init names
    the lines and changes nothing, unless you confirm or give --yes. The same holds if --start would remove
    settings with --plugin files or environment.

    With --database-target, one resource writes an application's settings and its database's file, so a change
    of both costs one restart. That file is treated like the target of --plugin database. With --register,
    init also writes a file in services.d/. The service is named after its unit, and checked with
    --health-url.

    With --plugin pgbouncer, and with --plugin haproxy --patroni, it also adds the lines to the service's own
    files that make it read the target, and keeps copies. With --patroni, the prefix is Patroni's namespace.

    If the store has no keys below the prefix yet, the plan uses example keys. The checks are repeated inside
    the sandbox of the agent's unit. If the new configuration does not load, the old one is restored. To try
    the agent without root, point --config into an empty directory.

    Exit status 0: done; 1: an error, or a refused target; 3 or 4: the files are written, but a check failed
    or the store is unreachable.

    \b
    Examples:
      etcd-py-agent init
      etcd-py-agent init --plugin nginx --start
      etcd-py-agent init --plugin files --target /etc/shop/app.yaml \\
          --database-target /etc/shop/database.env --reload shop.service
      etcd-py-agent init --plugin database --container shop --start
      etcd-py-agent init --plugin pgbouncer --patroni /service/main --start
      etcd-py-agent init --plugin none --target /etc/app.conf --reload app.service
      etcd-py-agent --config try/agent.toml init --plugin files --target try/app.json
    """
    logs.set_up("warning", "text")
    place, dns = place_of(context), dns_options(context)
    check_start(place, options)
    options["units"] = list(dict.fromkeys(options["units"]))
    options["unit"] = next(iter(options["units"]), None)
    if options["plugin"] is None:
        if options["patroni"]:
            raise click.UsageError("--patroni needs --plugin pgbouncer, database or haproxy", context)
        if not terminal.is_interactive():
            raise click.UsageError("expected --plugin, because there is no terminal for questions", context)
        _ask(options, place, store_known=any(dns.values()))
    sample = _plugins()[options["plugin"]]
    if container := container_option.chosen(options):
        if len(options["units"]) > 1:
            raise click.UsageError("with --container, expected at most one --reload: its unit", context)
        options["target"] = container_option.target_for(container, options["plugin"], options["target"])
    clusters = _clusters(options)
    name = options["name"] or (sample.prefix[1:] if options["plugin"] == _NO_PLUGIN else options["plugin"])
    target = _target_for(sample, options)
    requested = _requested(sample, target, clusters, options)
    if container:
        requested = container_option.fitted(requested, container)
    preparation = _doubts_about_target(options["plugin"], requested, container)
    if options["database_target"]:
        database = _database_beside(requested, container, options)
        preparation += _doubts_about_target("database", database, container)
        requested = requested.with_database(database)
    wiring = Wiring(requested) if container else _wiring(requested, place, name, options)
    if not wiring.command and not container:
        preparation += sample.preparation(target)
    destinations = Destinations.of(wiring.sample, _units(options), container)
    sample = wiring.sample if options["plugin"] == _POOL else destinations.fitted(wiring.sample)
    of_group = group_option.settings_for(place, options)
    with ExitStack() as undo:
        done = [write(place.path, agent_file(place, options, dns, defaults=of_group), undo, force=True)]
        config = load(place.path, place.instance)
        files = _files(config, name, sample, options)
        service_file = f"{config.confdir}/services.d/{name}.toml"
        if options["register"]:
            files[service_file] = init_service.service_text(options, container, service_file)
        for path, text in files.items():
            done.append(write(path, text, undo, force=options["force"]))
        config = load(place.path, place.instance)
        applier = applier_of(config)  # the plugins check their settings
        (resource,) = selected(config, [name])
        if (service := ContainerService.of(resource)) and (reason := service.obstacle(sample.targets)):
            raise ConfigError(reason)
        lines = sandbox_check.needed_directives(place, config, resource, _folders(sample))
        text = drop_in.text_of(name, (*lines, *sample.directives))
        done.append(write(place.drop_in_path(config, name), text, undo, force=options["force"]))
        # The unit can only be allowed to write a folder that exists.
        done += [f"created    {folder}/" for folder in _folders(sample) if make_folder(Path(folder), undo)]
        foreign = destinations.foreign(applier, resource)
        for dest, state in foreign.items():
            done.append(f"copied     {dest} to {existing_file.keep_copy(config.confdir, dest, state, undo)}")
        done += wiring.write_files(config.confdir, undo)
        written = undo.pop_all()
    echo(*dict.fromkeys(done))
    if resource.health.http:
        _try_health(resource.health)
    elif container and container.health_command:
        echo(f"After each change, the health check of the container {container.name} must pass.")
    elif (container or options["unit"] or sample.unit) and "\n#[health]" in sample.text:
        echo(f"Set [health] in {resource.source}, or --wait can succeed before the application fails.")
    if not (container or options["unit"] or sample.unit) and "\n#[reload]" in sample.text:
        echo(f"Nothing is reloaded after a change, so the application must read {sample.target} by itself.")
    if advice := _advice_on_second_resource(config, resource):
        echo(advice)
    preparation += _environment_steps(sample, resource)
    warn_of_hidden(place, config, sample.targets)
    examples = {config.prefix + key: value for key, value in sample.examples.items()}
    status, found = 0, None
    harms = list(wiring.harms)
    if options["plan"]:
        status, examples, found = _first_plan(place, config, applier, resource, examples, clusters)
    if options["plan"] and options["register"] and not status:
        status = _try_registration(place, config, service_file)
    if clusters and found and found.snapshot:
        harms += clusters.doubts(found.snapshot, resource.prefix)
    if not options["plan"] or status == StoreError.exit_status:  # otherwise the plan has shown them
        show_denials(applier.denials(resource))
    starts_agent = options["start"] and not status and not preparation
    harm = harm_to(foreign, applier, sample, found or Preview(resource), starts_agent=starts_agent)
    doubts = [*destinations.lost_access(resource, foreign), *harm.lines, *harms]
    for warning in (*destinations.unreadable(resource), *wiring.warnings, *doubts):
        warn(warning)
    if doubts and not options["yes"] and (harm.needs_consent or harms or terminal.is_interactive()):
        _confirm(written)
    if of_group is not None and options["plan"]:
        group_option.prepare(config)
    steps = list(_next_steps(place, config, resource, examples, preparation, failed=status != 0))
    if starts_agent:
        wiring.activate()
        start(place)
    else:
        if options["start"]:
            steps.insert(0, "# the agent was not started, because these steps come first")
        if wiring.command:
            steps.append(shlex.join(wiring.command))
        steps += place.start_commands()
    if steps:
        echo("", styled("Next:", bold=True), *(f"  {line}" for line in steps))
    sys.exit(status)


def _units(options: Mapping[str, Any]) -> list[str]:
    """The units of the options, or the unit of the answer, or pgbouncer's usual unit."""
    default = pgbouncer.UNIT if options["plugin"] == _POOL else None
    return list(options["units"] or filter(None, [options["unit"] or default]))


def _clusters(options: dict[str, Any]) -> Clusters | None:
    """Return the clusters of --patroni, and set the defaults of the other options. Raises UsageError."""
    if not options["patroni"]:
        return None
    clusters = Clusters.of(options["patroni"], options["prefix"], options["plugin"])
    options["prefix"] = clusters.prefix
    if options["plugin"] == "haproxy":  # The host may have the usual resource for its sites too.
        options["name"] = options["name"] or "haproxy-patroni"
        options["target"] = options["target"] or f"{haproxy.FOLDER}/{options['name']}.cfg"
    return clusters


def _requested(sample: Sample, target: str, clusters: Clusters | None, options: Mapping[str, Any]) -> Sample:
    """Return the sample with the keys, the target and the database of the options. Raises UsageError."""
    sample = sample.adapted(options["prefix"] or sample.prefix, target)
    if options["plugin"] == "database":
        sample = _with_database_options(sample, options)
    elif not options["database_target"] and (options["variables"] or options["database"]):
        option = "--variable" if options["variables"] else "--database"
        raise click.UsageError(f"expected {option} only with --plugin database, or with --database-target")
    return clusters.followed_by(sample, options["plugin"], options["database"]) if clusters else sample


def _with_database_options(sample: Sample, options: Mapping[str, Any]) -> Sample:
    """Return the sample resource file of the plugin "database", adapted to the options --variable and
    --database.
    """
    if options["variables"]:
        sample = sample.with_settings({"plugins.database.variables": list(options["variables"])})
    if name := options["database"]:
        (example,) = sample.examples.values()
        sample = sample.with_settings({"plugins.database.name": name})
        sample = sample.with_examples({f"{sample.prefix}/databases/{name}": example})
    return sample


def _database_beside(settings: Sample, container: Container | None, options: Mapping[str, Any]) -> Sample:
    """Return the sample resource file of the plugin "database" that writes to --database-target.

    It uses the same key prefix as ``settings``, the sample of the plugin "files". Raises UsageError.
    """
    if options["plugin"] != "files":
        raise click.UsageError("expected --database-target only with --plugin files")
    target = options["database_target"]
    if container:
        target = container_option.target_for(container, "database", target)
    if os.path.realpath(target) == os.path.realpath(settings.target):
        raise click.UsageError(
            f"--database-target: expected another file than {settings.target}, which gets the settings; "
            "a unit can have several lines EnvironmentFile="
        )
    sample = _with_database_options(samples()["database"].adapted(settings.prefix, target), options)
    return container_option.fitted(sample, container) if container else sample


def _doubts_about_target(plugin: str, sample: Sample, container: Container | None) -> list[str]:
    """Return shell comments that tell the user what to check before the agent writes the sample's destination
    file.
    """
    if container and env_reader(container, sample.target):  # That tells its format.
        return []
    return list(targets.doubts(plugin, sample.target, sample.source))


def _wiring(sample: Sample, place: AgentPlace, name: str, options: Mapping[str, Any]) -> Wiring:
    """Plan the changes of the service's own files. Raises AgentError or UsageError."""
    if options["plugin"] == _POOL:
        unit, *others = _units(options)
        if others:
            raise click.UsageError("the plugin pgbouncer serves one unit; expected one --reload")
        return pgbouncer.plan(sample, f"{os.path.dirname(place.path)}/{name}.pgpass", unit)
    is_usual = place.is_packaged and Path(sample.target).match(f"{haproxy.FOLDER}/*.cfg")
    if options["plugin"] == "haproxy" and options["patroni"] and is_usual:
        return haproxy.plan(sample, starts=options["start"])
    return Wiring(sample)


def _try_health(health: Health) -> None:
    """Warn if the URL fails now. That is no error: the application may need its file first."""
    if health.http and (reason := http_problem(health.http, health.expect, health.timeout_s, health.host)):
        warn(f"{health.http}: {reason}; until it passes, each change is reported as failed")


def _advice_on_second_resource(config: AgentConfig, resource: Resource) -> str:
    """Return advice to use one resource if a unit gets its settings and its database from two;
    otherwise "".
    """
    unit = resource.reload.unit and units.full_name(resource.reload.unit)
    for other in config.resources:
        is_of_unit = other.reload.unit and units.full_name(other.reload.unit) == unit
        if is_of_unit and sorted([*resource.plugins, *other.plugins]) == ["database", "files"]:
            return (
                f"The resource {other.name} configures {unit} too, so a change of both reaches it in two "
                "steps. With --plugin files and --database-target, one resource writes both files."
            )
    return ""


def _try_registration(place: AgentPlace, config: AgentConfig, service_file: str) -> int:
    """Check that the host may write the registration key of the service in ``service_file``.

    Returns the exit status: 0 if it may. Otherwise it prints the problem.
    """
    (service,) = (each for each in config.services if each.source == service_file)
    try:
        with store_of(config) as store:
            if group_access.may_register(store.client, service.key):
                return 0
        problem = init_service.missing_permission(config, service, place.command)
    except (StoreError, EtcdError) as error:
        problem = f"The permission for {service.key} cannot be checked: {error}"
    echo(styled(problem, fg="red"), err=True)
    return StoreError.exit_status


def _confirm(written: ExitStack) -> None:
    """Go on if a person agrees. Otherwise restore the files, also after Ctrl-C, and end the command."""
    with written:
        if terminal.is_interactive() and terminal.is_confirmed("Let the agent write the file nevertheless?"):
            written.pop_all()
            return
    if not terminal.is_interactive():
        echo("Follow the warnings above, choose another --target, or go on with --yes.", err=True)
    echo("The files above are as they were before.", "Nothing was changed.", err=True)
    sys.exit(1)


def _ask(options: dict[str, Any], place: AgentPlace, *, store_known: bool) -> None:
    """Ask for what the options do not say."""

    def ask(name: str, question: str, default: str | None, kind: Any) -> None:
        if options[name] is None:
            answer = click.prompt(
                question, default, value_proc=lambda text: text and kind(text), show_default=bool(default)
            )
            options[name] = answer or None

    present = load(place.path, place.instance) if os.path.exists(place.path) else None
    if not store_known and (present is None or present.srv is None):
        nodes = ",".join(present.nodes) if present else LOCAL_STORE
        ask("store", "Members of the store, with commas", nodes, checked(members))
    secure = any(url.lower().startswith("https:") for url in options["store"] or ())
    if secure and (present is None or present.credentials.client_cakeys is None):
        ask("cacert", "File of the CA certificate (empty: those of the system)", "", EXISTING_FILE)
        ask("cert", "File of this agent's certificate (empty: none)", "", EXISTING_FILE)
        if options["cert"]:
            ask("key", "File of its key", None, EXISTING_FILE)
    plugins = _plugins()
    echo("", *(f"  {name:13s}{sample.summary}" for name, sample in plugins.items()), "")
    ask("plugin", "Plugin", _NO_PLUGIN, checked(tables.choice(*plugins)))
    sample = plugins[options["plugin"]]
    if options["container"]:  # It shows its file and its unit.
        ask("prefix", "Prefix of its keys", sample.prefix, checked(key_prefix))
        return
    ask("target", "File that the agent will write", sample.default_target(options["unit"]), checked(_target))
    ask("prefix", "Prefix of its keys", sample.prefix, checked(key_prefix))
    if sample.unit is not None:
        ask("unit", "Unit of the service", sample.adapted(options["prefix"], options["target"]).unit, str)
    elif "\n#[reload]" in sample.text:
        ask("unit", "Unit to reload after a change (empty: none)", "", str)
    if options["unit"] and "\n#[health]" in sample.text:
        question = "URL that answers 200 while the service works (empty: none)"
        ask("health_url", question, "", checked(converters.url))
    echo()


# --- the files ----------------------------------------------------------------------------------------------


def _target_for(sample: Sample, options: Mapping[str, Any]) -> str:
    """The destination. Raises UsageError if it, or the unit, belongs to a service with another syntax."""
    target: str = options["target"] or sample.default_target(options["unit"])
    if options["patroni"] and options["plugin"] == "database" and "pgbouncer" in Path(target).parts:
        raise click.UsageError(f"--plugin database writes an application's file; expected --plugin {_POOL}")
    if service := targets.other_reader(options["plugin"], target, options["unit"] or ""):
        raise click.UsageError(
            f"--plugin {options['plugin']} writes {sample.source}, which {service} cannot read as {target}; "
            f"see the examples in /usr/share/doc/etcd-py-agent/plugins/{sample.plugin}/README.md"
        )
    return target


def _files(config: AgentConfig, name: str, sample: Sample, options: Mapping[str, Any]) -> dict[str, str]:
    """The texts of the resource file and its template, by path."""
    path = f"{config.confdir}/conf.d/{name}.toml"
    if options["plugin"] == _POOL:  # Only a reload on its console can be verified.
        files = {path: sample.text}
    elif len(options["units"]) > 1:
        files = {path: sample.with_units(options["units"], path)}
    else:
        files = {path: sample.with_unit(options["unit"], path) if options["unit"] else sample.text}
    if options["plugin"] == _NO_PLUGIN:
        source = f"{name}{Path(sample.target).suffix}.j2"
        files[path] = Sample(files[path]).with_source(source).text
        files[f"{config.template_dir}/{source}"] = template_text()
    if options["health_url"]:
        files[path] = with_settings(files[path], {"health.http": options["health_url"]}, path)
    if os.path.exists(path) and not options["force"]:
        present = tables.read_text(path)
        files[path] = present if is_same_request(present, files[path]) else files[path]
    return files


def _folders(sample: Sample) -> list[str]:
    return sorted({os.path.dirname(template["dest"]) for template in sample.templates})


# --- the first plan -----------------------------------------------------------------------------------------


def _first_plan(
    place: AgentPlace,
    config: AgentConfig,
    applier: ResourceApplier,
    resource: Resource,
    examples: dict[str, str],
    clusters: Clusters | None,
) -> tuple[int, dict[str, str], Preview | None]:
    """Show the plan. Returns the exit status, the examples unless the store has keys, and the plan."""
    echo()
    with store_of(config) as store:
        try:
            stored = read(config, store, resource)
            if clusters.own_values(stored, resource.prefix) if clusters else stored.entries:
                examples = {}
        except StoreError as error:
            echo(styled(f"There is no plan: {error}", fg="red"), err=True)
            if isinstance(error.__cause__, PermissionDenied):
                return error.exit_status, {}, None
            if isinstance(error.__cause__, PermissionDenied | Unauthenticated):
                remedy = f"Run the commands that `{place.command} roles` prints, or correct the credentials"
            else:
                remedy = "Start the store, or correct its address and credentials"
            echo(f"{remedy} in {place.path}.", err=True)
            return error.exit_status, examples, None
        if examples:
            where = f"{'of yours ' if clusters else ''}below {resource.prefix}"
            echo(f"The store has no keys {where} yet. This is the plan with example keys:", "")
        change = Change({key: value.encode() for key, value in examples.items()})
        found = preview.previews(config, store, [resource], change, probe=not examples)
    preview.show(found)
    if warning := _warning_of_mapping(applier, resource, stored):
        warn(warning)
    status = preview.exit_status(found)
    if status not in (0, CHANGES):
        return status, examples, found[0]
    case = sandbox_check.Case(resource, snapshot_with(stored, change.values))
    check = partial(sandbox_check.check, place, tables.read_text(place.path), [case], {})
    return (0 if passes_in_sandbox(place, check) else CheckError.exit_status), examples, found[0]


def _warning_of_mapping(applier: ResourceApplier, resource: Resource, stored: Snapshot) -> str:
    """Name the keys that the two mappings of the plugin "files" read differently; "" if there are none."""
    settings = resource.settings("files")
    if settings is None or not stored.entries:
        return ""
    from etcd_common.documents import comparison  # slow to import

    form = resource.templates[0].src.removeprefix("files:").removesuffix(".j2")
    if form not in comparison.FORMATS:
        return ""

    def data(mapping: str) -> Any:
        variant = replace(resource, plugins={**resource.plugins, "files": {**settings, "mapping": mapping}})
        try:
            return comparison.data_of(form, applier.render(variant, stored)[0].content.decode())
        except (AgentError, ValueError):  # this mapping gives no valid file
            return None

    as_json, as_nested = data("json"), data("nested")
    if as_json is None:
        return ""
    cure = f'if the values are JSON or plain strings, set mapping = "json" in {resource.source}'
    if as_nested is None:
        return f'mapping = "nested" gives no valid file; {cure}'
    paths = sorted(comparison.differences(as_json, as_nested, resource.prefix))
    named = ", ".join(printable(path.encode()) for path in paths)
    return named and f'mapping = "nested" gives other data than mapping = "json" for {named}; {cure}'


def _environment_steps(sample: Sample, resource: Resource) -> list[str]:
    """The commands that add ``EnvironmentFile=`` to the unit, if it needs that."""
    if sample.source != "systemd:environment.j2":
        return []
    unit = units.Unit(resource.plugins["systemd"]["unit"], resource)
    with suppress(ReloadError):
        named = [state.text("EnvironmentFiles").split() for state in unit.states(["EnvironmentFiles"])]
        if named and all(sample.target in paths for paths in named):
            return []
    return targets.environment_steps(unit.name, sample.target, resource.name)


def _next_steps(
    place: AgentPlace,
    config: AgentConfig,
    resource: Resource,
    examples: Mapping[str, str],
    preparation: list[str],
    *,
    failed: bool,
) -> Iterator[str]:
    """Yield the commands to run next, as lines for a shell."""
    if failed:
        yield f"# correct the error above; the settings of the resource are in {resource.source}"
    yield from preparation  # first, because `put` and `plan` run checks that may need it
    if examples and config.credentials.is_from_invitation:
        yield "# on an operator's machine, because this host may only read:"
        yield from (shlex.join(["etcd-pyctl", "put", key, value]) for key, value in examples.items())
    elif examples:
        yield f"{place.command} put \\"
        for number, (key, value) in enumerate(examples.items(), start=1):
            yield f"    {shlex.quote(f'{key}={value}')}" + (" \\" if number < len(examples) else "")
    elif failed:
        yield f"{place.command} plan"
