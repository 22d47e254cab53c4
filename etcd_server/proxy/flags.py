"""The flags of the proxies, and the parser of their command lines.

The names and defaults are those of etcd 3.7 (server/etcdmain/gateway.go, grpc_proxy.go). As there, a proxy
reads no flag from the environment or from a file. A test compares docs/proxies.md with these tables.
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn

from etcd_server.config import flag_values
from etcd_server.config.flags import IGNORED, LATER, Flag, Kind
from etcd_server.config.settings import ConfigError, UsageError

Values = Mapping[str, Any]
"""The value of each flag of a command, by its name."""


class Command(NamedTuple):
    """A proxy's command: what it does, and its flags."""

    summary: str
    flags: tuple[Flag, ...]


TEXT, SWITCH, COUNT, DURATION, LIST = Kind.TEXT, Kind.SWITCH, Kind.COUNT, Kind.DURATION, Kind.LIST

_OF_BOTH = (
    Flag("listen-addr", TEXT, "127.0.0.1:23790", "HOST:PORT on which to accept clients."),
    Flag("endpoints", LIST, "127.0.0.1:2379", "The members, as HOST:PORT or URL, with commas."),
    Flag("discovery-srv", TEXT, "", "Domain whose SRV records name the members, instead of --endpoints."),
    Flag("discovery-srv-name", TEXT, "", "Suffix of the service in the SRV records."),
    Flag(
        "insecure-discovery",
        SWITCH,
        "false",
        "Also use the SRV records for http, and do not require certificates for the domain itself.",
    ),
)

COMMANDS: Final[dict[str, Command]] = {
    "gateway": Command(
        "Pass TCP connections to the members that are reachable.",
        (
            *_OF_BOTH,
            Flag("trusted-ca-file", TEXT, "", "Authorities that must have certified the members from DNS."),
            Flag(
                "retry-delay", DURATION, "1m0s", "Time after which a member that has failed is tried again."
            ),
        ),
    ),
}


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(f"{self.prog.removeprefix('etcd-py ')}: {message}")


def parse(name: str, arguments: Sequence[str]) -> tuple[Values, list[Flag]]:
    """The values for the command `name`, and the given flags that have no effect.

    arguments: those after the name. Prints the help and exits for --help. Raises UsageError, ConfigError.
    """
    command = COMMANDS[name]
    parser = _Parser(
        f"etcd-py {name}",
        "%(prog)s start [flags]",
        command.summary,
        "A switch takes its value as --switch=false. More: docs/proxies.md",
        allow_abbrev=False,
    )
    parser.add_argument("action", choices=["start"], metavar="start", help="Run until SIGTERM or SIGINT.")
    for flag in command.flags:
        default = f" Default: {flag.default}" if flag.default not in ("", "false") else ""
        how: dict[str, Any] = {"nargs": "?", "const": "true"} if flag.kind is SWITCH else {}
        parser.add_argument(
            f"--{flag.name}",
            action="append",
            dest=flag.name,
            metavar=flag.kind.name,
            help=flag.help + default,
            **how,
        )
    given = vars(parser.parse_args(arguments))
    values = {flag.name: _value(flag, given[flag.name]) for flag in command.flags}
    changed = [flag for flag in command.flags if values[flag.name] != flag_values.default(flag)]
    for flag in changed:
        if flag.support is LATER:
            raise ConfigError(f"--{flag.name}: {flag.help}")
    return values, [flag for flag in changed if flag.support is IGNORED]


def _value(flag: Flag, texts: list[str] | None) -> flag_values.Value:
    """A repeated list is joined; of another repeated flag the last value counts."""
    if texts is None:
        return flag_values.default(flag)
    text = ",".join(texts) if flag.kind is LIST else texts[-1]
    try:
        return flag_values.read(flag, text)
    except ValueError as error:
        raise ConfigError(f'invalid value "{text}" for --{flag.name}: {error}') from None
