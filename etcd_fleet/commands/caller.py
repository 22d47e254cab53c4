"""What a program gives to the shared commands, and the parts that these have in common."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass

import click

from etcd_client import Client, EtcdError
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.watching import changes_below
from etcd_fleet.protocol.paths import Paths

NOT_WELL = 6
"""The exit status if hosts or rollouts need attention."""
_REDRAW_S = 1.0

json_option = click.option("--json", "as_json", is_flag=True, help="print JSON, for programs")
watch_option = click.option("--watch", is_flag=True, help="show every change, until interrupted")


@dataclass(frozen=True, slots=True)
class Caller:
    """Who runs a command, and where the fleet's keys are."""

    program: str
    connect: Callable[[], AbstractContextManager[Client]]
    rollout_prefix: str
    report_prefix: str
    user: str | None
    """The user in the store, if that is known."""
    signature: Callable[[], str]
    """Returns the name that other people see beside a request."""
    own_group: str = ""
    """The group of this host."""
    lacks_group: str = ""
    """If set, the error for any command without a group."""


def paths_of(caller: Caller, group: str | None) -> Paths:
    """Return the keys of the given group, or of this host's. Raises NotApplicable."""
    name = group or caller.own_group
    if not name:
        raise NotApplicable(caller.lacks_group or "expected GROUP; `rollout status` lists the groups")
    if not name.isprintable():
        raise NotApplicable(f"GROUP: expected a printable name, not {name!r}")
    return Paths(caller.rollout_prefix, name)


def bound(command: click.Command, callback: Callable[..., None], program: str) -> click.Command:
    """Return a shared command as one of a program.

    ``callback`` has the program's own options, and calls the command's callback with a ``Caller``.
    """
    text = (command.help or "").replace("PROGRAM", program)
    return click.command(command.name, params=list(command.params), help=text)(callback)


def redraws(client: Client, prefixes: Sequence[str], as_json: bool) -> Iterator[None]:
    """Yield whenever ``--watch`` must print its view, and clear the terminal or separate the views.

    It ends only by an interruption, or by an error such as a lost permission.
    """
    is_screen = sys.stdout.isatty() and not as_json
    for _ in changes_below(client, prefixes, at_least_every_s=_REDRAW_S if is_screen else None):
        if is_screen:
            click.clear()
        yield
        if not is_screen and not as_json:
            click.echo()
    raise EtcdError("the watch has ended")
