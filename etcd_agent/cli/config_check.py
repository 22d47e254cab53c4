"""``check-config``: finds what would fail at the first apply, or with a key that does not exist yet.

It checks this host and sends no request to the store.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import sys
from collections.abc import Iterator

import click

from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.cli.selinux import show_denials
from etcd_agent.cli.support import LoadConfig
from etcd_agent.cli.terminal import counted, echo, progress
from etcd_agent.daemon import logs
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import AgentError
from etcd_agent.model.settings import AgentConfig, Command, Resource
from etcd_agent.process import commands
from etcd_agent.render.renderer import owner_ids

_LIMIT_S = 10.0
_ASSIGNMENT = re.compile(r"[A-Za-z_]\w*=.*", re.DOTALL)
_PROGRAM = re.compile(r"[\w./+@%:-]+")


@click.command("check-config")
@click.pass_obj
def check_config(load_config: LoadConfig) -> None:
    """Check the configuration, without the store.

    Checks agent.toml, resource files, all branches of templates and the settings of plugins, and that
    programs, folders and owners exist. Warns of what SELinux would deny to the services. Exit status 1 if
    there is an error.
    """
    config = load_config()
    logs.set_up("warning", "text")
    with progress("checking templates and programs"):
        applier = applier_of(config)
        found = list(problems(config, applier))
        denials = [each for resource in config.resources for each in applier.denials(resource)]
    show_denials(denials)
    for problem in found:
        echo(problem, err=True)
    if found:
        sys.exit(1)
    doubt = ", but see the warnings about SELinux" if denials else ""
    echo(f"{config.source}: {counted(len(config.resources), 'resource')}, no error{doubt}")


def problems(config: AgentConfig, applier: ResourceApplier) -> Iterator[str]:
    """One line for each problem, with the file that it is in."""
    if not config.resources and not config.services:
        yield f"{config.source}: there is no resource file {config.confdir}/conf.d/*.toml"
    made = {
        os.path.dirname(template.dest)
        for resource in config.resources
        for template in resource.templates
        if template.make_directories
    }
    for resource in config.resources:
        for problem in (*_templates(resource, applier), *_folders(resource, made)):
            yield f"{resource.source}: {problem}"
        named = {"check.cmd": resource.check.cmd, "reload.cmd": resource.reload.cmd}
        named |= {"health.cmd": resource.health.cmd, "reload.unit": ("systemctl",)}
        if resource.reload.unit is None:
            del named["reload.unit"]
        for name, command in named.items() if not config.sync_only else ():
            if missing := missing_program(command):
                yield f"{resource.source}: {name}: there is no program {missing!r}"
    for service in config.services:
        if missing := missing_program(service.check.cmd):
            yield f"{service.source}: check.cmd: there is no program {missing!r}"


def _templates(resource: Resource, applier: ResourceApplier) -> list[str]:
    try:
        applier.check_templates(resource)
        for template in resource.templates:
            owner_ids(template)
    except AgentError as error:
        return [str(error)]
    return applier.mistakes(resource)


def _folders(resource: Resource, made: set[str]) -> Iterator[str]:
    """Destinations whose folder is missing. ``made``: folders that another template creates."""
    for template in resource.templates:
        folder = os.path.dirname(template.dest)
        while (template.make_directories or folder in made) and not os.path.lexists(folder):
            folder = os.path.dirname(folder)
        if not os.path.isdir(folder):
            yield f"{template.dest}: there is no folder {folder} (make_directories = true makes it)"


def missing_program(command: Command | None) -> str:
    """The program that a command starts with, if this host does not have it; otherwise ""."""
    if command is None:
        return ""
    if not isinstance(command, str):
        program = command[0]
        found = shutil.which(os.path.join("/", program) if "/" in program else program)
        return "" if found or "{{" in program else program
    try:
        words = shlex.split(command)
    except ValueError:
        return ""  # the shell may expand it
    program = next((word for word in words if not _ASSIGNMENT.fullmatch(word)), "")
    if not _PROGRAM.fullmatch(program):
        return ""
    # Only the shell knows its builtins and functions.
    ask = ("/bin/sh", "-c", 'command -v -- "$1"', "sh", program)
    return "" if commands.run(ask, timeout_s=_LIMIT_S).ok else program
