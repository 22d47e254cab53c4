"""The commands `fleet`, `group` and `rollout`, whose code is in `etcd_fleet`."""

from __future__ import annotations

import getpass
import socket
from functools import partial
from typing import Any

import click

from etcd_ctl.commandline import Failure
from etcd_ctl.fleet.options import AGENTS_PREFIX
from etcd_ctl.settings import Settings, with_settings
from etcd_fleet.commands import fleet as shared_fleet
from etcd_fleet.commands import group as shared_group
from etcd_fleet.commands import rollout as shared_rollout
from etcd_fleet.commands.caller import Caller, bound
from etcd_fleet.operator.errors import FleetError

_PROGRAM = "etcd-pyctl"


def _of_this_program(command: click.Command) -> click.Command:
    """Return a shared command with this program's options."""

    @AGENTS_PREFIX
    @with_settings
    def run(settings: Settings, /, *, agents_prefix: str, **options: Any) -> None:
        if "as_json" in options and settings.write_out == "json":
            options["as_json"] = True
        caller = Caller(
            program=_PROGRAM,
            connect=partial(settings.client, lasting=True),
            rollout_prefix=f"{agents_prefix}/rollout",
            report_prefix=f"{agents_prefix}/status",
            user=settings.user_name(),
            signature=lambda: f"{settings.user_name() or getpass.getuser()}@{socket.gethostname()}",
        )
        assert command.callback is not None
        try:
            command.callback(caller, **options)
        except FleetError as error:
            raise Failure(str(error)) from error

    return bound(command, run, _PROGRAM)


fleet = _of_this_program(shared_fleet.fleet)


@click.group(commands=list(map(_of_this_program, shared_rollout.rollout.commands.values())))
def rollout() -> None:
    """See and steer the changes of a group of hosts.

    Without GROUP, `status` shows all groups.

    \b
    Example:
      etcd-pyctl rollout status
    """


@click.group(commands=list(map(_of_this_program, shared_group.group.commands.values())))
def group() -> None:
    """See and set how groups of hosts roll changes out.

    \b
    Example:
      etcd-pyctl group set web --canary 1 --bake 30s
    """
