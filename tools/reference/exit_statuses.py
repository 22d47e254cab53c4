"""One table with the exit statuses of all programs, from the blocks "Exit status:" of their help."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator

import click

from etcd_server.startup import commands as server
from tools.reference import commands
from tools.reference.markup import code, joined, one_line, plain, table

_PAGES = {"etcd-py-agent": "agent", "etcd-py-firewall": "server"}
"""The page of a program, where that has another name."""


def statuses() -> str:
    """Return the table, and links to the commands whose help says more about their statuses."""
    programs = commands.programs().values()
    others = [each for program in programs for each in commands.below(program)]
    rows = [*_of_server(), *(row for each in (*programs, *others) for row in _of_command(each))]
    explained = [each for each in others if "exit status" in one_line(each.command.help or "").lower()]
    return joined(
        table(("program or command", "status", "meaning"), rows),
        f"These commands say more in their own help: {', '.join(map(_link, explained))}.",
    )


def _of_server() -> Iterator[tuple[str, str, str]]:
    for status, text in re.findall(r"(\d+): ([^.]+)\.", one_line(inspect.getdoc(server) or "")):
        yield code("etcd-py"), status, plain(text)


def _of_command(context: click.Context) -> Iterator[tuple[str, str, str]]:
    for block in commands.EXIT_STATUS.findall(context.command.help or ""):
        for status, text in re.findall(r"^ +(\d+) +(.+(?:\n +[^\d ].*)*)", block, re.MULTILINE):
            yield code(commands.name_of(context)), status, plain(text)


def _link(context: click.Context) -> str:
    name = commands.name_of(context)
    program = name.split()[0]
    return f"[`{name}`](/docs/reference/{_PAGES.get(program, program)}.md#{name.replace(' ', '-')})"
