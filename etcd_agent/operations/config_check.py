"""Finds what would fail at the first apply, or with a key that does not exist yet.

It checks this host and sends no request to the store.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Iterator

from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.errors import AgentError
from etcd_agent.model.settings import AgentConfig, Command, Resource
from etcd_agent.process import commands
from etcd_agent.render.renderer import owner_ids

_LIMIT_S = 10.0
_ASSIGNMENT = re.compile(r"[A-Za-z_]\w*=.*", re.DOTALL)
_PROGRAM = re.compile(r"[\w./+@%:-]+")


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
        for problem in () if config.sync_only else missing_programs(resource):
            yield f"{resource.source}: {problem}"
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
            yield f"{template.dest}: there is no directory {folder} (make_directories = true makes it)"


def missing_programs(resource: Resource) -> Iterator[str]:
    """One line for each command of the resource whose program this host does not have."""
    named = {
        "check.cmd": resource.check.cmd,
        "reload.cmd": resource.reload.cmd,
        "health.cmd": resource.health.cmd,
        "reload.unit": None if resource.reload.unit is None else ("systemctl",),
    }
    for name, command in named.items():
        if missing := missing_program(command):
            yield f"{name}: there is no program {missing!r}"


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
