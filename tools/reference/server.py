"""The command `etcd-py`: the flags of a member, its other commands, the proxies, and the RPCs."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_server.api.methods import METHODS
from etcd_server.config.flags import FORMER_NAMES, GROUPS, Flag
from etcd_server.proxy.flags import COMMANDS as PROXIES
from etcd_server.services.access.requirements import REQUIREMENTS
from etcd_server.setup.commands import commands as setup
from etcd_server.startup import rekey
from etcd_server.startup.commands import USAGE
from tools.reference.commands import below, context_of, section
from tools.reference.markup import code, codes, fenced, joined, plain, table


def member_flags() -> str:
    """Return a table for each group of flags, and one of their former names."""
    former = ((code(f"--{old}"), code(f"--{new}")) for old, new in sorted(FORMER_NAMES.items()))
    return joined(
        *(joined(f"### {group}", _flags(flags)) for group, flags in GROUPS.items()),
        "### Former names",
        table(("former name", "name"), former),
    )


def _flags(flags: Iterable[Flag]) -> str:
    def row(flag: Flag) -> tuple[str, str, str]:
        choices = f" One of {codes(flag.choices)}." if len(flag.choices) > 1 else ""
        return code(f"--{flag.name}"), code(flag.default), plain(flag.help) + choices

    return table(("flag", "default", "meaning"), map(row, flags))


def commands() -> str:
    """Return the usage of `etcd-py`, and a section for each command that has options of its own."""
    proxies = (
        joined(f"### etcd-py {name} start", plain(proxy.summary), _flags(proxy.flags))
        for name, proxy in PROXIES.items()
    )
    return joined(
        fenced(USAGE.split("\n\n")[1]), *map(section, below(context_of(setup, "etcd-py"))), _rekey(), *proxies
    )


def _rekey() -> str:
    # Not by format_help, whose text depends on the terminal and on the version of Python.
    parser = rekey.command_line()
    arguments = [str(each.metavar) for each in parser._actions if not each.option_strings]
    options = (
        (code(f"{each.option_strings[0]} {each.metavar or ''}".strip()), plain(each.help or ""))
        for each in parser._actions
        if each.option_strings and each.dest != "help"
    )
    return joined(
        f"### {parser.prog}",
        fenced(" ".join([parser.prog, "[OPTIONS]", *arguments])),
        plain(parser.description or ""),
        table(("option", "meaning"), options),
    )


def rpcs() -> str:
    """Return the table of the RPCs, with their paths in the JSON gateway and the permission for each."""
    rows = (
        (code(path.removeprefix("/")), codes(rpc.gateway_paths), REQUIREMENTS[path].needs)
        for path, rpc in METHODS.items()
    )
    return table(("RPC", "path in the JSON gateway", "with authentication, it needs"), rows)
