"""The command ``etcd-py-agent``.

Exit statuses: those of docs/reference/exit-statuses.md, by the error that ended the command.
A user never sees a traceback: every AgentError is one line on standard error.
Most of a command's time goes to imports, so each command imports what it uses.
"""

from __future__ import annotations

import atexit
import gc
import io
import json
import signal
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

import click

from etcd_agent.cli.support import (
    CHANGES,
    INTERRUPTED,
    USAGE,
    Commands,
    LoadConfig,
    config_of,
    in_order,
    read,
    resource_argument,
    resource_arguments,
    selected,
    store_of,
)
from etcd_agent.cli.terminal import echo, json_option, progress
from etcd_agent.errors import AgentError, ConfigError, FilesError, Interrupted, StoreError, unexpected
from etcd_common.display import printable
from etcd_common.display.columns import padded
from etcd_common.display.streams import escape_warnings, write, write_lines

if TYPE_CHECKING:
    from etcd_agent.apply.applier import ResourceApplier
    from etcd_agent.daemon.status import AgentStatus
    from etcd_agent.model.results import PassOutcome, Snapshot
    from etcd_agent.model.settings import AgentConfig, Resource
    from etcd_agent.store.follower import Store

__all__ = ["CHANGES", "cli", "main"]
_SYNC_ONLY = click.option("--sync-only", is_flag=True, help="only write the files; check and reload nothing")
_OBJECTS_PER_COLLECTION = 10_000
"""With Python's 700, the garbage collector takes a tenth of the time for a thousand files."""
FAMILIES = {
    "Set up": ("join", "init", "adopt", "convert", "check-config", "roles", "secret"),
    "Run": ("run", "reload", "once", "exec"),
    "Change keys": ("explain", "plan", "put", "render"),
    "This host": ("status", "history", "apply", "rollback", "accept-cluster"),
    "All hosts": ("fleet", "rollout"),
    "Tools": ("plugins", "plugin", "schema", "completion"),
}
"""The sections of the help."""
MODULES = {
    "join": "join",
    "init": "init",
    "adopt": "adopt",
    "convert": "convert",
    "check-config": "config_check",
    "roles": "roles",
    "secret": "secret",
    "exec": "child",
    "reload": "reload",
    "explain": "explain",
    **dict.fromkeys(("plan", "put"), "preview"),
    **dict.fromkeys(("history", "apply", "rollback", "accept-cluster"), "change"),
    "fleet": "fleet",
    "rollout": "rollout",
    "plugin": "new",
    **dict.fromkeys(("schema", "completion"), "editors"),
}
"""The module of this package that has a command; it is imported when the command is used."""
SUMMARIES = {
    "join": "Connect to a cluster with an invitation, and start the agent.",
    "init": "Write a working configuration and show its plan.",
    "adopt": "Let the upstreams of a running nginx follow keys, or replace confd.",
    "convert": "Translate the files of confd or consul-template.",
    "check-config": "Check the configuration, without the store.",
    "roles": "Print the commands that create this agent's role and user.",
    "secret": "Keep the private keys that open sealed values.",
    "exec": "Run a command with keys as its environment.",
    "reload": "Make the running agent read its configuration again.",
    "explain": "Show which resources, templates and hosts read a key.",
    "plan": "Show what an apply would change, and change nothing.",
    "put": "Write keys, unless this host would refuse them.",
    "history": "List the applies and saved generations of a resource.",
    "apply": "Apply a resource now.",
    "rollback": "Restore the previous files of a resource.",
    "accept-cluster": "Accept a replaced or restored store.",
    "fleet": "Show all hosts that report to the store.",
    "rollout": "See and steer the changes of a group of hosts.",
    "plugin": "Tools for authors of plugins.",
    "schema": "Print the JSON Schema of a configuration file, for editors.",
    "completion": "Print the completion script of a shell.",
}
"""The lines of those commands in the help, which thus imports none of them."""


