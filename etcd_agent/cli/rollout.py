"""``etcd-py-agent rollout``. It shares its commands with ``etcd-pyctl rollout``."""

from __future__ import annotations

import click

from etcd_agent.cli.fleet import of_agent
from etcd_fleet.commands import rollout as shared


@click.group(commands=list(map(of_agent, shared.rollout.commands.values())))
def rollout() -> None:
    """See and steer the changes of a group of hosts.

    GROUP is this host's if it is not given. On a machine without an agent, name the store and yourself with
    the options or variables of etcd-pyctl.
    """
