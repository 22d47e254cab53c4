"""``etcd-py-agent check-config``."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack

import click

from etcd_agent.adopt import sandbox_check, settings_files
from etcd_agent.adopt.place import AgentPlace
from etcd_agent.cli.agent_setup import place_of, restart
from etcd_agent.cli.selinux import show_denials
from etcd_agent.cli.support import LoadConfig
from etcd_agent.cli.terminal import counted, echo, progress
from etcd_agent.config import toml_table as tables
from etcd_agent.daemon import logs
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import CheckError, ConfigError
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.operations.config_check import problems
from etcd_agent.systemd import drop_in
from etcd_agent.systemd.sandbox import NoSandboxError


@click.command("check-config")
@click.option(
    "--sandbox", is_flag=True, help="also try each resource inside the agent's unit; needs the store"
)
@click.option(
    "--fix",
    is_flag=True,
    help="as --sandbox; then write the drop-ins that are missing, and restart the agent",
)
@click.option(sandbox_check.INSIDE, "is_inside", is_flag=True, hidden=True)
@click.pass_obj
def check_config(load_config: LoadConfig, sandbox: bool, fix: bool, is_inside: bool) -> None:
    """Check the configuration, without the store.

    Checks agent.toml, resource files, all branches of templates and the settings of plugins, and that
    programs, directories and owners exist. Warns of what SELinux would deny to the services. Exit status 1 if
    there is an error.

    With --sandbox it also renders and checks each resource inside the sandbox of the agent's systemd unit,
    and prints the drop-in for one that fails there. It changes nothing. With --fix it writes that drop-in,
    if the resource passes with it, and restarts the agent.
    """
    if is_inside:
        click.echo("\n" + sandbox_check.answer(sys.stdin.buffer.read()))
        return
    config = load_config()
    logs.set_up("warning", "text")
    with progress("checking templates and programs"):
        applier = applier_of(config)
        found = list(problems(config, applier))
        denials = [denial for resource in config.resources for denial in applier.denials(resource)]
    show_denials(denials)
    if (sandbox or fix) and not found:
        place = place_of(click.get_current_context())
        failed = _check_inside(place, config, config.resources, {})
        if fix:  # What is left has failed with the drop-in too, so its lines are no advice.
            found = list(_fix(place, config, failed).values())
        else:
            found = list(_sandbox_problems(place, config, failed))
    for problem in found:
        echo(problem, err=True)
    if found:
        sys.exit(1)
    doubt = ", but see the warnings about SELinux" if denials else ""
    echo(f"{config.source}: {counted(len(config.resources), 'resource')}, no error{doubt}")


def _check_inside(
    place: AgentPlace, config: AgentConfig, resources: Sequence[Resource], drop_ins: Mapping[str, str]
) -> dict[str, str]:
    """Return the problem of each resource that would fail inside the unit. Raises ConfigError."""
    cases = [sandbox_check.Case(resource) for resource in resources]
    try:
        with progress(f"checking inside {place.unit}.service"):
            return sandbox_check.check(place, tables.read_text(place.path), cases, drop_ins)
    except NoSandboxError as reason:
        raise ConfigError(f"--sandbox: cannot check inside {place.unit}.service: {reason}") from None
    except CheckError as error:
        raise ConfigError(str(error)) from error


def _needed_lines(place: AgentPlace, config: AgentConfig, resource: Resource) -> list[str]:
    """Return the lines of the drop-in for a resource, with its service's files as they are now."""
    folders = (sandbox_check.written_folder(template.dest) for template in resource.templates)
    return sandbox_check.needed_directives(place, config, resource, folders)


def _fix(place: AgentPlace, config: AgentConfig, failed: Mapping[str, str]) -> dict[str, str]:
    """Write each drop-in with which a failed resource passes, and restart the agent. Returns the others."""
    left = dict(failed)
    for resource in (resource for resource in config.resources if resource.name in failed):
        path = place.drop_in_path(config, f"{resource.name.replace('/', '-')}-fixed")
        text = drop_in.text_of(resource.name, _needed_lines(place, config, resource))
        if not _check_inside(place, config, [resource], {path: text}):
            echo(settings_files.write(path, text, ExitStack(), force=True))
            del left[resource.name]
    # Also without a new one: the running agent may be older than the drop-ins on disk.
    if not left or left != failed:
        restart(place)
    return left


def _sandbox_problems(place: AgentPlace, config: AgentConfig, failed: Mapping[str, str]) -> Iterator[str]:
    """Yield the lines about the resources that would fail inside the unit."""
    for resource in config.resources:
        if resource.name in failed:
            yield failed[resource.name]
            yield f"The unit needs at least these lines (systemctl edit {place.unit}; then restart it):"
            yield from (f"  {line}" for line in ("[Service]", *_needed_lines(place, config, resource)))
