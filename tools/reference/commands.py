"""The commands of the programs that use click, with the text of their `--help`."""

from __future__ import annotations

import re
import runpy
from collections.abc import Iterator
from functools import cache

import click

import etcd_ctl
from etcd_agent.cli.main import cli as agent
from etcd_ctl.v2.keys import commands as ctl_v2
from etcd_server.utl.main import commands as utl
from tools.reference.descriptions import ROOT
from tools.reference.markup import code, fenced, joined, paragraphs, plain, table

EXIT_STATUS = re.compile(r"^ *\x08\n *Exit status:\n((?:.+\n?)+)", re.MULTILINE)
"""The block of a help that lists exit statuses."""


@cache
def programs() -> dict[str, click.Context]:
    """Return the context of each program, by its name."""
    firewall = runpy.run_path(str(ROOT / "packaging/firewall/etcd_py_firewall.py"))["cli"]
    groups = {
        "etcd-pyctl": etcd_ctl.commands,
        "etcd-py-agent": agent,
        "etcd-pyutl": utl,
        "etcd-py-firewall": firewall,
    }
    return {name: context_of(group, name) for name, group in groups.items()}


def context_of(command: click.Command, name: str, parent: click.Context | None = None) -> click.Context:
    """Return the context in which a command is called by this name."""
    return click.Context(command, info_name=name, parent=parent, **command.context_settings)


def below(context: click.Context) -> Iterator[click.Context]:
    """Yield the commands of a group that its help shows, each followed by its own commands."""
    if isinstance(group := context.command, click.Group):
        for name in group.list_commands(context):
            command = group.get_command(context, name)
            if command is not None and not command.hidden:
                yield (inner := context_of(command, name, context))
                yield from below(inner)


def name_of(context: click.Context) -> str:
    """Return the words that call a command, such as "etcd-pyctl lease grant"."""
    return f"{name_of(context.parent)} {context.info_name}" if context.parent else str(context.info_name)


def section(context: click.Context) -> str:
    """Return the heading, the usage, the help and the options of one command."""
    name = name_of(context)
    usage = " ".join([name, *context.command.collect_usage_pieces(context)])
    return joined(f"### {name}", fenced(usage), paragraphs(context.command.help or ""), _options(context))


def _options(context: click.Context) -> str:
    options = (each for each in context.command.params if isinstance(each, click.Option))
    records = filter(None, (option.get_help_record(context) for option in options))
    return table(("option", "meaning"), ((code(name), plain(text)) for name, text in records))


def _introduction(program: click.Context) -> str:
    """Return the help and options of a program. Its exit statuses are on a page with those of the others."""
    return joined(paragraphs(EXIT_STATUS.sub("", program.command.help or "").rstrip()), _options(program))


def _program(name: str) -> str:
    program = programs()[name]
    return joined("## Common options", _introduction(program), "## Commands", *map(section, below(program)))


def of_agent() -> str:
    """Return the reference of etcd-py-agent."""
    return _program("etcd-py-agent")


def of_utl() -> str:
    """Return the reference of etcd-pyutl."""
    return _program("etcd-pyutl")


def of_firewall() -> str:
    """Return the reference of etcd-py-firewall."""
    program = programs()["etcd-py-firewall"]
    return joined(_introduction(program), *map(section, below(program)))


def of_ctl() -> str:
    """Return the reference of etcd-pyctl, with the commands in the families of its help."""
    program = programs()["etcd-pyctl"]
    commands = list(below(program))
    blocks = ["## Common options", _introduction(program)]
    for family, names in etcd_ctl.FAMILIES.items():
        blocks.append(f"## {family}")
        blocks += [section(each) for name in names for each in commands if name_of(each).split()[1] == name]
    v2 = context_of(ctl_v2, "ETCDCTL_API=2 etcd-pyctl")
    return joined(*blocks, "## Commands of the v2 API", _introduction(v2), *map(section, below(v2)))
