"""``etcd-py-agent check-config``."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import click

from etcd_agent.adopt import sandbox_check
from etcd_agent.adopt.place import AgentPlace
from etcd_agent.cli.agent_setup import place_of
from etcd_agent.cli.selinux import show_denials
from etcd_agent.cli.support import LoadConfig
from etcd_agent.cli.terminal import counted, echo, progress
from etcd_agent.config import toml_table as tables
from etcd_agent.daemon import logs
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import CheckError, ConfigError
from etcd_agent.model.settings import AgentConfig
from etcd_agent.operations.config_check import problems
from etcd_agent.systemd.sandbox import NoSandboxError


@click.command("check-config")
@click.option(
    "--sandbox", is_flag=True, help="also try each resource inside the agent's unit; needs the store"
)
@click.option(sandbox_check.INSIDE, "is_inside", is_flag=True, hidden=True)
@click.pass_obj
def check_config(load_config: LoadConfig, sandbox: bool, is_inside: bool) -> None:
    """Check the configuration, without the store.

    Checks agent.toml, resource files, all branches of templates and the settings of plugins, and that
    programs, folders and owners exist. Warns of what SELinux would deny to the services. Exit status 1 if
    there is an error.

    With --sandbox it also renders and checks each resource inside the sandbox of the agent's systemd unit,
    and prints the drop-in for one that fails there. It changes nothing.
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
    if sandbox and not found:
        found = list(_sandbox_problems(place_of(click.get_current_context()), config))
    for problem in found:
        echo(problem, err=True)
    if found:
        sys.exit(1)
    doubt = ", but see the warnings about SELinux" if denials else ""
    echo(f"{config.source}: {counted(len(config.resources), 'resource')}, no error{doubt}")


def _sandbox_problems(place: AgentPlace, config: AgentConfig) -> Iterator[str]:
    """Yield the lines about the resources that would fail inside the unit."""
    cases = [sandbox_check.Case(resource) for resource in config.resources]
    try:
        with progress(f"checking inside {place.unit}.service"):
            failed = sandbox_check.check(place, tables.read_text(place.path), cases, {})
    except NoSandboxError as reason:
        raise ConfigError(f"--sandbox: cannot check inside {place.unit}.service: {reason}") from None
    except CheckError as error:
        raise ConfigError(str(error)) from error
    for resource in config.resources:
        if resource.name in failed:
            yield failed[resource.name]
            folders = (sandbox_check.written_folder(template.dest) for template in resource.templates)
            lines = sandbox_check.needed_directives(place, config, resource, folders)
            yield f"The unit needs at least these lines (systemctl edit {place.unit}; then restart it):"
            yield from (f"  {line}" for line in ("[Service]", *lines))