@click.group(
    cls=Commands,
    families=FAMILIES,
    modules=MODULES,
    summaries=SUMMARIES,
    invoke_without_command=True,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(package_name="etcd-py", prog_name="etcd-py-agent")
@click.pass_context
def cli(context: click.Context) -> None:
    """Turns keys of an etcd-compatible store into checked, running configuration.

    The agent renders keys into files, checks the files, replaces the old ones and reloads the service. If
    that fails, it restores the old files. Connect the host with `join`. Then run `etcd-py-agent init`, or
    `adopt` for an nginx that runs already.

    Without a command: run. The options below may stand before the command or after it.

    \b
    Examples:
      etcd-py-agent join web1.invite
      etcd-py-agent adopt nginx --start
      etcd-py-agent explain /nginx/upstreams/app/servers/a
      etcd-py-agent plan --set /nginx/upstreams/app/servers/a=10.0.0.9:80
      etcd-py-agent status
      etcd-py-agent rollback nginx

    \b
    Exit status:
      0    done, or nothing to do
      1    a setting or a file is invalid; status: the agent does not run
      2    the command line is wrong
      3    a template, a guard or a check refused the change
      4    the store is unreachable; nothing was changed
      5    the reload or the health check failed; the old files were restored
      6    plan: there are changes; explain, status, fleet, rollout: something needs attention;
           once, apply: the reload or the health check failed, and the new files stay
      130  interrupted
    """
    context.obj = partial(config_of, context)
    if context.invoked_subcommand is None:
        context.invoke(run)


@cli.command()
@click.option("--noop", is_flag=True, help="log what would be done and do nothing")
@click.option("--accept-cluster", "accepted", is_flag=True, help="as accept_cluster in [safety]")
@_SYNC_ONLY
@click.option(
    "--config-error-status",
    type=click.IntRange(1, 255),
    default=1,
    metavar="N",
    help="the exit status if the configuration is invalid; the unit then does not restart",
)
@click.pass_obj
def run(
    load_config: LoadConfig,
    noop: bool = False,
    accepted: bool = False,
    sync_only: bool = False,
    config_error_status: int = 1,
) -> None:
    """Follow the store and apply every change, until SIGTERM.

    SIGHUP loads the configuration again; if the new one is invalid, the old one stays in force.
    """
    with _loading_modules():
        from etcd_agent.daemon import logs
        from etcd_agent.daemon.agent import Agent
        from etcd_agent.daemon.passes import plugins_of

    def load_again() -> AgentConfig:
        config = load_config()
        logs.set_up(config.log_level, config.log_format)
        safety = replace(config.safety, accept_cluster=config.safety.accept_cluster or accepted)
        config = replace(config, noop=config.noop or noop, safety=safety)
        return replace(config, sync_only=config.sync_only or sync_only)

    try:
        config = load_again()
        with _loading_modules():
            plugins = plugins_of(config)
        for resource in config.resources:
            plugins.check_settings(resource)
    except ConfigError as error:
        error.exit_status = config_error_status
        raise
    # Later errors, such as a certificate or an address that is not there yet, may end by themselves.
    sys.exit(Agent(config, load_config=load_again, plugins=plugins).run())


@contextmanager
def _loading_modules() -> Iterator[None]:
    """Keep what is loaded from the garbage collector: modules stay, and searching them slows the start."""
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        gc.enable()


@cli.command()
@resource_arguments
@_SYNC_ONLY
@click.pass_obj
def once(load_config: LoadConfig, names: Sequence[str], sync_only: bool) -> None:
    """Apply every resource, or the named ones, and exit.

    There is no settling time. The exit status is that of the first resource that could not be applied.

    Required resources come first. In a rollout group it waits for its turn, even through a pause.
    """
    from etcd_agent.cli.without_agent import group_applier
    from etcd_agent.daemon import logs
    from etcd_agent.disk.locks import state_lock
    from etcd_agent.store.layers import with_readable_layers

    config = load_config()
    config = replace(config, sync_only=config.sync_only or sync_only)
    logs.set_up(config.log_level, config.log_format)
    status = 0
    with state_lock(config.state_dir), store_of(config) as store:
        config = with_readable_layers(config, store)
        resources = selected(config, names)
        with group_applier(config, store, resources) as applier, progress("applying"):
            status = _each_once(config, applier, store, resources)
    sys.exit(status)


def _each_once(
    config: AgentConfig, applier: ResourceApplier, store: Store, resources: Sequence[Resource]
) -> int:
    """Apply the resources in the order of their requirements. Returns the status of the first that
    was not applied.
    """
    from etcd_agent.apply.applier import exit_status
    from etcd_agent.model.results import HELD

    status = 0
    unapplied: set[str] = set()
    for resource in in_order(resources):
        reason, ended = "", 0
        missing = unapplied.intersection(resource.requires)
        if missing:
            reason, ended = f"waits for {', '.join(sorted(missing))}", 1
        else:
            try:
                with progress(f"applying {resource.name}"):
                    outcome = _once(config, applier, store, resource)
                held = f"keys are held: {outcome.error}" if outcome.kind is HELD else ""
                reason, ended = "; ".join(map(str, outcome.findings.held_parts)) or held, exit_status(outcome)
            except AgentError as error:
                reason, ended = str(error), exit_status(error)
            except Exception as error:  # an error must not prevent the other resources
                reason, ended = str(unexpected(error)), AgentError.exit_status
        if reason:
            echo(f"{resource.name}: {reason}", err=True)
        if ended:
            unapplied.add(resource.name)
        status = status or ended
    return status


def _once(config: AgentConfig, applier: ResourceApplier, store: Store, resource: Resource) -> PassOutcome:
    from etcd_agent.cli.without_agent import in_turn

    def run(snapshot: Snapshot | None) -> PassOutcome:
        return applier.run(resource, snapshot, noop=config.noop)

    def read_keys() -> Snapshot:
        try:
            return read(config, store, resource)
        except StoreError:
            run(None)  # a pending reload needs no store
            raise

    return in_turn(resource, read_keys, run, waits_while_stopped=True)


@cli.command()
@json_option
@click.pass_obj
def status(load_config: LoadConfig, as_json: bool) -> None:
    """Show the state of the agent and of each resource.

    \b
    Exit status:
      0  the agent runs, and every resource is applied and reloaded
      1  the agent does not run or does not answer; its last status is shown;
         or agent.toml or a resource file is invalid; only that error is shown
      4  the agent cannot reach the store
      6  a resource has failed, was rolled back, was changed by hand or still waits,
         its service is not running, or the agent has refused a reload for another reason
    """
    from etcd_agent.daemon.status import present_status, read_status, report
    from etcd_agent.disk.locks import is_locked

    config = load_config()
    said, alive = None, is_locked(config.state_dir)
    if alive:
        try:
            said = present_status(config.state_dir)
        except FilesError as error:
            echo(f"etcd-py-agent: {error}", err=True)
            alive = False
    said = said or read_status(config.state_dir)
    if as_json:
        click.echo(json.dumps({**asdict(said), "alive": alive}, indent=1))
    else:
        for line in report(said, alive=alive, now=time.time()):
            echo(line)
    sys.exit(_status_of(said) if alive else 1)


def _status_of(said: AgentStatus) -> int:
    """The exit status of ``status`` for a running agent."""
    from etcd_agent.model.results import State

    if said.store_error:
        return StoreError.exit_status
    well = (
        each.state is State.APPLIED and not (each.reload_pending or each.drift or each.held)
        for each in said.resources
    )
    return 0 if all(well) and not said.reload_error else CHANGES


@cli.command()
@json_option
@click.pass_obj
def plugins(load_config: LoadConfig, as_json: bool) -> None:
    """List plugins: loaded, blocked or broken, and why."""
    from etcd_agent.daemon import logs
    from etcd_agent.daemon.passes import builtin_plugins
    from etcd_agent.hooks.loader import PluginSet

    config = load_config()
    logs.set_up("error", "text")
    records = PluginSet(replace(config.plugins, strict=False), builtin_plugins()).records
    if as_json:
        fields = ("name", "state", "version", "source", "hooks", "reason")
        rows = [{name: getattr(record, name) for name in fields} for record in records]
        click.echo(json.dumps(rows, indent=1))
        return
    for record in records:
        about = record.reason or ", ".join(record.hooks)
        version = f" {record.version}" if record.version else ""
        echo(f"{padded(printable(record.name), 12)} {record.state:8s} {record.source}{version}: {about}")


@cli.command()
@resource_argument
@click.option(
    "--mock-data",
    metavar="FILE",
    help="a JSON object of absolute keys and values, read instead of the store",
)
@click.option("--show-secrets", is_flag=True, help="also print the files that have sealed values")
@click.pass_obj
def render(load_config: LoadConfig, name: str, mock_data: str | None, show_secrets: bool = False) -> None:
    """Print the files of a resource; check and write nothing.

    This is the output of the templates. `plan` also shows what plugins then adapt to this host.

    \b
    Examples:
      etcd-py-agent render nginx
      echo '{"/app/port": "80"}' > keys.json
      etcd-py-agent render app --mock-data keys.json
    """
    from etcd_agent.daemon import logs
    from etcd_agent.daemon.passes import applier_of

    config = load_config()
    logs.set_up("warning", "text")
    applier = applier_of(config)
    (resource,) = selected(config, [name])
    if mock_data:
        snapshot = _mock(mock_data)
    else:
        with store_of(config) as store:
            snapshot = read(config, store, resource)
    with progress(f"rendering {name}"):
        files = applier.render(resource, snapshot, is_strict=True)
    for file in files:
        if file.sensitive and resource.secrecy.is_on and not show_secrets:
            write_lines(f"# {file.dest}: may have a sealed value; --show-secrets prints it")
            continue
        write_lines(f"# {file.dest}")
        write(file.content)


def _mock(path: str) -> Snapshot:
    from etcd_agent.disk.files import FileSystem
    from etcd_agent.model.results import Entry, Snapshot
    from etcd_common import textfiles

    state = FileSystem().read(path)
    if state is None:
        raise ConfigError(f"{path}: there is no such file")
    try:
        data: Any = textfiles.parse_json(textfiles.text_of(state.content))
    except textfiles.TextError as error:
        raise ConfigError(error.located(path)) from error
    if not isinstance(data, dict) or not all(isinstance(value, str) for value in data.values()):
        raise ConfigError(f"{path}: expected one JSON object whose values are strings")
    try:
        return Snapshot(0, 1, {key: Entry(value.encode(), 1) for key, value in data.items()})
    except UnicodeEncodeError as error:
        raise ConfigError(f"{path}: an escape from \\ud800 to \\udfff is no character") from error


def _interrupt(number: int, frame: object) -> NoReturn:
    raise Interrupted


def main(arguments: Sequence[str] | None = None) -> None:
    """The entry point. Ends the process with the statuses above."""
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGINT, _interrupt)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # a key, and so a file name, may contain any byte
    escape_warnings()
    gc.set_threshold(_OBJECTS_PER_COLLECTION)
    atexit.register(gc.freeze)  # Spares the search for cycles in all modules when the process ends.
    try:
        cli.main(args=arguments, prog_name="etcd-py-agent", standalone_mode=False)
    except click.exceptions.NoArgsIsHelpError as error:
        error.show()
        sys.exit(USAGE)
    except click.ClickException as error:
        at = getattr(error, "ctx", None)
        hint = f" (see {at.command_path} --help)" if at else ""
        echo(f"etcd-py-agent: {error.format_message()}{hint}", err=True)
        sys.exit(USAGE)
    except click.exceptions.Abort:
        sys.exit(INTERRUPTED)
    except AgentError as error:
        echo(f"etcd-py-agent: {error}", err=True)
        sys.exit(error.exit_status)
    except OSError as error:
        from etcd_common.display.streams import report_lost_output

        sys.exit(report_lost_output("etcd-py-agent", error))


if __name__ == "__main__":
    main()
